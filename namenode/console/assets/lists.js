// The pages that are lists: nodes, clients, jobs and events.

import * as api from "./api.js";
import { badge, card, command, detail, empty, h, icon, meter, name, nodeState, table } from "./dom.js";
import { byteRate, bytes, count, dateTime, duration, latency, naturally, percent, plural, time } from "./format.js";
import { totals } from "./stripes.js";

const byName = (list) => [...list].sort((a, b) => naturally(a.name, b.name));
const needsLeader = (what) => empty(`Only the leader knows ${what}, and none answers.`);

function disk({ path, total_bytes: total, free_bytes: free, failed, draining, class: label }) {
  return h("div", { class: "disk" },
    failed ? badge("error", `failed: ${failed}`) : [meter(1 - free / total, "Disk use", "neutral"), `${bytes(free)} free of ${bytes(total)}`],
    draining && [" ", badge("busy", "draining")],
    detail(name(label ? `${path} (${label})` : path)));
}

const NAMENODE_COLUMNS = [
  ["Name", (node) => [h("b", null, name(node.name)), detail(node.addr)]],
  ["State", (node) => (node.reachable ? badge("ok", node.role) : badge("error", "unreachable"))],
  ["Version", (node) => node.version],
  ["Log entries behind", (node) => (node.lag === null ? null : count(node.lag)), "number"],
  ["Disk", (node) => node.disk && disk(node.disk)],
];

const DATANODE_COLUMNS = [
  ["Name", (node) => [h("b", null, name(node.name)), detail(node.addr)]],
  ["State", (node) => [badge(...nodeState(node)), node.state !== "live" && detail(`silent for ${duration(node.silent_ms)}`)]],
  ["Rack", (node) => (node.rack ? name(node.rack) : null)],
  ["Version", (node) => node.version],
  ["Replicas", (node) => count(node.replicas), "number"],
  ["Trash", (node) => (node.trash_bytes === null ? null : bytes(node.trash_bytes)), "number"],
  ["Sync p90", (node) => (node.sync_ms === null ? "idle" : latency(node.sync_ms)), "number"],
  ["Clock skew", (node) => `${node.skew_ms > 0 ? "+" : ""}${node.skew_ms} ms`, "number"],
  ["Disks", (node) => (node.disks.length ? node.disks.map(disk) : null)],
];

export const nodes = {
  title: "Nodes",
  everyMs: 1000,
  load: () => api.get("nodes"),
  render: ({ namenodes, datanodes }) => [
    card("Namenodes", table(NAMENODE_COLUMNS, byName(namenodes))),
    card("Datanodes", datanodes.length ? table(DATANODE_COLUMNS, byName(datanodes)) : empty("No datanode has registered yet.")),
  ],
};

const CLIENT_COLUMNS = [
  ["Client", (client) => [h("b", null, `Session ${client.session}`), client.description && detail(name(client.description))]],
  ["Address", (client) => client.addr],
  ["Certificate", (client) => client.certificate],
  ["Operations", (client) => `${count(client.ops_per_s)}/s`, "number"],
  ["Read", (client) => byteRate(client.read_bytes_per_s), "number"],
  ["Write", (client) => byteRate(client.write_bytes_per_s), "number"],
  ["Latency", (client) => (client.latency_ms === null ? null : latency(client.latency_ms)), "number"],
  ["Connected", (client) => [dateTime(client.opened_ms), client.silent && detail(badge("warn", `silent for ${duration(client.silent_ms)}`))]],
];

export const clients = {
  title: "Clients",
  everyMs: 2000,
  load: () => api.get("clients"),
  render: ({ clients, total }) => card(["Clients", clients && h("small", null, `${plural(total, "session")}, busiest first`)],
    !clients ? needsLeader("the clients") : clients.length ? table(CLIENT_COLUMNS, clients) : empty("No mount or command is connected."),
    clients?.length < total && detail(`The ${clients.length} busiest are shown.`),
    clients?.length > 0 && !api.loggedIn() && detail("Log in with ", h("code", null, "dfs console"), " to see host names and mount points.")),
};

function job({ title, unit, done, left, total, per_s: rate, eta_ms: eta, elapsed_ms: elapsed, note }) {
  const amount = unit === "bytes" ? bytes : (value) => plural(value, "chunk");
  return h("li", { class: "job" },
    h("div", { class: "line" }, h("b", null, name(title)), h("span", null, percent(done, total))),
    meter(done / total, title),
    h("div", { class: "line detail" },
      h("span", null, `${amount(done)} done, ${amount(left)} left`, rate > 0 && ` · ${amount(rate)}/s`, ` · running for ${duration(elapsed)}`),
      h("span", null, eta ? `Time left: ${duration(eta)}` : "No recent progress")),
    note && detail(badge("warn", note)));
}

function background({ balance, scrub, compaction }, now) {
  const rows = [
    ["Balance", balance.on ? `On: keeps disk use within ${plural(balance.threshold_points, "percentage point")}` : "Off",
      `${bytes(balance.moved_bytes)} moved`, "dfs balance"],
    ["Scrub", scrub.oldest_ms ? `Every replica was written or verified within ${duration(Math.max(1000, now - scrub.oldest_ms))}`
      : scrub.oldest_ms === 0 ? "The replicas of a volume that returned are not verified yet" : "No replicas to verify",
      `${plural(scrub.damaged_found, "damaged replica")} found`, "dfs scrub"],
    ["Compaction", `${bytes(compaction.dead_bytes)} of dead data in chunks`, `${bytes(compaction.freed_bytes)} freed`, "dfs status"],
  ];
  return table([["Task", (row) => h("b", null, row[0])], ["State", (row) => row[1]], ["Under this leader", (row) => row[2]],
    ["Command", (row) => command(row[3])]], rows);
}

export const jobs = {
  title: "Jobs",
  everyMs: 1000,
  load: () => api.get("jobs"),
  render: (data) => [
    card("Running", !data.jobs ? needsLeader("the jobs")
      : data.jobs.length ? h("ul", { class: "jobs" }, data.jobs.map(job))
      : empty("No repair, decommission, balance, scrub or compaction is running.")),
    data.background && card("Background work", background(data.background, data.now_ms)),
    totals(data.stripes),
    card("Finished", eventList(data.finished, dateTime)),
  ],
};

export function eventList(list, formatTime = time) {
  const item = ({ at_ms: at, level, text }) =>
    h("li", null, h("time", null, formatTime(at)), h("span", { class: `sign ${level}`, role: "img", "aria-label": level }, icon(level)), name(text));
  return list.length ? h("ol", { class: "events" }, list.map(item)) : empty("Nothing yet.");
}

const FILTERS = [["", "All"], ["namenode", "Namenodes"], ["datanode", "Datanodes"], ["replica", "Replicas"], ["job", "Jobs"]];
let filter = "";

export const events = {
  title: "Events",
  everyMs: 1000,
  load: () => api.get("events"),
  actions: { filter: (kind) => (filter = kind) },
  render: (data) => {
    const button = ([kind, label]) => h("button", { "data-action": "filter", "data-value": kind, "aria-pressed": String(kind === filter) }, label);
    return card(["Events", h("small", null, "newest first"), h("span", { class: "choice" }, FILTERS.map(button))],
      eventList(data.events.filter((event) => !filter || event.kind === filter), dateTime));
  },
};
