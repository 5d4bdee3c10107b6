// Erasure coding: the cluster's totals, and the stripes of a file.

import { badge, card, detail, h, stat } from "./dom.js";
import { bytes, count, plural } from "./format.js";
import { table } from "./table.js";

/** The stripes whose parity is complete. `status` is absent without a leader. */
export const complete = (status) => (status ? status.counts.coded + status.counts.dissolving : 0);

/** The figures of the `stripes` line of `dfs status`; nothing if the cluster uses no erasure coding. */
export function totals(status) {
  if (!status || !Object.values(status.counts).some(Boolean)) return null;
  const { counts, degraded_chunks: lost, blocked } = status;
  const [live, stored] = [counts.data_bytes - counts.dead_bytes, counts.data_bytes + counts.parity_bytes];
  return card("Erasure coding",
    h("dl", { class: "stats wide" },
      stat("Stripes", count(complete(status)), `${count(counts.encoding)} more encoding, ${count(counts.dissolving + counts.outdated)} to dissolve`),
      stat("Encoded data", bytes(live), live > 0 && `${bytes(stored)} with parity (${(stored / live).toFixed(2)}x)`),
      stat("To rebuild", plural(lost, "chunk"), lost > 0 && "lost, but can be decoded"),
      stat("Waiting for a stripe", bytes(counts.due_bytes), plural(counts.due_chunks, "chunk"))),
    blocked && detail(badge("warn", `Data stays replicated: ${blocked}`)));
}

function health({ state, margin, parity }) {
  if (state === "encoding") return badge("busy", "still replicated");
  if (margin === null) return badge("error", "cannot be decoded");
  if (margin === parity.length) return badge("ok", `can lose ${plural(margin, "chunk")}`);
  return badge("warn", margin ? `degraded, can lose ${plural(margin, "more chunk")}` : "degraded, cannot lose another chunk");
}

/** `replica` draws one replica of a member. */
export function stripeTable(stripes, replica) {
  const members = (list) => h("span", { class: "replicas" },
    list.map(({ chunk, replicas }) => h("span", { class: "member" }, `${chunk} `, replicas.map(replica))));
  return card("Stripes", table("stripes", [
    ["Stripe", (stripe) => [h("b", null, stripe.stripe), detail(`${stripe.data.length}+${stripe.parity.length}, ${stripe.state}`)]],
    ["Health", health],
    ["Data chunks", (stripe) => members(stripe.data)],
    ["Parity chunks", (stripe) => members(stripe.parity)],
  ], stripes));
}
