// Tables that the viewer can sort and search. Both apply to the rows that the page has loaded.

import { h } from "./dom.js";
import { count, escaped, naturally } from "./format.js";

/** By the label of a table: its search text, and `{ title, sign }` of the column that orders it. */
export const searches = new Map();
const orders = new Map();

/** Goes from one direction to the other, and then back to the page's own order. */
export function sortBy(value) {
  const [label, title, first] = JSON.parse(value);
  const order = orders.get(label);
  if (order?.title !== title) orders.set(label, { title, sign: first });
  else if (order.sign === first) order.sign = -first;
  else orders.delete(label);
}

/** Unlike `textContent`, this keeps the words of neighbouring elements apart. */
const textOf = (node) => (node instanceof Text ? node.data : ` ${[...node.childNodes].map(textOf).join("")} `);
const folded = (text) => text.normalize().toLowerCase();

/** A search field, and `list` of those `elements` that contain all of its words. */
export function searchable(label, elements, list) {
  const text = searches.get(label) ?? "";
  const words = folded(escaped(text)).split(" ").filter(Boolean);
  const found = elements.filter((element) => words.every((word) => folded(textOf(element)).includes(word)));
  return [
    h("div", { class: "search" },
      h("span", { class: "detail", role: "status" }, words.length > 0 && `${count(found.length)} of ${count(elements.length)}`),
      h("input", { type: "search", name: label, value: text, maxlength: 1024, placeholder: "Search", "aria-label": `Search ${label}`,
        autocomplete: "off", spellcheck: "false" })),
    list(found),
  ];
}

/** Rows without a value come last in both directions. */
function compare(a, b, sign) {
  if (a === null || b === null) return (a === null) - (b === null);
  return sign * (typeof a === "number" ? a - b : naturally(a, b));
}

/**
 * `columns` are `[title, cell(row), class, amount(row)]`. A column with `amount` sorts by that number, largest first, and
 * any other by its text. A narrow screen shows each row as a block with the titles as labels.
 */
export function table(label, columns, rows) {
  const lines = rows.map((row) => ({
    row,
    element: h("tr", null, columns.map(([title, cell, kind]) => h("td", { "data-label": title, class: kind }, h("div", null, cell(row) ?? "–")))),
  }));
  const order = orders.get(label);
  const sorted = columns.findIndex(([title]) => title === order?.title);
  if (sorted >= 0) {
    const amount = columns[sorted][3];
    for (const line of lines) line.key = amount ? amount(line.row) ?? null : textOf(line.element.cells[sorted]).trim();
    lines.sort((a, b) => compare(a.key, b.key, order.sign));
  }
  const heading = ([title, , kind, amount], index) =>
    h("th", { scope: "col", class: kind, "aria-sort": index === sorted && (order.sign > 0 ? "ascending" : "descending") },
      h("button", { "data-action": "sortBy", "data-value": JSON.stringify([label, title, amount ? -1 : 1]) }, title));
  return searchable(label, lines.map((line) => line.element), (found) =>
    h("div", { class: "table" }, h("table", { "aria-label": label },
      h("thead", null, h("tr", null, columns.map(heading))), h("tbody", null, found))));
}

/** Describes the page's own order in a title, until the viewer chooses another. */
export const defaultOrder = (text) => h("small", { class: "order" }, text);

/** A column that shows one numeric field. */
export const numeric = (title, field, format, kind = "number") =>
  [title, (row) => (row[field] === null ? null : format(row[field])), kind, (row) => row[field]];
