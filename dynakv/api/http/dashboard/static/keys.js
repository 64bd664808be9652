// The key browser, which lists keys by prefix and shows the record of one key on each replica.
//
// A key is `{text}` if it is UTF-8, and `{base64}` otherwise.

import { ApiError, get } from "./api.js";
import { showBytes } from "./bytes.js";
import { badge, byId, html, placeholder, render, setOptions } from "./dom.js";
import * as format from "./format.js";
import { nodeName } from "./nodes.js";

const PAGE_KEYS = 50;
const KEY_LENGTH_MAX = 300; // Characters that are shown.
const VALUE_LENGTH_MAX = 4096;
const AUTOMATIC_READ_BYTES_MAX = 64 * 1024; // A larger value is read only on request.

const REPLICA_STATES = {
  newest: ["good", "Newest"],
  behind: ["warn", "Behind"],
  conflict: ["bad", "Conflict"],
  unreachable: ["bad", "Unreachable"],
  empty: ["plain", "Empty"],
};

const RECORDS = { tombstone: "Tombstone", expired: "Expired value", absent: "No record" };

export class KeyBrowser {
  #keyspace = byId("key-keyspace");
  #input = byId("key-input");
  // Both objects are replaced when the user asks for something else. A late response therefore
  // changes only an object that is no longer shown.
  #listing = null; // {keyspace, prefix, keys, cursor, loading, error}
  #selection = null; // {keyspace, key, report, value, loading, error}

