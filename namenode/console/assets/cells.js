// The grid of cells that stands for the chunks of one datanode. Each state has its own shape as well as its own colour.

import { svg } from "./dom.js";

export const PITCH = 10;

const SHAPES = {
  square: "m-4-2.5q0-1.5 1.5-1.5h5q1.5 0 1.5 1.5v5q0 1.5-1.5 1.5h-5q-1.5 0-1.5-1.5z",
  frame: "m-3.2-3.2h6.4v6.4h-6.4z",
  diamond: "m0-4.7l4.7 4.7-4.7 4.7-4.7-4.7z",
  triangle: "m0-4.3l4.6 8.3h-9.2z",
  cross: "m-3-3l6 6m0-6l-6 6",
  circle: "m-3.9 0a3.9 3.9 0 107.8 0 3.9 3.9 0 10-7.8 0",
  dash: "m-3-1h6v2h-6z",
  dot: "m-.7-.7h1.4v1.4h-1.4z",
};

/** `[key, shape, label]`, in the order in which the cells of a datanode are drawn. */
export const STATES = [
  ["healthy", "square", "Healthy"],
  ["open", "frame", "Being written"],
  ["under_replicated", "diamond", "Under-replicated"],
  ["one_copy", "triangle", "At risk from one more loss"],
  ["missing", "cross", "Missing"],
  ["incoming", "circle", "Being copied"],
  ["replaced", "dash", "Replaced elsewhere"],
  ["unknown", "square", "Health unknown"],
];

/** The chunks of a datanode by state. A healthy chunk on a datanode that is down has all its replicas elsewhere. */
export function tally(node) {
  if (!node.chunks) return { unknown: node.replicas };
  const { healthy, ...rest } = node.chunks;
  return { ...rest, [node.state === "live" ? "healthy" : "replaced"]: healthy, incoming: node.incoming };
}

export const total = (counts) => Object.values(counts).reduce((sum, value) => sum + value, 0);

/** Chooses the smallest of `grids` that holds `most` chunks, or else how many chunks share a cell of the largest. */
export function scale(most, grids) {
  const [columns, rows] = grids.find(([columns, rows]) => columns * rows >= most) ?? grids.at(-1);
  for (let power = 1; ; power *= 10) {
    const step = [1, 2, 3, 5].find((step) => step * power * columns * rows >= most);
    if (step) return { columns, rows, perCell: step * power };
  }
}

/** Assigns cells to states, as `{key, shape, first, length}`. A single damaged or copied chunk is enough for a cell. */
export function allot(counts, { columns, rows, perCell }) {
  const least = (key) => (counts[key] && key !== "open" ? 1 : 0);
  const spans = STATES.map(([key, shape]) => ({ key, shape, length: Math.max(least(key), Math.round((counts[key] ?? 0) / perCell)) }));
  const excess = spans.reduce((sum, span) => sum + span.length, 0) - columns * rows;
  spans.reduce((longest, span) => (span.length > longest.length ? span : longest)).length -= Math.max(0, excess);
  let first = 0;
  for (const span of spans) [span.first, first] = [first, first + span.length];
  return [...spans, { key: "vacant", shape: "dot", first, length: columns * rows - first }];
}

export const centre = (index, { columns }) => [((index % columns) + 0.5) * PITCH, (Math.floor(index / columns) + 0.5) * PITCH];

/** One path per state, however many cells there are. */
export function grid(spans, size) {
  const path = ({ key, shape, first, length }) => {
    const cells = Array.from({ length }, (_, index) => `M${centre(first + index, size).join(" ")}${SHAPES[shape]}`);
    return svg("path", { class: `cell ${key}`, d: cells.join("") });
  };
  return svg("svg", { class: "cells", viewBox: `0 0 ${size.columns * PITCH} ${size.rows * PITCH}`, "aria-hidden": "true" }, spans.map(path));
}

export const swatch = ([key, shape]) => grid([{ key, shape, first: 0, length: 1 }], { columns: 1, rows: 1 });
