//! Runs a command for each metadata group.

use std::time::Duration;

use dfs_client::internal::groups::{group_of, handles, others};
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::internal::groups::GroupId;

use crate::context::Context;
use crate::error::{Exit, Failure, Result, Tally};
use crate::verbs::Verb;
use crate::{args, cluster_status, text};

/// A command that also works without a leader waits this long for the list of groups.
const LIST_DEADLINE: Duration = Duration::from_secs(3);

/// What a command does when it is given the cluster file of group 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    /// It concerns one tree or one node, or handles the groups itself.
    Own,
    /// It runs once for each group.
    Each,
    /// As `Each`, for a command that reports a missing leader itself.
    EachWithoutLeader,
}

/// The start of a printed command that addresses one group.
pub fn program(context: &Context, group: GroupId) -> String {
    let file = context.global.cluster.with_file_name(format!("group{group}.toml"));
    if group.is_first() { "dfs".to_owned() } else { format!("dfs --cluster {}", text::quote_path(&file)) }
}

/// The other groups, if the configuration is that of group 0.
pub async fn list(config: &ClusterConfig, options: Options) -> Result<Vec<ClusterConfig>> {
    if !group_of(config).is_first() {
        return Ok(Vec::new());
    }
    Ok(others(&Dfs::connect(config, options).await?).await?)
}

/// Bounds a short request to one of several groups, and names the group if it is silent.
pub async fn promptly<T, E: Into<Failure>>(
    group: GroupId,
    request: impl Future<Output = std::result::Result<T, E>>,
) -> Result<T> {
    let silent = |_| {
        Failure::temporary(format!("metadata group {group} has no leader that responds"))
            .hint("check `dfs status`, and the UDP ports with `dfs doctor`")
    };
    tokio::time::timeout(cluster_status::DEADLINE, request).await.map_err(silent)?.map_err(Into::into)
}

/// The groups other than group 0 in which this client's key can reach anything.
pub async fn further(dfs: &Dfs) -> Result<Vec<(GroupId, Dfs)>> {
    Ok(handles(dfs).await?.into_iter().skip(1).collect())
}

/// A client of each group, for a command that keeps running. The group of the cluster file is first.
pub struct Clients {
    pub all: Vec<(ClusterConfig, Dfs)>,
}

impl Clients {
    pub async fn connect(config: &ClusterConfig) -> Result<Clients> {
        Ok(Clients { all: vec![(config.clone(), Dfs::connect(config, Options::default()).await?)] })
    }

    /// Appends the groups that have joined since the last call. It needs a leader in group 0.
    pub async fn refresh(&mut self) -> Result {
        let (config, first) = &self.all[0];
        if !group_of(config).is_first() {
            return Ok(());
        }
        let listed = tokio::time::timeout(LIST_DEADLINE, others(first)).await;
        for config in listed.map_err(|_| Failure::temporary("the leader did not list the metadata groups"))?? {
            if self.all.iter().all(|(known, _)| group_of(known) != group_of(&config)) {
                let dfs = Dfs::connect(&config, Options::default()).await?;
                self.all.push((config, dfs));
            }
        }
        Ok(())
    }
}

/// `again` parses the command line once more.
pub async fn run(context: &Context, verb: Verb, again: &dyn Fn() -> Result<Verb>) -> Result {
    let (coverage, brief) = (verb.coverage(), || Options { op_deadline: LIST_DEADLINE, ..Options::default() });
    let first = Box::pin(verb.run(context, args::command)).await;
    // A command that has printed a bad verdict continues with the other groups.
    let has_answered = first.is_ok() || first == Err(Failure::silent(Exit::Failed));
    let covers_all = matches!(coverage, Coverage::Each | Coverage::EachWithoutLeader) && !context.is_about_one_tree();
    let Some(config) = context.loaded_config().filter(|_| has_answered && covers_all) else { return first };
    let groups = match list(config, if first.is_ok() { Options::default() } else { brief() }).await {
        Ok(groups) => groups,
        Err(failure) => return first.and(Err(failure.at("cannot list the metadata groups"))),
    };
    let mut tally = Tally::default();
    context.out.keep_going(&mut tally, first)?;
    for config in groups {
        let group = group_of(&config);
        context.out.flush()?;
        context.out.note(format!("metadata group {group}:"));
        let own = context.for_group(config);
        let done = async {
            // Some requests would wait ten minutes for a leader.
            if coverage == Coverage::Each {
                let dfs = Dfs::connect(
                    &own.config()?,
                    Options { op_deadline: cluster_status::DEADLINE, ..Options::default() },
                )
                .await?;
                dfs.leader().await?;
            }
            Box::pin(again()?.run(&own, args::command)).await
        };
        let done = done.await.and(own.out.flush());
        own.out.keep_going(&mut tally, done.map_err(|failure| failure.at(format!("group {group}"))))?;
    }
    tally.end()
}
