//! Runs `fsck`.

use std::sync::Arc;
use std::time::Instant;

use dfs_meta::inspect::fsck::{self, STEPS, check_step, merge};
use dfs_meta::{Fault, View};
use dfs_proto::msg::admin::{FsckReport, Problem, ProblemKind};
use dfs_proto::msg::calls::ServiceReply;
use dfs_proto::{ErrorKind, InodeId, WireError};
use dfs_rpc::SendStream;
use tokio::sync::OwnedSemaphorePermit;

use super::admin::datanodes_are_known;
use super::scans;
use crate::namenode::Namenode;
use crate::store::state::recount_hash;

/// The state's own steps follow the comparison of the state hash.
const ALL_STEPS: u32 = STEPS as u32 + 1;

pub async fn run(namenode: &Arc<Namenode>, caller: &mut SendStream, root: InodeId) -> Result<FsckReport, WireError> {
    if root.snapshot().is_some() {
        let message = "a snapshot cannot be checked separately; `dfs fsck /` includes all snapshots";
        return Err(WireError::new(ErrorKind::InvalidArgument, message));
    }
    scans::run(namenode, caller, slot(namenode, root), move |namenode, view| {
        let mut report = if root == InodeId::ROOT { check_hash(view)? } else { FsckReport::default() };
        merge(&mut report, namenode.with_health(|known| fsck::check(view, root, known))?);
        Ok(report)
    })
    .await
}

/// The client keeps the findings, so any leader can run the next steps.
pub async fn run_steps(
    namenode: &Arc<Namenode>,
    caller: &mut SendStream,
    from: u32,
    budget_ms: u32,
) -> Result<ServiceReply, WireError> {
    scans::run(namenode, caller, slot(namenode, InodeId::ROOT), move |namenode, view| {
        let (mut report, mut next, begun) = (FsckReport::default(), from, Instant::now());
        while next < ALL_STEPS && (next == from || begun.elapsed().as_millis() < u128::from(budget_ms)) {
            let found = match next {
                0 => check_hash(view)?,
                _ => namenode.with_health(|known| check_step(view, next as usize - 1, known))?,
            };
            merge(&mut report, found);
            next += 1;
        }
        Ok(ServiceReply::Checked { report: Box::new(report), next, steps: ALL_STEPS })
    })
    .await
}

async fn slot(namenode: &Namenode, root: InodeId) -> Result<OwnedSemaphorePermit, WireError> {
    let slots = if root == InodeId::ROOT { &namenode.process.checking } else { &namenode.process.checking_trees };
    let slot = slots.clone().try_acquire_owned();
    let slot = slot.map_err(|_| WireError::new(ErrorKind::Unavailable, "another fsck is already running"))?;
    datanodes_are_known(namenode).await.map(|()| slot)
}

fn check_hash(view: &dyn View) -> Result<FsckReport, Fault> {
    let problem = |text| Problem { kind: ProblemKind::Inconsistent, text, inode: None, chunk: None, path: None };
    let problems = Vec::from_iter(recount_hash(view)?.map(problem));
    Ok(FsckReport { problems_total: problems.len() as u64, problems, ..FsckReport::default() })
}
