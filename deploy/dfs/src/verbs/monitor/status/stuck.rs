//! Health warnings for repairs and other background jobs that need an operator.

use dfs_proto::msg::admin::{DatanodeStatus, Liveness, Status};
use dfs_proto::stuck::{JOB_IS_STUCK, NO_NODE_WITHOUT_REPLICA, Stuck};

/// The text and the suggested command for each such cause among the leader's wait reasons. There is no count, because
/// the leader judges only a page of the waiting chunks in each pass.
pub fn warnings(waits: &[(String, u64)]) -> impl Iterator<Item = (String, &'static str)> {
    let found = Stuck::ALL.into_iter().filter(move |stuck| waits.iter().any(|(reason, _)| reason == stuck.text()));
    let jobs = waits.iter().filter(|(reason, _)| reason.starts_with(JOB_IS_STUCK));
    let repairs = found.map(|stuck| (format!("repair is stuck: {}", stuck.text()), command(stuck)));
    repairs.chain(jobs.map(|(reason, _)| (reason.clone(), "dfs datanode list")))
}

/// The warning for chunks that wait for a live datanode whose volumes have all failed. Datanodes that are down or out of
/// service have warnings of their own.
pub fn lack_of_disks(status: &Status) -> Option<&'static str> {
    let has_no_disk = |node: &DatanodeStatus| {
        node.liveness == Liveness::Live
            && !node.volumes.is_empty()
            && node.volumes.iter().all(|volume| volume.failed.is_some())
    };
    let lacks_node = status.repair.waits.iter().any(|(reason, _)| reason == NO_NODE_WITHOUT_REPLICA);
    (lacks_node && status.datanodes.iter().any(has_no_disk)).then_some(
        "repair is stuck: every available datanode with a working volume already has a replica; replace the failed \
         disk or add a datanode",
    )
}

fn command(stuck: Stuck) -> &'static str {
    match stuck {
        Stuck::NoMachineOutsideStripe => "dfs datanode list",
        Stuck::NoSpace | Stuck::NoSpaceOutsideStripe => "dfs volume list",
        Stuck::TooFewMembers => "dfs fsck",
        Stuck::RebuildFailed => "dfs scrub --now",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_waits_that_need_an_operator_become_warnings() {
        let waits = ["a copy is in progress", Stuck::RebuildFailed.text(), Stuck::TooFewMembers.text()];
        let waits = waits.map(|text| (text.to_owned(), 3));
        let found: Vec<_> = warnings(&waits).collect();
        assert_eq!(found.iter().map(|(_, command)| *command).collect::<Vec<_>>(), ["dfs fsck", "dfs scrub --now"]);
        assert!(found[0].0.starts_with("repair is stuck: too few chunks of the stripe are readable"));
    }
}
