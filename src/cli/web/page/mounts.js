// The page of mounts: each with its problems, and the hosts without one.

import { call, messageOf } from "./api.js";
import { badge, card, empty, h, table, text, update } from "./dom.js";

/** @import {Mount, Page} from "./api.js" */

/** The pause between two lists, in milliseconds. Each takes two requests for every mount. */
const INTERVAL = 2000;

const NAMES =
  "Every client can read these reports, so they name no files. For the names, read @status/problems in the " +
  "mountpoint on its host.";

/** @param {Mount} mount */
function row({ host, machine, mountpoint, version, problems, mirror_of: source }) {
  const state = problems.length ? badge("degraded", "warn") : badge("ok", "good");
  return [
    text(machine === null || machine === host ? host : `${host} (${machine})`),
    mountpoint === null ? badge("missing", "bad") : state,
    text(source ? `${mountpoint} (mirror of ${source})` : mountpoint ?? "–", "code"),
    text(version ?? "–"),
    problems.length > 0 && h("div", {}, ...problems.map((problem) => h("p", {}, text(problem)))),
  ];
}

/** @returns {Page} */
export function mountsPage() {
  const list = h("div", "stack mounts");
  const headings = ["Host", "State", "Mountpoint", "Version", "Problems"];
  let due = 0;
  async function refresh() {
    if (performance.now() < due) return;
    try {
      const rows = (await call("mounts")).map(row);
      update(list, rows.length ? card("Hosts", [], table(headings, rows)) : empty("No mount is connected."));
    } catch (error) {
      update(list, empty(messageOf(error)));
    }
    due = performance.now() + INTERVAL;
  }
  return { element: h("div", "stack", h("h1", {}, "Mounts"), h("p", "note", NAMES), list), refresh };
}
