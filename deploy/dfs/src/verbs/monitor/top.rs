mod report;
mod screen;

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IsTerminal};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::groups::{Clients, promptly};
use dfs_cli::node_names::NodeNames;
use dfs_cli::table::Table;
use dfs_cli::{text, units};
use dfs_client::api::groups::group_of;
use dfs_client::api::junctions::Paths;
use dfs_client::{ClusterConfig, Dfs};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{Caller, NodeId, Role};
use dfs_rpc::{Tls, TlsFiles};
use futures::future::join_all;
use serde_json::json;
use tokio::time::Instant;

use self::report::{Names, Report, Sample, Sort, headers};
use self::screen::{Screen, View};
use crate::deadline::within;

/// Show operations, bytes and latency by client, user, node and directory
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs top                   live view; q quits
  dfs top --once            measure for 3 seconds and print the rates
  dfs top --once --totals   print the totals since the leader started
  dfs top --json            one JSON object per interval")]
pub struct Args {
    /// Print one report and exit
    #[arg(long)]
    once: bool,
    /// Time between reports, such as 500ms or 10s; default 1s, or 3s with --once
    #[arg(long, value_name = "TIME", value_parser = parse_interval)]
    interval: Option<Duration>,
    /// Column to sort by
    #[arg(long, value_name = "COLUMN", default_value = "ops", ignore_case = true)]
    sort: Sort,
    /// Show totals since each node started instead of rates
    #[arg(long)]
    totals: bool,
}

/// Rates are averages over at least this long, because clients commit and report in bursts.
const WINDOW: Duration = Duration::from_secs(3);
const USERS_DEADLINE: Duration = Duration::from_secs(1);
/// Directories beside the cluster file that are searched for certificates.
const KEYS_MAX: usize = 1024;

fn parse_interval(text: &str) -> std::result::Result<Duration, String> {
    let seconds = text.parse().ok().and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    let interval = seconds.or_else(|| units::parse_duration(text).ok());
    let allowed = Duration::from_millis(100)..=Duration::from_secs(3600);
    interval.filter(|interval| allowed.contains(interval)).ok_or_else(|| "expected a time from 100ms to 1h".into())
}

struct Sampler {
    clients: Clients,
    /// In the order of `clients`.
    groups: Vec<GroupSampler>,
    paths: Option<Paths>,
    keys: BTreeMap<NodeId, String>,
}

impl Sampler {
    /// Takes a sample `interval` after the last one. Fails if no namenode reports its counters.
    async fn next(&mut self, interval: Duration) -> Result<Report> {
        if let Some((last, _)) = self.groups[0].samples.back() {
            tokio::time::sleep_until(*last + interval).await;
        }
        // The list is missing without a leader.
        let users = within(USERS_DEADLINE, self.groups[0].dfs.admin().user_activity()).await.unwrap_or_default();
        self.keys.extend(users.iter().filter_map(|user| Some((user.key, user.key_name.clone()?))));
        let users = users.iter().map(|user| report::user(user, &self.keys)).collect();
        let mut report = self.sample_groups().await?;
        report.users = users;
        Ok(report)
    }

    async fn sample_groups(&mut self) -> Result<Report> {
        let first = self.groups[0].next(&self.keys, None).await;
        if first.as_ref().is_ok_and(|report| report.leader.is_some()) {
            self.clients.refresh().await?;
            self.groups.extend(self.clients.all[self.groups.len()..].iter().map(GroupSampler::new));
            if self.groups.len() > 1 {
                self.paths = Some(promptly(GroupId::FIRST, Paths::load(&self.groups[0].dfs, &Caller::ROOT)).await?);
            }
        }
        if self.groups.len() == 1 {
            return first;
        }
        let others =
            join_all(self.groups[1..].iter_mut().map(|group| group.next(&self.keys, self.paths.as_ref()))).await;
        let mut joined = Report::default();
        for ((config, _), report) in self.clients.all.iter().zip([first].into_iter().chain(others)) {
            match report {
                Err(failure) if failure.exit != Exit::Temporary => return Err(failure),
                report => joined.add(group_of(config), report.unwrap_or_default()),
            }
        }
        Ok(joined)
    }
}

struct GroupSampler {
    dfs: Dfs,
    names: NodeNames,
    /// The samples within the window, oldest first.
    samples: VecDeque<(Instant, Sample)>,
}

impl GroupSampler {
    fn new((config, dfs): &(ClusterConfig, Dfs)) -> GroupSampler {
        GroupSampler { dfs: dfs.clone(), names: NodeNames::new(config), samples: VecDeque::new() }
    }

