//! Turns samples of the namenodes' counters into the lists of `dfs top`.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dfs_cli::{output, units, users};
use dfs_proto::NodeId;
use dfs_proto::msg::activity::{Activity, ClientActivity, DatanodeActivity, DirectoryActivity, Load};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::rates::{RECENT_S, UserActivity};
use serde_json::{Value, json};

/// A datanode reports its work after each heartbeat, by default this often.
const REPORT_MS: u64 = 1000;
/// Even an idle datanode reports more often than this by default.
const SILENT_MS: u64 = 15_000;
/// An idle client stays in the list of rates for this long.
const IDLE_MS: u64 = 60_000;

/// The counters of each namenode, or why there are none.
pub type Sample = BTreeMap<NodeId, Result<Activity, String>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
pub enum Sort {
    Ops,
    Read,
    Write,
    Latency,
}

pub struct Names<'a> {
    pub node: &'a dyn Fn(NodeId) -> String,
    /// The name of a certificate, where this machine knows it.
    pub keys: &'a BTreeMap<NodeId, String>,
}

pub struct Row {
    pub label: String,
    /// The JSON fields that identify the row.
    fields: Value,
    total: Load,
    /// The work within `span`; `None` while there is only one sample, or none.
    recent: Option<(Load, Duration)>,
    is_idle: bool,
}

#[derive(Default)]
pub struct Report {
    pub leader: Option<String>,
    pub total: Option<Row>,
    pub clients: Vec<Row>,
    pub nodes: Vec<Row>,
    pub directories: Vec<Row>,
    pub users: Vec<Row>,
    /// The groups without a leader that responds, if the cluster has several.
    pub silent: Vec<GroupId>,
    groups: usize,
}

/// The leader's counters; without a leader, any namenode's.
fn main_source(sample: &Sample) -> Option<&Activity> {
    sample.values().flatten().max_by_key(|activity| activity.leading)
}

/// The same namenode in an earlier sample, unless it has restarted since.
fn earlier<'a>(now: &Activity, before: Option<&'a Sample>) -> Option<(&'a Activity, u64)> {
    let before = before?.get(&now.from)?.as_ref().ok()?;
    Some((before, now.uptime_ms.checked_sub(before.uptime_ms).filter(|span| *span > 0)?))
}

impl Row {
    /// `earlier` is the counter's earlier value, and the milliseconds since.
    fn new(label: String, fields: Value, total: Load, earlier: Option<(Load, u64)>) -> Row {
        let recent = earlier.map(|(load, span_ms)| (total.since(load), Duration::from_millis(span_ms.max(1))));
        Row { label, fields, total, recent, is_idle: false }
    }

    /// Each leader measures its own span, so the other's work is scaled to this one.
    fn add(&mut self, other: &Row) {
        self.total += other.total;
        self.recent = self.recent.zip(other.recent).map(|((mut load, span), (more, other_span))| {
            let [operations, requests, latency_us, read_bytes, written_bytes] =
                [more.operations, more.requests, more.latency_us, more.read_bytes, more.written_bytes]
                    .map(|count| (count as f64 * span.div_duration_f64(other_span)).round() as u64);
            load += Load { operations, requests, latency_us, read_bytes, written_bytes };
            (load, span)
        });
    }

    fn load(&self, totals: bool) -> Option<Load> {
        if totals { Some(self.total) } else { self.recent.map(|(load, _)| load) }
    }

    fn rate(&self, counter: impl Fn(&Load) -> u64) -> Option<f64> {
        self.recent.map(|(load, span)| counter(&load) as f64 / span.as_secs_f64())
    }

    /// Operations, bytes read, bytes written and mean latency: per second, or the totals.
    pub fn cells(&self, totals: bool) -> [String; 4] {
        let cell = |counter: fn(&Load) -> u64, show: fn(u64) -> String| {
            let value =
                if totals { Some(counter(&self.total)) } else { self.rate(counter).map(|rate| rate.ceil() as u64) };
            value.map_or("-".into(), show)
        };
        [
            cell(|load| load.operations, units::count),
            cell(|load| load.read_bytes, units::human),
            cell(|load| load.written_bytes, units::human),
            self.load(totals).and_then(|load| load.mean_latency()).map_or("-".into(), latency),
        ]
    }

