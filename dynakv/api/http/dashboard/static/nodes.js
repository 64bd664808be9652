// The table of nodes, and the color that identifies each node on the whole page.

import { badge, byId, html, render } from "./dom.js";
import * as format from "./format.js";

const COLOR_COUNT = 8; // The style sheet has the classes node-0 to node-7.
const colors = new Map();

/** Return the CSS class that sets a node's color. The color stays the same while the page is open. */
export function colorClass(nodeId) {
  if (!colors.has(nodeId)) colors.set(nodeId, colors.size % COLOR_COUNT);
  return `node-${colors.get(nodeId)}`;
}

/** Create a node's ID with a dot in its color. */
export const nodeName = (nodeId) => html("span", { class: `name ${colorClass(nodeId)}` }, nodeId);

/** Show the nodes of `status`, each with its number of shard groups in the keyspace of `ring`. */
export function showNodes(status, ring) {
  render(byId("agreement"), status.layout_agreement && format.sentence(status.layout_agreement));
  render(byId("nodes"), status.nodes.map((node) => nodeRow(node, status.change, ring)));
}

function nodeRow(node, change, ring) {
  const { load, clock_offset_ms: offset, disk_free_share: free } = node;
  const number = (text) => html("td", { class: "number" }, text ?? format.UNKNOWN);
  const groups = ring.nodes.find((member) => member.node === node.node)?.groups;
  return html(
    "tr",
    { class: node.state, "data-node": node.node },
    html("th", { scope: "row" }, nodeName(node.node), node.zone && html("small", {}, node.zone)),
    html("td", {}, stateBadge(node, change, ring)),
    html("td", { class: "muted" }, node.address || format.UNKNOWN),
    number(format.count(groups)),
    number(load && format.count(load.reads_per_s + load.writes_per_s)),
    number(load?.writes_per_s ? format.latency(load.write_p99_us / 1000) : null),
    number(node.database_bytes === null ? null : format.bytes(node.database_bytes + node.wal_bytes)),
    number(free === null ? null : `${Math.round(100 * free)}%`),
    number(format.bytes(node.memory.rss_bytes)),
    number(offset === null ? null : `${offset > 0 ? "+" : ""}${offset} ms`),
    number(format.duration(node.uptime_ms)),
  );
}

function stateBadge(node, change, ring) {
  if (node.state === "down") {
    return badge("bad", node.downtime_ms ? `Down for ${format.duration(node.downtime_ms)}` : "Down");
  }
  const [problem] = node.problem_kinds;
  if (problem) return badge("warn", format.sentence(problem.replaceAll("_", " ")).slice(0, -1));
  if (change?.leaving.includes(node.node)) return badge("busy", "Leaving");
  const receives = (group) =>
    group.destination?.includes(node.node) && !group.replicas.includes(node.node);
  if (ring.groups.some(receives)) return badge("busy", "Receiving groups");
  return badge(node.problems.length ? "warn" : "good", "Up");
}
