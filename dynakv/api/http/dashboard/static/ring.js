// The drawing of one keyspace's ring.
//
// Tokens increase clockwise from the top, and every shard group covers the same angle. Each node
// has its own circular track, which is filled where the node has a replica. A thin rim around the
// tracks shows the state of each group.

import { byId, html, render, svg } from "./dom.js";
import * as format from "./format.js";
import { colorClass, nodeName } from "./nodes.js";

// Lengths are in the units of the view box, which is 440 wide. Angles are in radians.
const VIEW_SIZE = 440;
const RIM_RADIUS = 206;
const RIM_WIDTH = 5;
const TRACKS_RADIUS = 197; // The outer edge of the first track.
const TRACKS_WIDTH_MAX = 92; // All tracks together.
const TRACK_PITCH_MAX = 23;
const LABEL_PITCH_MIN = 9; // Narrower tracks have no label.
const LABEL_LENGTH_MAX = 6;
const LABEL_GAP = 0.3; // The opening at the top, which holds the labels.
const SEPARATE_GROUPS_MAX = 64; // With more groups, adjacent groups are drawn as one arc.

const LEGEND = {
  available: "All replicas up",
  "under-replicated": "A replica is down",
  "no-quorum": "No quorum",
  moving: "Moving now",
  replica: "Replica",
  down: "Node down",
  incoming: "Incoming",
  outgoing: "Outgoing",
  leader: "Raft leader",
};

export class RingView {
  #element = byId("ring");
  #ring = null;
  #down = new Set();
  #leaders = new Map();
  #selected = null; // The number of the group under the pointer or the keyboard focus.

