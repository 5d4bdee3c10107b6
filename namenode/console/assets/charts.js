// Line charts of the last hour. The pointer or the arrow keys select a moment in all of them.

import { card, h, svg } from "./dom.js";
import { byteRate, count, latency, time } from "./format.js";

const RANGES = [[300_000, "5 min"], [900_000, "15 min"], [3_600_000, "1 hour"]];
const CHARTS = [
  { title: "Throughput", format: byteRate, base: 1024, least: 1024,
    series: [["read_bytes_per_s", "Read"], ["write_bytes_per_s", "Write"], ["repair_bytes_per_s", "Repair"]] },
  { title: "Metadata operations", format: (value) => `${count(value)}/s`, base: 1000, least: 2,
    series: [["ops_per_s", "Operations"]] },
  { title: "Metadata latency", format: latency, base: 1000, least: 1, series: [["latency_ms", "Mean"]] },
];
const [WIDTH, HEIGHT] = [600, 100];

let chosenRange = null;
/** The selected moment, or null for the newest sample. */
let cursorMs = null;
/** What was rendered last. */
let view = { from: 0, range: 1, samples: [] };

export const setRange = (ms) => (chosenRange = Number(ms));

const nearest = (ms) => view.samples.reduce((best, sample) =>
  (best && Math.abs(best.at_ms - ms) < Math.abs(sample.at_ms - ms) ? best : sample), null);

export function pointermove(event) {
  const before = cursorMs;
  const box = event.target.closest?.(".plot")?.getBoundingClientRect();
  cursorMs = box ? nearest(view.from + (view.range * (event.clientX - box.left)) / box.width)?.at_ms ?? null : null;
  return cursorMs !== before;
}

export function keydown(event) {
  const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
  if (!step || !event.target.matches(".plot") || !view.samples.length) return false;
  const index = view.samples.indexOf(nearest(cursorMs ?? view.from + view.range));
  cursorMs = view.samples[Math.max(0, index + step)]?.at_ms ?? null;
  return true;
}

/** A round number for the top of the axis. */
function ceiling(value, base) {
  const unit = base ** Math.floor(Math.log(value) / Math.log(base));
  return unit * [1, 2, 4, 6, 10, 20, 40, 60, 100, 200, 400, 600, base].find((step) => step * unit >= value * 0.9999);
}

/** Splits the samples where one is absent or has no value, so that a line never bridges a gap. */
function runs(key, stepMs) {
  const found = [];
  let last = -Infinity;
  for (const sample of view.samples.filter((sample) => sample[key] !== null)) {
    if (sample.at_ms - last > 2.5 * stepMs) found.push([]);
    found.at(-1).push(sample);
    last = sample.at_ms;
  }
  return found;
}

function chart({ title, format, base, least, series }, stepMs) {
  const top = ceiling(Math.max(least, ...series.flatMap(([key]) => view.samples.map((sample) => sample[key]))), base);
  const x = (ms) => ((WIDTH * (ms - view.from)) / view.range).toFixed(1);
  const y = (value) => (HEIGHT * (1 - value / top)).toFixed(1);
  const selected = cursorMs === null ? view.samples.at(-1) : nearest(cursorMs);
  const paths = ([key], index) => {
    const all = runs(key, stepMs);
    const line = (run) => `M${run.map((sample) => `${x(sample.at_ms)} ${y(sample[key])}`).join("L")}h0`;
    const area = (run) => `${line(run)}V${HEIGHT}H${x(run[0].at_ms)}z`;
    return svg("g", { class: `series s${index}` },
      svg("path", { class: "area", d: all.map(area).join("") }), svg("path", { d: all.map(line).join("") }));
  };
  const legend = ([key, label], index) =>
    h("li", null, svg("svg", { class: `series s${index}`, width: 18, height: 8, "aria-hidden": "true" }, svg("path", { d: "M1 4h16" })),
      label, h("b", null, (selected?.[key] ?? null) === null ? "–" : format(selected[key])));
  return h("figure", { class: "chart" },
    h("figcaption", null, h("h3", null, title), h("ul", { class: "legend" }, series.map(legend))),
    h("div", { class: "plot", tabindex: 0, role: "img", "aria-label": `${title}. The arrow keys select a moment.` },
      h("span", { class: "tick" }, format(top)), h("span", { class: "tick half" }, format(top / 2)),
      svg("svg", { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none" },
        svg("path", { class: "grid", d: `M0 0H${WIDTH}M0 ${HEIGHT / 2}H${WIDTH}M0 ${HEIGHT}H${WIDTH}` }),
        series.map(paths),
        cursorMs !== null && selected && svg("path", { class: "cursor", d: `M${x(selected.at_ms)} 0V${HEIGHT}` }))),
    h("div", { class: "axis" }, [0, 0.5, 1].map((at) => h("span", null, time(view.from + at * view.range)))));
}

export function activity({ now_ms: now, step_ms: stepMs, samples }) {
  const covered = now - (samples[0]?.at_ms ?? now);
  const range = chosenRange ?? (RANGES.find(([ms]) => ms >= covered) ?? RANGES.at(-1))[0];
  view = { from: now - range, range, samples: samples.filter(({ at_ms }) => at_ms >= now - range && at_ms <= now) };
  const button = ([ms, label]) =>
    h("button", { "data-action": "range", "data-value": ms, "aria-pressed": String(ms === range) }, label);
  return card(["Activity", h("small", null, cursorMs === null ? "now" : `at ${time(cursorMs)}`), h("span", { class: "choice" }, RANGES.map(button))],
    h("div", { class: "charts" }, CHARTS.map((spec) => chart(spec, stepMs))));
}
