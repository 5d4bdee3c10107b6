// The pages of certificates, quotas, snapshots and backups.

import * as api from "./api.js";
import { badge, card, command, detail, empty, h, meter, name, stat, table } from "./dom.js";
import { bytes, count, dateTime, duration, percent, plural } from "./format.js";

const loginHint = (what) => !api.loggedIn() && detail("Log in with ", h("code", null, "dfs console"), ` to see ${what}.`);

const CERTIFICATE_LEVELS = { valid: "ok", temporary: "idle", expiring: "warn", expired: "error" };

const certificateColumns = (now) => [
  ["Holder", (one) => [h("b", null, name(one.name ?? `Key ${one.id}`)), one.name && detail(`ID ${one.id}`)]],
  ["Role", (one) => one.role],
  ["State", (one) => [badge(CERTIFICATE_LEVELS[one.state], one.state), one.outdated && detail("renewed, but not installed yet")]],
  ["Time left", (one) => (one.expires_ms > now ? duration(one.expires_ms - now) : null), "number"],
  ["Expires", (one) => dateTime(one.expires_ms)],
];

export const certificates = {
  title: "Certificates",
  everyMs: 2000,
  load: () => api.get("certificates"),
  render: ({ certificates, total, due, now_ms: now, warning_ms: warning }, cluster) => [
    due > 0 && card(badge("warn", `${plural(due, "certificate")} expired or expiring within ${duration(warning)}`),
      command("dfs cluster renew"), detail("Revoke the keys that are no longer in use.")),
    card(["Certificates", h("small", null, "by expiry, temporary keys last")],
      total ? table(certificateColumns(now), certificates) : empty("No known certificate expires."),
      certificates.length < total && detail(`The first ${certificates.length} of ${count(total)} are shown.`),
      detail(cluster.from_leader ? "Nodes that are down are not listed. " : "Only the leader knows the datanodes' certificates. ",
        h("code", null, "dfs cluster keys --all"), " lists every certificate."),
      total > 0 && loginHint("the names of keys")),
  ],
};

/** The share at which the alert DfsQuotaNearlyFull fires. */
const NEARLY_FULL = 0.9;

const share = ({ used, limit }) => (limit === null ? 0 : used >= limit ? 1 : used / limit);
const quotaState = (part) => (part >= 1 ? ["error", "full"] : part >= NEARLY_FULL ? ["warn", "nearly full"] : ["ok", "below limit"]);

function use(amount, format, label) {
  if (amount.limit === null) return [format(amount.used), detail("no limit")];
  return h("div", { class: "disk" }, meter(share(amount), label, quotaState(share(amount))[0]),
    `${format(amount.used)} of ${format(amount.limit)}`, amount.limit > 0 && detail(percent(amount.used, amount.limit)));
}

const DIRECTORY_COLUMN = ["Directory", (one) => [h("b", null, name(one.path ?? `Inode ${one.inode}`)), one.path && detail(`inode ${one.inode}`)]];

const QUOTA_COLUMNS = [
  DIRECTORY_COLUMN,
  ["State", (one) => (one.counting ? badge("busy", "counting") : badge(...quotaState(Math.max(share(one.bytes), share(one.files)))))],
  ["Data", (one) => use(one.bytes, bytes, "Data")],
  ["Files", (one) => use(one.files, count, "Files")],
];

export const quotas = {
  title: "Quotas",
  everyMs: 2000,
  load: () => api.get("quotas"),
  render: ({ quotas, total }) => card(["Quotas", h("small", null, `${plural(total, "directory", "directories")}, fullest first`)],
    total ? table(QUOTA_COLUMNS, quotas) : empty("No directory has a quota."),
    quotas.length < total && detail(`The ${quotas.length} fullest are shown. `, h("code", null, "dfs quota list"), " lists all."),
    total > 0 && loginHint("paths")),
};

const scheduleColumns = (now) => [
  DIRECTORY_COLUMN,
  ["Keeps", (one) => ["hourly", "daily", "weekly"].filter((period) => one.keeps[period]).map((period) => `${one.keeps[period]} ${period}`).join(", ")],
  ["Last snapshot", (one) => (one.last_ms === null ? "None yet" : `${duration(Math.max(0, now - one.last_ms))} ago`)],
];

const SNAPSHOT_COLUMNS = [
  DIRECTORY_COLUMN,
  ["Name", (one) => one.name && name(one.name)],
  ["Taken", (one) => [dateTime(one.taken_ms), detail(one.scheduled ? "by its schedule" : "on request")]],
  ["State", (one) => (one.late ? badge("warn", "a client did not flush") : badge("ok", one.directory_removed ? "complete; directory removed" : "complete"))],
];

export const snapshots = {
  title: "Snapshots",
  everyMs: 5000,
  load: () => api.get("snapshots"),
  render: ({ snapshots, schedules, total, kept_bytes: kept, now_ms: now }) => [
    card("Schedules", schedules.length ? table(scheduleColumns(now), schedules) : empty("No directory has a schedule.")),
    card(["Snapshots", h("small", null, `${count(total)}, holding up to ${bytes(kept)} of deleted data`)],
      total ? table(SNAPSHOT_COLUMNS, snapshots) : empty("There are no snapshots."),
      snapshots.length < total && detail(`The newest ${snapshots.length} are shown. `, h("code", null, "dfs snapshot list"), " lists all."),
      total > 0 && loginHint("names and paths")),
  ],
};

/** The age at which the alert DfsBackupOverdue fires. */
const OVERDUE_MS = 2 * 86400e3;

const backupColumns = (now) => [
  ["Taken", (one) => [h("b", null, dateTime(one.taken_ms)), detail(`${duration(now - one.taken_ms)} ago`)]],
  ["State", (one) => (one.complete ? badge("ok", "complete") : badge("busy", "being written"))],
  ["Name", (one) => one.name && name(one.name)],
  ["Location", (one) => one.location && name(one.location)],
];

export const backups = {
  title: "Backups",
  everyMs: 2000,
  load: () => api.get("backups"),
  render({ backups, limit, now_ms: now }) {
    const complete = backups.filter((one) => one.complete);
    if (!backups.length) return card("Metadata backups", empty(badge("warn", "The cluster has no backup")), command("dfs backup create DIR"));
    const age = (one) => (one ? `${duration(now - one.taken_ms)} ago` : "None");
    const overdue = !complete.length || now - complete[0].taken_ms > OVERDUE_MS;
    return [
      card("Metadata backups", h("dl", { class: "stats wide" },
        stat("Newest", age(complete[0]), overdue && badge("warn", "none in the last two days")),
        stat("Oldest", age(complete.at(-1)), "data deleted since then still takes space"),
        stat("Backups", count(backups.length), `of at most ${limit}`))),
      card(["All backups", h("small", null, "newest first")], table(backupColumns(now), backups), loginHint("names and locations")),
    ];
  },
};
