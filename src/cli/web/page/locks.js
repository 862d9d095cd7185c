// The page of locks: each with its holders and its queue.

import { call, messageOf } from "./api.js";
import { badge, card, empty, h, link, table, text, time, update } from "./dom.js";

/** @import {Claim, Page} from "./api.js" */

const KINDS = "This page knows flock, fcntl, lock directories and lock files of mounts; znode lock and znode elect; " +
  "the locks of kazoo; and the locks, leader elections and semaphores of Curator. Other locks are not shown.";

/** @param {Claim[]} claims The claims of one lock. */
function lock(claims) {
  let place = 0;
  const rows = claims.map(({ state, owner, mode, since, session }) => {
    const shown = state === "holds" ? badge("holds", "good") : badge(`waits #${++place}`, "warn");
    return [shown, text(owner ?? "unknown"), mode, time(since), text(session, "code")];
  });
  return card(
    link(claims[0].path),
    [badge(claims[0].kind)],
    table(["State", "Owner", "Mode", "Since", "Session"], rows),
  );
}

/** @returns {Page} */
export function locksPage() {
  const list = h("div", "stack locks");
  async function refresh() {
    try {
      const claims = await call("locks");
      const locks = [...Map.groupBy(claims ?? [], ({ kind, path }) => kind + path).values()];
      update(list, ...locks.map(lock), !locks.length && empty(claims ? "No lock is held." : "Searching the tree…"));
    } catch (error) {
      update(list, empty(messageOf(error)));
    }
  }
  return { element: h("div", "stack", h("h1", {}, "Locks"), h("p", "note", KINDS), list), refresh };
}
