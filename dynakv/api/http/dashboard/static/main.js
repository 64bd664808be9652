// The entry point of the dashboard, which polls the node and passes the responses to the views.

import { ApiError, get } from "./api.js";
import { TimeChart } from "./chart.js";
import { byId, render, setOptions } from "./dom.js";
import * as format from "./format.js";
import { showDenied, showFailure, showHealth, showPaused } from "./health.js";
import { KeyBrowser } from "./keys.js";
import { askForLogin, setUpLogin } from "./login.js";
import { showNodes } from "./nodes.js";
import { showHints, showRaft, showRepair } from "./panels.js";
import { RingView } from "./ring.js";

const POLL_INTERVAL_MS = 1000; // The pause between the end of one poll and the start of the next.
const DENIED_INTERVAL_MS = 60_000; // The pause after a denial, because the node audits each one.
const THEME_STORAGE_KEY = "dynakv-theme";

const ringView = new RingView();
const keyBrowser = new KeyBrowser();
const throughputChart = new TimeChart(
  byId("throughput"),
  [
    { label: "Reads", color: "--reads" },
    { label: "Writes", color: "--writes" },
    { label: "Errors", color: "--bad", dashed: true },
  ],
  format.count,
  format.compact,
);
const latencyChart = new TimeChart(
  byId("latency"),
  [
    { label: "Read p50", color: "--reads", dashed: true },
    { label: "Read p99", color: "--reads" },
    { label: "Write p50", color: "--writes", dashed: true },
    { label: "Write p99", color: "--writes" },
  ],
  format.latency,
  format.latency,
);

let paused = false;
let updatedMs = null; // The time of the last successful poll.
let pollNow = () => {}; // Ends the pause between two polls.

async function poll() {
  // Every user may list keyspaces, so the key browser also works without the permission monitor.
  const { keyspaces } = await get("v1/cluster/keyspaces");
  const options = keyspaces.map(({ name }) => [name, name]);
  if (options.length && !paused) keyBrowser.update(options);
  const [status, raft, tasks] = await Promise.all(
    ["status", "raft", "tasks"].map((name) => get(`v1/cluster/${name}`)),
  );
  setOptions(byId("ring-keyspace"), options);
  const ring = await get("v1/cluster/ring", { keyspace: byId("ring-keyspace").value });
  if (paused) return;
  updatedMs = Date.now();
  render(byId("identity"), `Cluster ${status.cluster_id}, as seen by ${ring.answered_by}`);
  showHealth(status);
  showNodes(status, ring);
  ringView.show(ring, status, raft);
  addSamples(status.nodes.map((node) => node.load).filter(Boolean));
  showHints(status);
  showRepair(status, tasks);
  showRaft(status, raft);
}

function addSamples(loads) {
  const total = (field) => format.sum(loads, (load) => load[field]);
  throughputChart.add(updatedMs, ["reads_per_s", "writes_per_s", "errors_per_s"].map(total));
  // Percentiles of several nodes cannot be combined, so the chart shows the highest one.
  const highestMs = (field) => Math.max(0, ...loads.map((load) => load[field])) / 1000 || null;
  const fields = ["read_p50_us", "read_p99_us", "write_p50_us", "write_p99_us"];
  latencyChart.add(updatedMs, fields.map(highestMs));
}

async function pollForever() {
  for (;;) {
    let intervalMs = POLL_INTERVAL_MS;
    // A hidden tab sends no requests, because every poll causes work on all nodes.
    if (!paused && !document.hidden) {
      try {
        await poll();
        document.body.classList.remove("stale", "denied");
      } catch (error) {
        intervalMs = await handleFailure(error);
      }
    }
    await new Promise((resolve) => {
      pollNow = resolve;
      setTimeout(resolve, intervalMs);
    });
  }
}

/** Show why a poll failed, and return the pause before the next one. */
async function handleFailure(error) {
  if (error.status === 401) {
    await askForLogin();
    return 0;
  }
  if (error.status === 403) {
    document.body.classList.add("denied");
    showDenied(error);
    return DENIED_INTERVAL_MS;
  }
  if (!(error instanceof ApiError)) console.error(error);
  document.body.classList.add("stale");
  if (!paused) showFailure(error, updatedMs);
  return POLL_INTERVAL_MS;
}

function togglePause() {
  paused = !paused;
  render(byId("pause"), paused ? "Resume" : "Pause");
  if (paused) showPaused(updatedMs);
  pollNow();
}

/** Follow the system's theme until the user chooses the other one. */
function setUpTheme() {
  const systemIsDark = matchMedia("(prefers-color-scheme: dark)");
  const systemTheme = () => (systemIsDark.matches ? "dark" : "light");
  const otherTheme = () => (document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  const apply = (theme) => {
    document.documentElement.dataset.theme = theme;
    render(byId("theme"), theme === "dark" ? "Light" : "Dark");
    byId("theme").ariaLabel = `Switch to the ${otherTheme()} theme`;
    throughputChart.redraw();
    latencyChart.redraw();
  };
  const applyStored = () =>
    apply(withStorage((storage) => storage.getItem(THEME_STORAGE_KEY)) || systemTheme());
  byId("theme").addEventListener("click", () => {
    const theme = otherTheme();
    apply(theme);
    withStorage((storage) => storage.setItem(THEME_STORAGE_KEY, theme === systemTheme() ? "" : theme));
  });
  systemIsDark.addEventListener("change", applyStored);
  applyStored();
}

/** Call `action` with the browser's local storage. Return null if the user has disabled it. */
function withStorage(action) {
  try {
    return action(localStorage);
  } catch {
    return null;
  }
}

setUpTheme();
setUpLogin();
byId("pause").addEventListener("click", togglePause);
byId("ring-keyspace").addEventListener("change", () => (paused ? togglePause() : pollNow()));
document.addEventListener("visibilitychange", () => pollNow());
pollForever();