  constructor() {
    const element = this.#element;
    element.addEventListener("pointermove", (event) => this.#select(this.#groupAt(event)));
    element.addEventListener("pointerleave", () => this.#select(null));
    element.addEventListener("focus", () => this.#select(this.#selected ?? 0));
    element.addEventListener("blur", () => this.#select(null));
    element.addEventListener("keydown", (event) => this.#handleKey(event));
  }

  /** Draw the response of `/v1/cluster/ring`, with node states from `status` and leaders from `raft`. */
  show(ring, status, raft) {
    this.#ring = ring;
    this.#down = new Set(status.nodes.filter((n) => n.state === "down").map((n) => n.node));
    const groups = raft.groups.filter((group) => group.keyspace === ring.keyspace);
    this.#leaders = new Map(groups.map(({ group, leader }) => [group, leader]));
    if (this.#selected >= ring.group_count) this.#selected = null;
    this.#element.setAttribute("aria-valuemax", ring.group_count - 1);

    const drawing = byId("ring-drawing");
    render(drawing, this.#rim(), this.#tracks(), svg("g", { id: "ring-selection" }));
    const kinds = Object.keys(LEGEND).filter((kind) => drawing.querySelector(`.${kind}`));
    const entry = (kind) => html("li", {}, html("i", { class: kind }), LEGEND[kind]);
    render(byId("ring-legend"), kinds.map(entry));
    this.#select(this.#selected);
  }

  #groupState({ replicas, moving }) {
    const { read_quorum: reads, write_quorum: writes, n } = this.#ring;
    const up = replicas.filter((node) => !this.#down.has(node)).length;
    // A group that is changing its replicas needs a majority of its current ones.
    const usesMajority = moving || replicas.length !== n;
    const needed = usesMajority ? Math.floor(replicas.length / 2) + 1 : Math.max(reads, writes);
    if (up < needed) return "no-quorum";
    if (moving) return "moving";
    return up < replicas.length ? "under-replicated" : "available";
  }

  #replicaState({ replicas, destination }, node) {
    if (!replicas.includes(node)) return destination?.includes(node) ? "incoming" : null;
    if (this.#down.has(node)) return "down";
    return destination && !destination.includes(node) ? "outgoing" : "replica";
  }

  #rim() {
    const arcs = this.#arcs(RIM_RADIUS, (group) => this.#groupState(group));
    return svg("g", { class: "rim", "stroke-width": RIM_WIDTH }, arcs);
  }

  #tracks() {
    const { nodes, groups, group_count: count } = this.#ring;
    const pitch = Math.min(TRACK_PITCH_MAX, TRACKS_WIDTH_MAX / nodes.length);
    return nodes.map(({ node }, index) => {
      const radius = TRACKS_RADIUS - (index + 0.5) * pitch;
      const led = groups.filter(({ group }) => this.#leaders.get(group) === node);
      const dotRadius = Math.min(pitch * 0.2, (2 * radius) / count);
      return svg(
        "g",
        { class: `track ${colorClass(node)}`, "data-node": node, "stroke-width": pitch * 0.82 },
        pitch >= LABEL_PITCH_MIN && this.#label(node, radius, pitch),
        svg("path", { class: "empty", d: this.#arc(radius, 0, count) }),
        this.#arcs(radius, (group) => this.#replicaState(group, node)),
        led.map(({ group }) => {
          const [cx, cy] = this.#point(radius, group + 0.5);
          return svg("circle", { class: "leader", cx, cy, r: dotRadius });
        }),
      );
    });
  }

  #label(node, radius, pitch) {
    const text = node.length > LABEL_LENGTH_MAX ? `…${node.slice(1 - LABEL_LENGTH_MAX)}` : node;
    const size = Math.min(text.length > 4 ? 10 : 13, pitch);
    return svg("text", { y: -radius, "font-size": size, class: this.#down.has(node) && "down" }, text);
  }

  /** Create one path for each state that `stateOf` returns. Groups with the state null stay empty. */
  #arcs(radius, stateOf) {
    const states = this.#ring.groups.map(stateOf);
    const separate = states.length <= SEPARATE_GROUPS_MAX;
    const inset = separate ? states.length / (8 * radius) : 0; // About 0.75 units on each side.
    const paths = new Map();
    let first = 0;
    states.forEach((state, index) => {
      if (!separate && states[index + 1] === state) return;
      const arc = this.#arc(radius, first + inset, index + 1 - inset);
      if (state) paths.set(state, (paths.get(state) ?? "") + arc);
      first = index + 1;
    });
    return [...paths.keys()].sort().map((state) => svg("path", { class: state, d: paths.get(state) }));
  }

  /** Return the path of an arc. Positions count shard groups, and may be fractions. */
  #arc(radius, from, to) {
    const large = this.#angle(to) - this.#angle(from) > Math.PI ? 1 : 0;
    return `M${this.#point(radius, from)}A${radius},${radius} 0 ${large} 1 ${this.#point(radius, to)}`;
  }

  #angle(position) {
    return LABEL_GAP / 2 + ((2 * Math.PI - LABEL_GAP) * position) / this.#ring.group_count;
  }

  #point(radius, position) {
    const angle = this.#angle(position);
    return [(radius * Math.sin(angle)).toFixed(2), (-radius * Math.cos(angle)).toFixed(2)];
  }

  /** Return the number of the group under the pointer, or null. */
  #groupAt({ clientX, clientY }) {
    if (!this.#ring) return null;
    const box = this.#element.getBoundingClientRect();
    const x = ((clientX - box.left) / box.width - 0.5) * VIEW_SIZE;
    const y = ((clientY - box.top) / box.height - 0.5) * VIEW_SIZE;
    const radius = Math.hypot(x, y);
    if (radius < TRACKS_RADIUS - TRACKS_WIDTH_MAX || radius > VIEW_SIZE / 2) return null;
    const angle = Math.PI - Math.atan2(x, y);
    const share = (angle - LABEL_GAP / 2) / (2 * Math.PI - LABEL_GAP);
    return share >= 0 && share < 1 ? Math.floor(share * this.#ring.group_count) : null;
  }

  #handleKey(event) {
    if (!this.#ring) return;
    const count = this.#ring.group_count;
    const current = this.#selected ?? 0;
    const page = Math.ceil(count / 16);
    const target = {
      ArrowRight: current + 1,
      ArrowUp: current + 1,
      ArrowLeft: current - 1,
      ArrowDown: current - 1,
      PageUp: current + page,
      PageDown: current - page,
      Home: 0,
      End: count - 1,
    }[event.key];
    if (target === undefined) return;
    event.preventDefault();
    this.#select((target + count) % count);
  }

  #select(number) {
    this.#selected = number;
    if (!this.#ring) return;
    const center = byId("ring-center");
    render(byId("ring-selection"), number !== null && this.#outline(number));
    render(center, number === null ? this.#overview() : this.#details(this.#ring.groups[number]));
    this.#element.setAttribute("aria-valuenow", number ?? 0);
    this.#element.setAttribute("aria-valuetext", center.innerText.replace(/\n+/g, ", "));
  }

  #outline(number) {
    const tracksWidth = Math.min(TRACKS_WIDTH_MAX, TRACK_PITCH_MAX * this.#ring.nodes.length);
    const [outer, inner] = [RIM_RADIUS + RIM_WIDTH, TRACKS_RADIUS - tracksWidth - 2];
    const innerArc = this.#arc(inner, number, number + 1);
    const side = (position) => `M${this.#point(inner, position)}L${this.#point(outer, position)}`;
    const d = this.#arc(outer, number, number + 1) + innerArc + side(number) + side(number + 1);
    return svg("path", { class: "selection", d });
  }

  #overview() {
    const { group_count: count, change, mode, n, read_quorum: r, write_quorum: w } = this.#ring;
    const lines = (figure, caption, note) => [
      html("strong", {}, figure),
      html("span", {}, caption),
      html("small", {}, note),
    ];
    if (!change) {
      const replication = mode === "raft" ? `Raft, N=${n}` : `Leaderless, N=${n} R=${r} W=${w}`;
      return lines(format.count(count), count === 1 ? "shard group" : "shard groups", replication);
    }
    const { groups, groups_moved: moved } = change;
    return lines(
      `${Math.floor(groups ? (100 * moved) / groups : 100)}%`,
      `${format.count(moved)} of ${format.plural(groups, "group")} moved`,
      "In all keyspaces",
    );
  }

  #details(group) {
    const leader = this.#leaders.get(group.group);
    const added = group.destination?.filter((node) => !group.replicas.includes(node)) ?? [];
    return [
      html("b", {}, `Group ${group.group}`),
      html("span", { class: "names" }, group.replicas.map(nodeName)),
      html("span", {}, LEGEND[this.#groupState(group)]),
      leader && html("small", {}, `The leader is ${leader}`),
      added.length > 0 && html("small", {}, `Moves to ${added.join(", ")}`),
      html("small", {}, `Token ${group.start.slice(0, 6)}…`),
    ];
  }
}
