// The overview: health with its reasons, capacity, and the last hour of activity.

import * as api from "./api.js";
import { activity, keydown, pointermove, setRange } from "./charts.js";
import { badge, card, command, detail, empty, h, icon, name, stat } from "./dom.js";
import { bytes, count, percent, plural } from "./format.js";

export const HEALTH = {
  HEALTH_OK: ["ok", "Healthy"],
  HEALTH_WARN: ["warn", "Warning"],
  HEALTH_ERR: ["error", "Error"],
};

const REASONS_SHOWN = 8;
let allReasons = false;

function health(cluster) {
  const { reasons, namenodes, datanodes, chunks, counts } = cluster;
  const [level] = HEALTH[cluster.health];
  const reason = ({ level, text, command: fix, if_lost: ifLost }) =>
    h("li", null, badge(...HEALTH[level]), h("span", { class: "text" }, text), command(fix),
      ifLost && h("div", { class: "if-lost detail" }, "If its machine or disk is permanently lost:", command(ifLost)));
  return h("section", { class: `card hero ${level}` },
    h("div", { class: "headline" },
      h("span", { class: "mark" }, icon(level)),
      h("div", null,
        h("h2", null, reasons.length ? `${plural(reasons.length, "problem needs", "problems need")} attention` : "The cluster is healthy"),
        detail(cluster.health, " · ", cluster.leader ? ["leader ", name(cluster.leader)] : "no leader", ` · term ${cluster.term}`))),
    h("dl", { class: "stats" },
      stat("Namenodes", `${namenodes.reachable} of ${namenodes.total}`, "reachable"),
      stat("Datanodes", `${datanodes.live} of ${datanodes.total}`, "live"),
      chunks ? stat("Chunks", count(chunks.total), chunks.missing ? `${count(chunks.missing)} missing` : chunks.under_replicated ? `${count(chunks.under_replicated)} under-replicated` : "all healthy")
        : stat("Chunks", "–", "unknown"),
      counts && stat("Files", count(counts.files), bytes(counts.mapped_bytes)),
      counts && stat("Clients", count(counts.sessions), counts.sessions === 1 ? "session" : "sessions")),
    reasons.length > 0 && h("ul", { class: "reasons" }, (allReasons ? reasons : reasons.slice(0, REASONS_SHOWN)).map(reason)),
    reasons.length > REASONS_SHOWN &&
      h("button", { class: "more", "data-action": "allReasons" }, allReasons ? "Show fewer" : `Show all ${reasons.length}`));
}

const upgrade = () =>
  card("Upgrade not finalized",
    h("p", null, "New features are off, and the previous release can still be put back. This command shows what is left to do:"),
    command("dfs upgrade status"));

function capacity({ capacity }) {
  const { total_bytes: total, used_bytes: used, reclaimable_bytes: reclaimable, free_bytes: free } = capacity;
  if (!total) return card("Capacity", empty("No live datanode has reported a disk."));
  const part = (kind, value) => h("i", { class: kind, style: `width: ${((100 * value) / total).toFixed(2)}%` });
  const key = (kind, label) => [h("i", { class: `swatch ${kind}` }), label];
  return card(["Capacity", h("small", null, `${bytes(total)} on the disks of live datanodes`)],
    h("div", { class: "capacity", "aria-hidden": "true" }, part("used", used), part("reclaimable", reclaimable)),
    h("dl", { class: "stats wide" },
      stat(key("used", "Used"), bytes(used), `${percent(used, total)}, including other data on these disks`),
      stat(key("reclaimable", "Reclaimable"), bytes(reclaimable), "dead data in chunks"),
      stat(key("free", "Free"), bytes(free),
        `including ${bytes(capacity.trash_bytes)} of datanode trash; about ${bytes(free / (capacity.replication || 1))} of files at ${plural(capacity.replication, "replica")}`)));
}

export const overview = {
  title: "Overview",
  everyMs: 2500,
  load: () => api.get("history"),
  render: (history, cluster) => [health(cluster), cluster.upgrade_pending && upgrade(), capacity(cluster), activity(history)],
  actions: { range: setRange, allReasons: () => (allReasons = !allReasons) },
  pointermove,
  keydown,
};
