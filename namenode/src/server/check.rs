//! Runs `fsck`.

use std::sync::Arc;

use dfs_meta::repair::Known;
use dfs_meta::{Fault, View, fsck};
use dfs_proto::msg::admin::{FsckReport, Liveness, Problem, ProblemKind};
use dfs_proto::{ErrorKind, InodeId, WireError};
use dfs_rpc::SendStream;

use super::admin::datanodes_are_known;
use super::scans;
use crate::namenode::Namenode;
use crate::store::state::recount_hash;

/// As many as `FsckReport` promises at most.
const PROBLEMS_MAX: usize = 1000;

pub async fn run(namenode: &Arc<Namenode>, caller: &mut SendStream, root: InodeId) -> Result<FsckReport, WireError> {
    if root.snapshot().is_some() {
        let message = "a snapshot cannot be checked separately; `dfs fsck /` includes all snapshots";
        return Err(WireError::new(ErrorKind::InvalidArgument, message));
    }
    let slot = async {
        let slots = if root == InodeId::ROOT { &namenode.process.checking } else { &namenode.process.checking_trees };
        let slot = slots.clone().try_acquire_owned();
        let slot = slot.map_err(|_| WireError::new(ErrorKind::Unavailable, "another fsck is already running"))?;
        datanodes_are_known(namenode).await.map(|()| slot)
    };
    scans::run(namenode, caller, slot, move |namenode, view| check(namenode, view, root)).await
}

fn check(namenode: &Namenode, view: &dyn View, root: InodeId) -> Result<FsckReport, Fault> {
    let live = |node| namenode.liveness(node) == Liveness::Live;
    let known = Known { live: &live, bad: &|chunk, node| namenode.term.board.is_bad(chunk, node) };
    let mut report = fsck::check(view, root, known)?;
    if root == InodeId::ROOT
        && let Some(text) = recount_hash(view)?
    {
        report.problems_total += 1;
        let problem = Problem { kind: ProblemKind::Inconsistent, text, inode: None, chunk: None, path: None };
        report.problems.insert(0, problem);
        report.problems.truncate(PROBLEMS_MAX);
    }
    Ok(report)
}
