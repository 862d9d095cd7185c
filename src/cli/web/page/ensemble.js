// The page of the ensemble: graphs of its load, a row for each server, and the busiest clients.

import { call } from "./api.js";
import { badge, card, count, h, number, table, text, update } from "./dom.js";

/** @import {Clients, Page, Sample, Server} from "./api.js" */

/** @param {string} name @param {Record<string, string>} attributes @param {Node[]} children */
function svg(name, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) element.setAttribute(key, value);
  element.append(...children);
  return element;
}

/** @param {string} title @param {Sample[]} history @param {keyof Sample} key */
function graph(title, history, key, unit = "") {
  const values = history.map((sample) => sample[key]), highest = Math.max(0, ...values.map(Number));
  const width = Math.max(30, values.length - 1), start = width - values.length + 1;
  let line = "", area = "";
  values.forEach((value, index) => {
    const before = values[index - 1] ?? null, x = start + index;
    if (value === null || before === null) return;
    const [from, to] = [before, value].map((value) => 100 - 90 * value / (highest || 1));
    line += `M${x - 1} ${from}L${x} ${to}`;
    area += `M${x - 1} 102V${from}L${x} ${to}V102Z`;
  });
  const frame = { viewBox: `0 0 ${width} 102`, preserveAspectRatio: "none", "aria-hidden": "true" };
  const picture = svg("svg", frame, svg("path", { class: "area", d: area }), svg("path", { class: "line", d: line }));
  const now = h("p", {}, h("strong", {}, number(values.at(-1) ?? null)), `${unit} · highest ${number(highest)}`);
  return h("section", "card graph", h("h2", {}, title), now, picture);
}

/** @param {Server} server */
function row(server) {
  const name = [text(server.address, "code"), number(server.id)];
  if (server.trouble !== null) {
    return [...name, server.missing ? badge("missing", "bad") : badge("waiting", "warn"), text(server.trouble)];
  }
  const role = badge(server.role ?? "unknown", server.leads ? "good" : "");
  const counts = [server.requests, server.connections, server.znodes].map(number);
  const last = [text(server.zxid ?? "", "code"), text(server.version ?? "–")];
  return [...name, role, server.lag, ...counts, `${number(server.answeredAfter)} ms`, ...last];
}

/** @param {Clients} clients */
function busiestClients({ busiest, total, notes }) {
  const headings = ["Host", "Address", "Session", "Replica", "Requests/s", "Watches", "Ephemerals"];
  const rows = busiest.map((client) => [
    text(client.host ?? "–"),
    ...[client.address, client.session, client.replica].map((value) => text(value, "code")),
    ...[client.requests_per_second, client.watches, client.ephemerals].map(number),
  ]);
  return [
    total > 0 && card("Busiest clients", [badge(count(total, "session"))], table(headings, rows)),
    ...notes.map((note) => h("p", "note", text(note))),
  ];
}

/** @returns {Page} */
export function ensemblePage() {
  const element = h("div", "stack");
  const headings = [
    "Server",
    "ID",
    "Role",
    "Lag",
    "Requests/s",
    "Connections",
    "Znodes",
    "Answers in",
    "Last zxid",
    "Version",
  ];
  async function refresh() {
    const [{ servers, history }, clients] = await Promise.all([call("ensemble"), call("clients")]);
    const hasSessions = history.some((sample) => sample.sessions !== null);
    const graphs = [
      graph("Requests", history, "requests", "/s"),
      graph("Writes", history, "writes", "/s"),
      graph("Latency of a sync", history, "latency", " ms"),
      hasSessions ? graph("Sessions", history, "sessions") : graph("Connections", history, "connections"),
    ];
    update(
      element,
      h("h1", {}, "Ensemble"),
      ...servers.map(({ address, warning }) => warning && h("p", "warn", text(`${address}: ${warning}`))),
      h("div", "graphs", ...graphs),
      card("Servers", [], table(headings, servers.map(row))),
      ...clients ? busiestClients(clients) : [],
    );
  }
  return { element, refresh };
}
