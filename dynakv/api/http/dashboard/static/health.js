// The cluster's health in one sentence, at the top of the page and in its title.

import { byId, html, render } from "./dom.js";
import * as format from "./format.js";

const VERDICTS = {
  healthy: ["good", "Healthy"],
  degraded: ["warn", "Degraded"],
  unavailable: ["bad", "Unavailable"],
  unknown: ["plain", "Unknown"],
};

/** Show the verdict of `/v1/cluster/status`. */
export function showHealth(status) {
  // The summary is "HEALTH - node count; effect on keys; further clauses". It contains only the
  // problems and notes that fit in one line, so those are taken from the complete lists instead.
  const [nodeCount, effect] = status.summary.replace(/^[A-Z]+ - /, "").split("; ");
  const nodeIds = status.nodes.map(({ node }) => node);
  show(
    ...VERDICTS[status.health],
    format.sentence(effect ? `${nodeCount}; ${effect}` : nodeCount),
    [...status.problems, ...status.notes].map((clause) => format.sentence(clause, nodeIds)),
  );
}

/** Show that the status could not be fetched. `updatedMs` is the time of the last success, or null. */
export function showFailure(error, updatedMs) {
  const details = ["The page keeps trying. Every other node serves the same dashboard."];
  if (updatedMs) details.unshift(`The data below is from ${format.timeOfDay(updatedMs)}.`);
  show("plain", "Disconnected", format.sentence(error.message), details);
}

/** Show that the user may not see the status. */
export function showDenied(error) {
  const details = ["The key browser shows the keys that this user may read."];
  show("plain", "Not permitted", format.sentence(error.message), details);
}

/** Show that the user has paused the updates, so that an old verdict is not taken as current. */
export function showPaused(updatedMs) {
  const age = updatedMs ? `The data below is from ${format.timeOfDay(updatedMs)}.` : "";
  show("plain", "Paused", age, []);
}

function show(tone, word, sentence, details) {
  document.title = `${word} · DynaKV`;
  byId("health").className = `health ${tone}`;
  render(byId("health-word"), word);
  render(byId("health-sentence"), sentence);
  render(byId("health-details"), details.map((text) => html("li", {}, text)));
}