    pub fn object(&self) -> Value {
        let mut object = self.fields.clone();
        let rate = |counter: fn(&Load) -> u64| json!(self.rate(counter).map(|rate| (rate * 10.0).round() / 10.0));
        let mean = self.load(false).and_then(|load| load.mean_latency());
        object["operations_per_s"] = rate(|load| load.operations);
        object["read_bytes_per_s"] = rate(|load| load.read_bytes);
        object["written_bytes_per_s"] = rate(|load| load.written_bytes);
        object["mean_latency_us"] = json!(mean.map(|mean| mean.as_micros() as u64));
        object["totals"] = json!(self.total);
        object
    }
}

fn latency(time: Duration) -> String {
    match time.as_micros() {
        0..10_000 => format!("{:.2} ms", time.as_secs_f64() * 1000.0),
        10_000..1_000_000 => format!("{} ms", time.as_millis()),
        _ => format!("{:.1} s", time.as_secs_f64()),
    }
}

impl Report {
    pub fn new(before: Option<&Sample>, now: &Sample, names: &Names<'_>) -> Report {
        let mut report = Report { nodes: namenodes(before, now, names), ..Report::default() };
        let Some(main) = main_source(now) else { return report };
        let earlier = earlier(main, before);
        // A row that the earlier sample lacks has started from zero since.
        let then = |find: &dyn Fn(&Activity) -> Option<Load>| {
            earlier.map(|(activity, span_ms)| (find(activity).unwrap_or_default(), span_ms))
        };
        report.nodes.extend(main.datanodes.iter().map(|node| datanode(node, earlier, names)));
        if main.leading {
            report.leader = Some((names.node)(main.from));
            report.total = Some(Row::new(String::new(), json!({}), main.total, then(&|activity| Some(activity.total))));
            for now in &main.clients {
                let find =
                    |old: &Activity| old.clients.iter().find(|old| old.session == now.session).map(|old| old.load);
                report.clients.push(client(now, then(&find), names));
            }
            for now in &main.directories {
                let find =
                    |old: &Activity| old.directories.iter().find(|old| old.inode == now.inode).map(|old| old.load);
                report.directories.push(directory(now, then(&find)));
            }
        }
        report
    }

    /// Adds the report of one of several metadata groups.
    pub fn add(&mut self, group: GroupId, mut other: Report) {
        self.groups += 1;
        match (&mut self.total, other.total) {
            (_, None) => self.silent.push(group),
            (Some(total), Some(more)) => total.add(&more),
            (total, first) => *total = first,
        }
        if group.is_first() {
            self.leader = other.leader;
        } else {
            for row in other.clients.iter_mut().chain(&mut other.directories) {
                row.label.push_str(&format!(" (group {group})"));
                row.fields["metadata_group"] = group.index().into();
            }
        }
        // A datanode reports all of its work to every group.
        let known: BTreeSet<_> = self.nodes.iter().map(|row| row.fields["node"].as_u64()).collect();
        self.nodes.extend(other.nodes.into_iter().filter(|row| !known.contains(&row.fields["node"].as_u64())));
        self.clients.append(&mut other.clients);
        self.directories.append(&mut other.directories);
    }

    pub fn silence(&self) -> Option<String> {
        let groups: Vec<_> = self.silent.iter().map(|group| format!("group {group}")).collect();
        (!groups.is_empty())
            .then(|| format!("no leader responds in {}, so the report is incomplete", groups.join(", ")))
    }

