//! The warnings about broken network paths to datanodes.

use dfs_cli::cluster_status::DEADLINE;
use dfs_cli::node_names::NodeNames;
use dfs_client::Dfs;
use dfs_proto::msg::reachability::PathProblem;

use super::health::{Health, Reason, Word};
use crate::deadline::within;

/// Empty for a restricted key, and if the leader does not answer.
pub async fn ask(dfs: &Dfs) -> Vec<PathProblem> {
    within(DEADLINE, dfs.admin().network_problems()).await.unwrap_or_default()
}

/// Describes the broken paths between nodes, without those of clients.
pub fn between_nodes(problems: &[PathProblem], names: &NodeNames) -> Vec<String> {
    let of_nodes = problems.iter().map(|problem| PathProblem { from_clients: Vec::new(), ..problem.clone() });
    of_nodes.flat_map(|problem| problem.warnings(&|node| names.of(node))).collect()
}

impl Health {
    pub fn with_paths(mut self, problems: &[PathProblem], names: &NodeNames) -> Health {
        self.reasons.retain(|reason| !problems.iter().any(|it| it.replaces(&reason.text, &names.of(it.node))));
        let of_clients = problems.iter().filter_map(|it| it.of_clients(&it.from_clients, &names.of(it.node)));
        let of_clients = of_clients.map(|text| text + " in the last minute; run the check on their machines");
        let warnings = between_nodes(problems, names).into_iter().chain(of_clients);
        let reason = |text| Reason::new(Word::Warn, text, PathProblem::REMEDY);
        // They are the cause of the other warnings.
        let first = self.reasons.partition_point(|reason| reason.word == Word::Err);
        self.reasons.splice(first..first, warnings.map(reason));
        self
    }
}
