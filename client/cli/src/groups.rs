//! Runs a command for each metadata group, or says that it covers only one.

use std::time::Duration;

use dfs_client::internal::groups::{group_of, others};
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::internal::groups::GroupId;

use crate::context::{Context, load_config};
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
    /// It shows only group 0, and warns of that.
    First,
}

/// The start of a printed command that addresses one group.
pub fn program(context: &Context, group: GroupId) -> String {
    let file = context.global.cluster.with_file_name(format!("group{group}.toml"));
    if group.is_first() { "dfs".to_owned() } else { format!("dfs --cluster {}", text::quote_path(&file)) }
}

async fn list(config: &ClusterConfig, options: Options) -> Result<Vec<ClusterConfig>> {
    if !group_of(config).is_first() {
        return Ok(Vec::new());
    }
    Ok(others(&Dfs::connect(config, options).await?).await?)
}

/// `again` parses the command line once more.
pub async fn run(context: &Context, verb: Verb, again: &dyn Fn() -> Result<Verb>) -> Result {
    let (coverage, brief) = (verb.coverage(), || Options { op_deadline: LIST_DEADLINE, ..Options::default() });
    if coverage == Coverage::First
        && let Ok(config) = load_config(&context.global.cluster)
        && list(&config, brief()).await.is_ok_and(|groups| !groups.is_empty())
    {
        context.out.warning("this shows only metadata group 0; for group N, pass its groupN.toml with --cluster");
    }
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