    /// The lists with their titles, the busiest rows first. Rates leave out the clients that have long been idle.
    pub fn lists(&self, sort: Sort, totals: bool) -> [(&'static str, Vec<&Row>); 4] {
        let key = |row: &&Row| {
            let load = row.load(totals).unwrap_or_default();
            let first = match sort {
                Sort::Ops => load.operations,
                Sort::Read => load.read_bytes,
                Sort::Write => load.written_bytes,
                Sort::Latency => load.mean_latency().map_or(0, |mean| mean.as_micros() as u64),
            };
            Reverse((first, load.read_bytes.saturating_add(load.written_bytes), load.operations))
        };
        [("CLIENT", &self.clients), ("NODE", &self.nodes), ("DIRECTORY", &self.directories), ("USER", &self.users)].map(
            |(title, rows)| {
                let mut rows: Vec<&Row> = rows.iter().filter(|row| totals || !row.is_idle).collect();
                rows.sort_by_key(key);
                (title, rows)
            },
        )
    }

    pub fn headline(&self, totals: bool) -> String {
        if let Some(text) = self.silence() {
            return text;
        }
        let (Some(leader), Some(total)) = (&self.leader, &self.total) else {
            return "no leader responds; `dfs doctor` shows why".into();
        };
        let ([operations, read, written, latency], per) = (total.cells(totals), if totals { "" } else { "/s" });
        let source = if self.groups > 1 { format!("{} groups", self.groups) } else { format!("leader {leader}") };
        match total.load(totals) {
            Some(_) => {
                format!("{source}: {operations} ops{per}, read {read}{per}, write {written}{per}, latency {latency}")
            }
            None => format!("{source}: measuring"),
        }
    }
}

pub fn headers(totals: bool) -> [&'static str; 4] {
    if totals { ["OPS", "READ", "WRITTEN", "LATENCY"] } else { ["OPS/S", "READ/S", "WRITE/S", "LATENCY"] }
}

fn namenodes(before: Option<&Sample>, now: &Sample, names: &Names<'_>) -> Vec<Row> {
    // A namenode carries no file bytes.
    let served = |activity: &Activity| Load { read_bytes: 0, written_bytes: 0, ..activity.total };
    let row = |(node, answer): (&NodeId, &Result<Activity, String>)| {
        let name = (names.node)(*node);
        let version = answer.as_ref().ok().map(|activity| &activity.version);
        let fields =
            json!({"node": node, "name": name, "role": "namenode", "version": version, "error": answer.as_ref().err()});
        match answer {
            Ok(activity) => {
                let label = format!("{name} {}{}", activity.version, if activity.leading { " leader" } else { "" });
                let earlier = earlier(activity, before).map(|(old, span_ms)| (served(old), span_ms));
                Row::new(label, fields, served(activity), earlier)
            }
            Err(_) => Row::new(format!("{name} (no counters)"), fields, Load::default(), None),
        }
    };
    now.iter().map(row).collect()
}

fn datanode(now: &DatanodeActivity, earlier: Option<(&Activity, u64)>, names: &Names<'_>) -> Row {
    let (name, version) = (&now.report.name, &now.report.version);
    let name = if name.is_empty() { (names.node)(now.node) } else { name.clone() };
    let fields = json!({
        "node": now.node, "name": name, "role": "datanode", "version": version, "report_age_ms": now.age_ms,
        "trash_bytes": now.report.trash_bytes,
    });
    if now.age_ms > SILENT_MS {
        let label = format!("{name} (silent for {})", units::duration(Duration::from_millis(now.age_ms)));
        return Row::new(label, fields, now.load(), None);
    }
    let earlier = earlier.and_then(|(activity, span_ms)| {
        let old = activity.datanodes.iter().find(|old| old.node == now.node)?;
        // The counters are as old as their reports, which do not arrive in step with the samples.
        let between = (span_ms + old.age_ms.min(REPORT_MS)).saturating_sub(now.age_ms.min(REPORT_MS));
        Some((old.load(), between.max(span_ms / 2)))
    });
    Row::new(format!("{name} {version}"), fields, now.load(), earlier)
}

fn client(now: &ClientActivity, earlier: Option<(Load, u64)>, names: &Names<'_>) -> Row {
    let key = names.keys.get(&now.certificate);
    let fields = json!({
        "session": now.session, "client": now.certificate, "key": key, "role": now.role.as_str(), "addr": now.addr,
        "description": now.description, "idle_ms": now.idle_ms,
    });
    let key = key.cloned().unwrap_or_else(|| now.certificate.to_string());
    let row = Row::new(format!("{key} {} {}", now.addr, now.description), fields, now.load, earlier);
    Row { is_idle: now.idle_ms > IDLE_MS && row.load(false).is_none_or(|load| load == Load::default()), ..row }
}

pub fn user(now: &UserActivity, keys: &BTreeMap<NodeId, String>) -> Row {
    let (name, key) = (users::user_name(now.uid), keys.get(&now.key));
    let fields = json!({"uid": now.uid, "user": name, "client": now.key, "key": key, "limited": now.is_limited});
    let key = key.cloned().unwrap_or_else(|| now.key.to_string());
    let label = format!("{name}, key {key}{}", if now.is_limited { " (limited)" } else { "" });
    let recent = Some((now.recent, Duration::from_secs(RECENT_S)));
    Row { label, fields, total: now.total, recent, is_idle: now.idle_ms > IDLE_MS }
}

fn directory(now: &DirectoryActivity, earlier: Option<(Load, u64)>) -> Row {
    let mut fields = json!({"path": null});
    if now.path.is_empty() {
        return Row::new("(unknown)".into(), fields, now.load, earlier);
    }
    output::put_bytes(&mut fields, "path", &now.path);
    Row::new(String::from_utf8_lossy(&now.path).into_owned(), fields, now.load, earlier)
}

#[cfg(test)]
pub mod tests {
    use dfs_proto::{InodeId, Role, SessionId};