  constructor() {
    byId("key-form").addEventListener("submit", (event) => {
      event.preventDefault();
      this.#search();
    });
    this.#keyspace.addEventListener("change", () => this.#search());
    byId("key-more").addEventListener("click", () => this.#loadPage(this.#listing));
    byId("key-list").addEventListener("click", ({ target }) => {
      const button = target.closest("button");
      if (button) this.#select(this.#listing.keys[button.value]);
    });
    byId("key-list").addEventListener("keydown", moveFocus);
    byId("key-detail").addEventListener("click", ({ target }) => {
      if (target.closest("button")) this.#readValue(this.#selection);
    });
  }

  /** Offer these keyspaces, as `[value, label]` pairs, and refresh the selected key. */
  update(keyspaceOptions) {
    setOptions(this.#keyspace, keyspaceOptions);
    if (this.#listing?.keyspace !== this.#keyspace.value) this.#search();
    else if (this.#selection) this.#inspect(this.#selection);
  }

  /** List the keys that start with the input, and select the input itself or the first key. */
  async #search() {
    const prefix = this.#input.value;
    const listing = { keyspace: this.#keyspace.value, prefix, keys: [] };
    this.#listing = listing;
    this.#selection = null;
    await this.#loadPage(listing);
    if (listing !== this.#listing) return;
    // A deleted key is not listed, and a listing fails without a quorum. The replicas of the key
    // can be inspected in both cases.
    this.#select(listing.keys[0] ?? (prefix ? { text: prefix } : null));
  }

  async #loadPage(listing) {
    const { keyspace, prefix, cursor } = listing;
    await load(listing, async () => {
      const parameters = { keyspace, prefix, cursor, limit: PAGE_KEYS, keys_only: true };
      const page = await get("api/list", parameters);
      listing.keys.push(...page.pairs.map((pair) => ({ text: pair.key, base64: pair.key_base64 })));
      listing.cursor = page.next_cursor;
    });
    this.#render();
  }

  #select(key) {
    this.#selection = key && { keyspace: this.#listing.keyspace, key };
    if (key) this.#inspect(this.#selection);
    else this.#render();
  }

  async #inspect(selection) {
    await load(selection, async () => {
      selection.report = await get("v1/cluster/replicas", keyParameters(selection));
      const newest = newestValue(selection.report);
      if (selection.value?.stamp !== newest?.stamp) selection.value = null;
      // A read repairs stale replicas, which would hide the difference that the user looks for.
      const agree = selection.report.replicas.every(({ state }) => !isStale(state));
      if (newest && !selection.value && agree && newest.value_bytes <= AUTOMATIC_READ_BYTES_MAX) {
        await this.#readValue(selection);
      }
    });
    this.#render();
  }

  async #readValue(selection) {
    const value = { stamp: newestValue(selection.report)?.stamp };
    await load(value, async () => {
      const response = await get("api/get", keyParameters(selection));
      if (response.found) value.content = { text: response.value, base64: response.value_base64 };
    });
    selection.value = value;
    this.#render();
  }

  #render() {
    const { keys, cursor, prefix, error } = this.#listing;
    const selected = this.#selection?.key;
    // The list is one stop for the Tab key. The arrow keys move within it.
    const tabStop = Math.max(keys.indexOf(selected), 0);
    const item = (key, index) => {
      const current = key === selected && "true";
      const attributes = { value: index, tabindex: index === tabStop ? 0 : -1, "aria-current": current };
      return html("li", {}, html("button", attributes, showBytes(key, KEY_LENGTH_MAX)));
    };
    render(byId("key-list"), keys.map(item));
    const count = `${cursor ? "The first " : ""}${format.plural(keys.length, "key")}`;
    render(byId("key-count"), error ?? (prefix ? `${count} with this prefix` : count));
    byId("key-more").hidden = !cursor;
    render(
      byId("key-detail"),
      this.#selection
        ? detail(this.#selection)
        : placeholder("No key is selected", "Look up a key to see which replica holds which stamp."),
    );
  }
}

/** Run `action` unless one is running for `target`, and keep its error message in `target`. */
async function load(target, action) {
  if (target.loading) return;
  target.loading = true;
  try {
    await action();
    target.error = null;
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    target.error = format.sentence(error.message);
  } finally {
    target.loading = false;
  }
}

function moveFocus(event) {
  const item = event.target.closest("li");
  const next = { ArrowDown: item?.nextSibling, ArrowUp: item?.previousSibling }[event.key];
  if (!next) return;
  event.preventDefault();
  next.firstChild.focus();
  next.firstChild.click();
}

const isStale = (state) => state === "behind" || state === "conflict";

function keyParameters({ keyspace, key }) {
  return key.base64 ? { keyspace, key_base64: key.base64 } : { keyspace, key: key.text };
}

function newestValue({ replicas }) {
  return replicas.find(({ state, record }) => state === "newest" && record === "value");
}

function detail({ key, report, value, error }) {
  const title = html("h3", {}, showBytes(key, KEY_LENGTH_MAX));
  if (error || !report) return [title, html("p", { class: "muted" }, error)];
  const nodeIds = report.replicas.map(({ node }) => node);
  const location = `The key has the token ${report.token} and is in shard group ${report.group}.`;
  const summary = html("p", {}, format.sentence(report.summary, nodeIds));
  const heading = (text) => html("th", { scope: "col" }, text);
  const table = html(
    "table",
    {},
    html("thead", {}, html("tr", {}, ["Replica", "State", "Stamp", "Record"].map(heading))),
    html("tbody", {}, report.replicas.map(replicaRow)),
  );
  return [
    html("div", {}, title, summary, html("small", {}, location)),
    html("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": "Replicas" }, table),
    newestValue(report) && valueView(report, value),
  ];
}

function replicaRow({ node, state, record, stamp, value_bytes: size, expires_at_ms: expiry, error }) {
  const description = record === "value" ? `Value of ${format.bytes(size)}` : RECORDS[record];
  const expires = expiry > 0 && `expiry ${new Date(expiry).toISOString().slice(0, 19)}Z`;
  return html(
    "tr",
    { "data-node": node, title: error || null },
    html("th", { scope: "row" }, nodeName(node)),
    html("td", {}, badge(...REPLICA_STATES[state])),
    html("td", {}, html("code", {}, stamp || format.UNKNOWN)),
    html("td", {}, description ?? format.UNKNOWN, expires && html("small", {}, expires)),
  );
}

function valueView(report, value) {
  if (value?.content) {
    const content = showBytes(value.content, VALUE_LENGTH_MAX, { multiline: true });
    return html("pre", { tabindex: 0, role: "group", "aria-label": "Value" }, content);
  }
  const repairs = report.replicas.some(({ state }) => isStale(state));
  const note = value
    ? (value.error ?? "The read found no value.")
    : repairs && "A read can repair the replicas that are behind.";
  const button = html("button", { type: "button" }, "Read the value");
  return html("p", { class: "muted" }, button, " ", note);
}
