// Numbers, sizes and times as text. Each function returns a dash for an unknown value.

export const UNKNOWN = "–";

const ifKnown = (format) => (value) =>
  value === null || value === undefined ? UNKNOWN : format(value);
const significant = (value, digits) =>
  value.toLocaleString("en-US", { maximumSignificantDigits: digits });

/** Format a whole number, as in "12,345". */
export const count = ifKnown((value) => Math.round(value).toLocaleString("en-US"));

/** Format a number for an axis, as in "12K". */
export const compact = ifKnown((value) =>
  value.toLocaleString("en-US", { notation: "compact", maximumSignificantDigits: 3 }),
);

/** Format a latency that is given in milliseconds, as in "1.3 ms". */
export const latency = ifKnown((ms) =>
  ms >= 1000 ? `${significant(ms / 1000, 2)} s` : `${significant(ms, ms < 100 ? 2 : 3)} ms`,
);

/** Format a number of bytes, as in "1.5 MiB". */
export const bytes = ifKnown((value) => {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  return `${significant(value / 1024 ** power, 3)} ${units[power]}`;
});

/** Format a duration that is given in milliseconds in its largest unit, as in "3 min". */
export const duration = ifKnown((ms) => {
  const seconds = Math.floor(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return `${Math.floor(seconds / 86400)} days`;
});

/** Format a Unix time in milliseconds as the local time of day, as in "14:03:59". */
export const timeOfDay = (ms) => new Date(ms).toLocaleTimeString("en-GB");

/** Format a number with its noun, as in "1 hint" or "2 hints". */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** Turn a clause of the API into a sentence. A node ID at its start keeps its spelling. */
export function sentence(clause, nodeIds = []) {
  const startsWithId = nodeIds.includes(clause.split(/[ ,:]/)[0]);
  const text = startsWithId ? clause : clause.charAt(0).toUpperCase() + clause.slice(1);
  return /[.!?]$/.test(text) ? text : `${text}.`;
}

/** Add up the numbers that `select` returns for the items. Unknown values count as 0. */
export const sum = (items, select) => items.reduce((total, item) => total + (select(item) ?? 0), 0);