    use super::*;

    /// A leader whose client number `n` has done `operations[n]`, each in a directory of its own.
    pub fn sample(uptime_ms: u64, operations: &[u64]) -> Sample {
        let load =
            |n: u64| Load { operations: n, requests: n, latency_us: 1500 * n, read_bytes: n << 20, written_bytes: 0 };
        let client = |(id, n): (u64, &u64)| ClientActivity {
            session: SessionId(id),
            role: Role::Client,
            certificate: NodeId(7),
            addr: [10, 0, 0, 1].into(),
            description: format!("job {id} \x1b[2J{}", "x".repeat(100)),
            idle_ms: 0,
            load: load(*n),
        };
        let directory = |(id, n): (u64, &u64)| DirectoryActivity {
            inode: InodeId(id),
            path: format!("/d{id}").into(),
            load: load(*n),
        };
        let activity = Activity {
            from: NodeId(1),
            version: "1.2.3".into(),
            leading: true,
            uptime_ms,
            total: load(operations.iter().sum()),
            clients: (0..).zip(operations).map(client).collect(),
            directories: (0..).zip(operations).map(directory).collect(),
            datanodes: Vec::new(),
        };
        [(NodeId(1), Ok(activity)), (NodeId(2), Err("timed out".into()))].into()
    }

    pub fn report(before: &Sample, now: &Sample) -> Report {
        let keys = [(NodeId(7), "laptop".to_owned())].into();
        Report::new(Some(before), now, &Names { node: &|node| format!("nn{node}"), keys: &keys })
    }

    #[test]
    fn rates_come_from_the_difference_and_a_new_row_starts_at_zero() {
        let report = report(&sample(1000, &[1000]), &sample(3000, &[1010, 60]));
        let [(_, clients), (_, nodes), (_, directories), _] = report.lists(Sort::Ops, false);
        assert!(clients[0].label.starts_with("laptop 10.0.0.1 job 1"));
        assert_eq!(clients[0].cells(false), ["30", "30.0 MiB", "0 B", "1.50 ms"]);
        assert_eq!((directories[1].label.as_str(), &directories[1].cells(false)[0][..]), ("/d0", "5"));
        assert_eq!(
            nodes.iter().map(|row| &row.label[..]).collect::<Vec<_>>(),
            ["nn1 1.2.3 leader", "nn2 (no counters)"]
        );
        assert_eq!(report.lists(Sort::Ops, true)[2].1[0].label, "/d0");
    }

    #[test]
    fn the_rates_of_groups_add_up_unless_one_is_silent() {
        let (mut joined, groups) = (Report::default(), Vec::from_iter(GroupId::all()));
        joined.add(groups[0], report(&sample(1000, &[0]), &sample(3000, &[20])));
        joined.add(groups[1], report(&sample(1000, &[0]), &sample(5000, &[20])));
        assert!(joined.headline(false).starts_with("2 groups: 15 ops/s"), "{}", joined.headline(false));
        joined.add(groups[2], Report::default());
        assert!(joined.headline(false).starts_with("no leader responds in group 2"));
    }

    #[test]
    fn a_restarted_namenode_has_no_rates_until_its_second_sample() {
        let report = report(&sample(9000, &[5]), &sample(500, &[100]));
        assert_eq!(report.clients[0].cells(false), ["-"; 4]);
        assert_eq!(report.headline(false), "leader nn1: measuring");
    }
}
