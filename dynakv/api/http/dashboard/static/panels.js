// The panels for hinted handoff, repair and Raft leaders.

import { badge, bar, byId, html, placeholder, render } from "./dom.js";
import * as format from "./format.js";
import { colorClass, nodeName } from "./nodes.js";

const META_KEYSPACE = "(meta)"; // The Raft group that stores the layout.
const TASKS_MAX = 4; // Further running tasks are only counted.

/** Show the pending hints for each target node. */
export function showHints(status) {
  const hints = status.nodes.flatMap((node) => node.hints);
  const total = format.sum(hints, (hint) => hint.rows);
  const targets = [...new Set(hints.map((hint) => hint.node))].sort();
  const rows = targets.map((target) => {
    const pending = hints.filter((hint) => hint.node === target);
    const count = format.sum(pending, (hint) => hint.rows);
    const size = format.bytes(format.sum(pending, (hint) => hint.bytes));
    return barRow(target, count / total, `${format.count(count)} · ${size}`);
  });
  render(
    byId("hints"),
    total
      ? [figure(total, total === 1 ? "hint is pending" : "hints are pending"), rows]
      : placeholder("No hints are pending", "A node stores hints for replicas that miss writes."),
    totals(status, {
      Stored: ["hints_stored"],
      Delivered: ["hints_delivered"],
      Dropped: ["hints_dropped_for_age", "hints_dropped_for_space"],
    }),
  );
}

/** Show the last full repair of each leaderless keyspace, and the running background tasks. */
export function showRepair(status, tasks) {
  const paused = tasks.nodes.filter((node) => node.repair_paused).map(({ node }) => node);
  const running = tasks.nodes.flatMap(({ node, tasks }) =>
    tasks.filter((task) => task.state === "running").map((task) => ({ ...task, node })),
  );
  const repairs = status.repairs.filter((repair) => repair.pairs);
  const further = running.length - TASKS_MAX;
  render(
    byId("repair"),
    paused.length > 0 && html("p", {}, badge("warn", `Paused on ${paused.join(", ")}`)),
    repairs.length
      ? repairs.map(repairRow)
      : placeholder("Nothing to repair", "No leaderless keyspace has several replicas."),
    running.slice(0, TASKS_MAX).map(taskRow),
    further > 0 && html("p", { class: "muted" }, `and ${format.plural(further, "more task")}`),
    totals(status, {
      "Read repairs": ["read_repairs"],
      "Groups compared": ["groups_compared"],
      "Records repaired": ["repair_records_in"],
    }),
  );
}

/** Show how many Raft groups each node leads, including the meta group. */
export function showRaft(status, raft) {
  const { groups } = raft;
  const meta = groups.find((group) => group.keyspace === META_KEYSPACE);
  const withoutLeader = groups.filter((group) => !group.leader).length;
  const followers = groups.flatMap((group) => group.followers ?? []);
  const lag = followers.reduce((largest, follower) => Math.max(largest, follower.lag), 0);
  render(
    byId("raft"),
    withoutLeader > 0 &&
      html("p", {}, badge("bad", `${format.plural(withoutLeader, "group")} without a leader`)),
    status.nodes.map(({ node }) => {
      const led = groups.filter((group) => group.leader === node).length;
      return barRow(node, led / (groups.length || 1), format.plural(led, "group"));
    }),
    facts({
      Groups: format.count(groups.length),
      "Meta group leader": meta?.leader ?? format.UNKNOWN,
      "Largest lag": `${format.count(lag)} ${lag === 1 ? "entry" : "entries"}`,
    }),
  );
}

function repairRow({ keyspace, pairs, pairs_repaired: repaired, oldest_ms: oldestMs }) {
  const text =
    oldestMs === null
      ? `${repaired} of ${format.plural(pairs, "node pair")} repaired`
      : `Fully repaired ${format.duration(oldestMs)} ago`;
  const cells = [html("b", {}, keyspace), html("span", {}, text), bar(repaired / pairs, "good")];
  return html("div", { class: "progress-row" }, cells);
}

function taskRow({ node, kind, done, total }) {
  const text = total ? `${format.count(done)} of ${format.count(total)}` : "Running";
  return barRow(node, total ? done / total : 0, text, kind);
}

function barRow(node, share, text, activity = null) {
  const title = html("span", { class: activity && "activity" }, nodeName(node), " ", activity);
  const cells = [title, bar(share, colorClass(node)), html("span", {}, text)];
  return html("div", { class: "bar-row" }, cells);
}

function figure(value, caption) {
  return html("p", { class: "figure" }, html("strong", {}, format.count(value)), ` ${caption}`);
}

/** Create a row of labeled sums of counters. A node's counters start at 0 when it starts. */
function totals(status, countersByLabel) {
  const total = (names) =>
    format.count(format.sum(status.nodes, (node) => format.sum(names, (n) => node.counters[n])));
  const entries = Object.entries(countersByLabel).map(([label, names]) => [label, total(names)]);
  return facts(Object.fromEntries(entries), "Counted by the running nodes since they started");
}

function facts(valuesByLabel, title = null) {
  const fact = ([label, value]) =>
    html("div", {}, html("dt", {}, label), html("dd", {}, value));
  return html("dl", { class: "facts", title }, Object.entries(valuesByLabel).map(fact));
}
