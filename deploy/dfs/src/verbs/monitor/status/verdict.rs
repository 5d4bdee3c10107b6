//! The one judgement of a cluster's health, which `status`, `wait-healthy` and `watch` share.

use dfs_cli::context::Context;
use dfs_cli::error::Result;
use dfs_cli::node_names::NodeNames;
use dfs_client::api::groups::group_of;
use dfs_client::{ClusterConfig, Dfs};
use dfs_proto::msg::admin::Status;

use super::health::{Health, Word};
use super::{Details, groups, has_leader, rejected};

pub struct Verdict {
    /// With the cluster file of group 0, it covers all metadata groups.
    pub(super) health: Health,
    pub(super) names: NodeNames,
    pub(super) details: Details,
    pub(super) others: Result<Vec<groups::Report>>,
}

impl Verdict {
    /// Asks for everything that `status` lacks, and judges the whole.
    pub async fn ask(context: &Context, config: &ClusterConfig, dfs: &Dfs, status: &Status) -> Verdict {
        let others = async {
            match has_leader(status) && group_of(config).is_first() {
                true => groups::Report::of_others(context, dfs).await,
                false => Ok(Vec::new()),
            }
        };
        let rejected = Box::pin(rejected::ask(dfs, status, &context.global.cluster));
        let (details, others, rejected) = tokio::join!(Box::pin(Details::ask(dfs, status)), Box::pin(others), rejected);
        // The group names the members that the cluster file does not have yet.
        let names = NodeNames::new(config).with_starts(&context.global.cluster);
        let names = names.with_members(details.group.as_ref()).with_rejected(rejected);
        let mut health = details.health(status, &names);
        health.reasons.extend(details.certificates.unsaved_warning());
        if !others.as_ref().is_ok_and(Vec::is_empty) {
            groups::add_problems(&mut health, status, &others);
        }
        Verdict { health, names, details, others }
    }

    /// The errors, worded like the items of `left_to_do`. A wait ends only when both lists are empty.
    pub fn errors(&self) -> Vec<String> {
        let errors = self.health.reasons.iter().filter(|reason| reason.word == Word::Err);
        errors.map(|reason| format!("the end of {} ({})", Word::Err.text(), reason.text)).collect()
    }
}