    async fn next(&mut self, keys: &BTreeMap<NodeId, String>, paths: Option<&Paths>) -> Result<Report> {
        let now = Instant::now();
        let mut answers = self.dfs.admin().activity().await;
        let responding = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        if responding().next().is_some() && !responding().any(|activity| activity.leading) {
            // The leader may be missing from the cluster file.
            let group = self.dfs.admin().group_members().await.ok();
            self.names = self.names.clone().with_members(group.as_ref());
            answers = self.dfs.admin().activity().await;
        }
        for activity in answers.iter_mut().flat_map(|(_, answer)| answer) {
            for directory in &mut activity.directories {
                if let Some(path) =
                    paths.and_then(|paths| paths.translate(GroupId::of_namenode(activity.from), &directory.path))
                {
                    directory.path = path;
                }
            }
        }
        let failure = answers.iter().all(|(_, answer)| answer.is_err()).then(|| {
            let failures = answers.iter().filter_map(|(_, answer)| answer.clone().err()).map(Failure::from);
            match failures.min_by_key(|failure| failure.exit == Exit::Temporary) {
                Some(refusal) if refusal.exit != Exit::Temporary => refusal,
                other => {
                    let silence = Failure::temporary("no namenode responds").hint("run `dfs doctor`");
                    other.iter().fold(silence, |silence, failure| silence.cause(failure.message()))
                }
            }
        });
        let sample = answers.into_iter().map(|(node, answer)| (node, answer.map_err(|error| error.to_string())));
        while self.samples.get(1).is_some_and(|(at, _)| now - *at >= WINDOW) {
            self.samples.pop_front();
        }
        let (sample, before) = (sample.collect(), self.samples.front().map(|(_, sample)| sample));
        let report = Report::new(before, &sample, &Names { node: &|node| self.names.of(node), keys });
        self.samples.push_back((now, sample));
        failure.map_or(Ok(report), Err)
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let config = context.config()?;
    if Tls::load(&config.tls).is_ok_and(|tls| tls.identity().role != Role::Admin) {
        context.out.note("note: directories are shown only with an administrator's certificate");
    }
    let (clients, keys) = (Clients::connect(&config).await?, key_names(&config, &context.global.cluster));
    let mut sampler = Sampler { groups: vec![GroupSampler::new(&clients.all[0])], paths: None, clients, keys };
    let interval = args.interval.unwrap_or(if args.once { WINDOW } else { Duration::from_secs(1) });
    let view = View { sort: args.sort, totals: args.totals, only: None };
    let first = sampler.next(interval).await?;
    if args.once {
        let report = if args.totals { first } else { sampler.next(interval).await? };
        print(context, &report, &view)?;
        return report.silence().map_or(Ok(()), |text| Err(Failure::temporary(text).hint("dfs status")));
    }
    let can_draw = std::env::var_os("TERM").is_some_and(|term| term != "dumb");
    if context.out.stdout_is_terminal && io::stdin().is_terminal() && can_draw && !context.out.json {
        return show(sampler, interval, first, view).await;
    }
    loop {
        match sampler.next(interval).await {
            Ok(report) => print(context, &report, &view)?,
            Err(failure) if failure.exit == Exit::Temporary => context.out.failure(&failure),
            Err(failure) => return Err(failure),
        }
        if !context.out.json {
            context.out.line("")?;
        }
        context.out.flush()?;
    }
}

async fn show(mut sampler: Sampler, interval: Duration, mut report: Report, mut view: View) -> Result {
    let mut screen = Screen::open()?;
    loop {
        let mut next = pin!(sampler.next(interval));
        report = loop {
            screen.draw(&report, &view)?;
            tokio::select! {
                next = &mut next => match next {
                    Err(failure) if failure.exit == Exit::Temporary => break Report::default(),
                    next => break next?,
                },
                goes_on = screen.input(&mut view) => if !goes_on? { return Ok(()) },
            }
        };
    }
}

fn print(context: &Context, report: &Report, view: &View) -> Result {
    let (out, lists) = (&context.out, report.lists(view.sort, view.totals));
    if out.json {
        let [clients, nodes, directories, users] =
            lists.map(|(_, rows)| rows.iter().map(|row| row.object()).collect::<Vec<_>>());
        return out.object(json!({
            "time": jiff::Timestamp::now().to_string(), "leader": report.leader,
            "total": report.total.as_ref().filter(|_| report.silent.is_empty()).map(|total| total.object()),
            "silent_groups": report.silent.iter().map(|group| group.index()).collect::<Vec<_>>(),
            "clients": clients, "nodes": nodes, "directories": directories, "users": users,
        }));
    }
    out.line(text::wrap("", &text::escape(&report.headline(view.totals)), out.columns()))?;
    for (title, rows) in lists {
        // The label is last, so that it may contain spaces and be wrapped.
        let mut table = Table::new(headers(view.totals).into_iter().chain([title])).right(0..4);
        rows.iter().for_each(|row| table.row(row.cells(view.totals).iter().chain([&row.label])));
        out.line("")?;
        out.table(&table)?;
    }
    Ok(())
}

/// A certificate holds a number. Its name is that of the directory beside the cluster file in which it was created.
fn key_names(config: &ClusterConfig, cluster_file: &Path) -> BTreeMap<NodeId, String> {
    let identity =
        |tls: &TlsFiles| Tls::load(tls).ok().map(|tls| tls.identity()).filter(|id| id.cluster == config.cluster);
    let beside = cluster_file.with_file_name(".").read_dir().into_iter().flatten().flatten().take(KEYS_MAX);
    let others = beside.filter_map(|entry| {
        let key = ClusterConfig::load(&entry.path().join("cluster.toml")).ok()?;
        Some((identity(&key.tls)?.id, entry.file_name().to_string_lossy().into_owned()))
    });
    let own = identity(&config.tls).filter(|own| own.role == Role::Admin).map(|own| (own.id, "admin".to_owned()));
    others.chain(own).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interval_has_a_unit_or_is_in_seconds() {
        assert_eq!(["2", "2s", "2000ms"].map(parse_interval), [(); 3].map(|()| Ok(Duration::from_secs(2))));
        assert!(["0", "-1", "nan", "1e99", "2h", "soon"].map(parse_interval).iter().all(|parsed| parsed.is_err()));
    }
}
