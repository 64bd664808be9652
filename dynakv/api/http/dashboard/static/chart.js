// A line chart of the last minutes, drawn by uPlot, with the current values above it.

import { html, render } from "./dom.js";
import { timeOfDay } from "./format.js";

const WINDOW_S_MIN = 20; // A new chart shows this much time, and grows to the maximum.
const WINDOW_S_MAX = 300;
const GAP_S = 10; // The line is interrupted if two samples are further apart.
const FONT = "11px Inter, system-ui, sans-serif";

export class TimeChart {
  #card;
  #series;
  #format;
  #data;
  #plot;

  /**
   * @param card An element that contains `.readings` and `.plot`.
   * @param series The lines, as `{label, color, dashed}`. `color` names a CSS variable.
   * @param format A function that formats a current value.
   * @param formatAxis A function that formats a value on the vertical axis.
   */
  constructor(card, series, format, formatAxis) {
    this.#card = card;
    this.#series = series;
    this.#format = format;
    this.#data = [[], ...series.map(() => [])];
    const container = card.querySelector(".plot");
    this.#plot = new uPlot(this.#options(formatAxis), this.#data, container);
    new ResizeObserver(([{ contentRect }]) =>
      this.#plot.setSize({ width: contentRect.width, height: contentRect.height }),
    ).observe(container);
    this.#showReadings();
  }

  /** Append a sample with one value for each line. `null` means that a value is unknown. */
  add(timeMs, values) {
    const time = timeMs / 1000;
    const [times] = this.#data;
    const append = (row) => row.forEach((value, index) => this.#data[index].push(value));
    if (time < times.at(-1)) this.#data.forEach((column) => column.splice(0));
    if (time - times.at(-1) > GAP_S) append([time - 1, ...values.map(() => null)]);
    append([time, ...values]);
    while (times[0] < time - WINDOW_S_MAX) this.#data.forEach((column) => column.shift());
    // A line that is always 0, such as the errors, would only hide the axis.
    this.#plot.setData(this.#data.map((column) => (column.some(Boolean) ? column : column.map(() => null))));
    this.#showReadings();
  }

  /** Draw the chart again, in the colors of the current theme. */
  redraw() {
    this.#plot.redraw(false, true);
  }

  /** Show the values under the pointer, or else the newest values. */
  #showReadings() {
    const hovered = this.#plot?.cursor.idx ?? null;
    const index = hovered ?? this.#data[0].length - 1;
    render(
      this.#card.querySelector(".readings"),
      this.#series.map(({ label, color, dashed }, line) =>
        html(
          "div",
          { class: dashed && "dashed", style: `--color: var(${color})` },
          html("dt", {}, label),
          html("dd", {}, this.#format(this.#data[line + 1][index])),
        ),
      ),
    );
    render(
      this.#card.querySelector(".reading-time"),
      hovered !== null && `, at ${timeOfDay(this.#data[0][index] * 1000)}`,
    );
  }

  #options(formatAxis) {
    // A canvas cannot use CSS variables, so a hidden element resolves them.
    const probe = this.#card.appendChild(html("span", { hidden: "" }));
    const resolve = (variable, percent = 100) => () => {
      probe.style.color = `color-mix(in srgb, var(${variable}) ${percent}%, transparent)`;
      return getComputedStyle(probe).color;
    };
    const axis = { stroke: resolve("--muted"), font: FONT, ticks: { show: false } };
    return {
      width: 0,
      height: 0,
      padding: [8, 24, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { size: 7 } },
      hooks: { setCursor: [() => this.#showReadings()] },
      scales: {
        x: { range: () => this.#timeRange() },
        y: { range: (_, low, high) => [0, Math.max(high ?? 0, 1) * 1.15] },
      },
      axes: [
        {
          ...axis,
          size: 22,
          space: 110,
          grid: { show: false },
          values: (_, times) => times.map((time) => timeOfDay(time * 1000)),
        },
        {
          ...axis,
          size: 52,
          space: 28,
          grid: { stroke: resolve("--line"), width: 1 },
          values: (_, values) => values.map((value) => formatAxis(value)),
        },
      ],
      series: [
        {},
        ...this.#series.map(({ color, dashed }) => ({
          stroke: resolve(color),
          fill: dashed ? undefined : resolve(color, 8),
          dash: dashed ? [3 * devicePixelRatio, 3 * devicePixelRatio] : undefined,
          width: dashed ? 1.25 : 1.75,
          points: { show: false },
        })),
      ],
    };
  }

  #timeRange() {
    const [times] = this.#data;
    const last = times.at(-1) ?? Date.now() / 1000;
    return [Math.min(times[0] ?? last, last - WINDOW_S_MIN), last];
  }
}
