//! Counts a directory before a rename takes it into a quota. See CONSISTENCY.md, section 14.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dfs_meta::inspect::moves::MoveCount;
use dfs_meta::state::rows;
use dfs_meta::{Command, StampedCommand, View};
use dfs_proto::msg::meta::Op;
use dfs_proto::{Caller, ErrorKind, RequestId, WireError};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tokio::time::Instant;

use crate::namenode::Namenode;

/// The time for all attempts of one request. It is well within a client's deadline.
const COUNT_MAX: Duration = Duration::from_secs(20);

/// How long the reply waits for the walk of the moved tree. It is less than one attempt of a client.
const WALK_WAIT_MAX: Duration = Duration::from_secs(2);

const POLL: Duration = Duration::from_millis(20);

/// Large moves that are being counted at a time.
const COUNTS_MAX: usize = 256;

/// The counts of large trees. A client repeats its request every few seconds, and each attempt continues the count.
#[derive(Default)]
pub struct Moves {
    counts: Mutex<HashMap<RequestId, Counting>>,
    /// Large moves are checked one at a time, because the usage lacks each until its walk has ended.
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Clone)]
struct Counting {
    count: Arc<Mutex<MoveCount>>,
    deadline: Instant,
}

impl Moves {
    pub fn clear(&self) {
        self.counts.lock().clear();
    }

    fn remember(&self, id: RequestId, counting: &Counting) -> Result<(), WireError> {
        let mut counts = self.counts.lock();
        counts.retain(|_, other| Instant::now() < other.deadline + COUNT_MAX);
        if counts.len() >= COUNTS_MAX && !counts.contains_key(&id) {
            return Err(too_slow());
        }
        counts.insert(id, counting.clone());
        Ok(())
    }
}

/// A large move that fits. No other is checked until the caller has proposed it.
pub struct Admitted {
    count: Arc<Mutex<MoveCount>>,
    turn: OwnedMutexGuard<()>,
}

/// Refuses a rename that would take a directory into a quota that is too small for it.
pub async fn admit(
    namenode: &Arc<Namenode>,
    id: RequestId,
    caller: &Caller,
    op: &Op,
) -> Result<Option<Admitted>, WireError> {
    let Some(count) = namenode.read(|view| MoveCount::begin(view, op))? else { return Ok(None) };
    if namenode.read(|view| rows::has_reply(view, id))? {
        return Ok(None);
    }
    let moves = &namenode.term.moves;
    let earlier = moves.counts.lock().get(&id).cloned();
    let counting = earlier
        .unwrap_or_else(|| Counting { count: Arc::new(Mutex::new(count)), deadline: Instant::now() + COUNT_MAX });
    let is_small_and_fits = |count: &mut MoveCount, view: &dyn View| {
        Ok(count.step(view)? && !count.is_large() && count.check(view)?.is_ok())
    };
    if counting.read(namenode, is_small_and_fits).await? {
        return Ok(None);
    }
    require_permitted(namenode, id, caller, op).await?;
    moves.remember(id, &counting)?;
    let admitted = counting.finish(namenode).await;
    moves.counts.lock().remove(&id);
    admitted.map(Some)
}

/// Returns any other refusal first, so that a caller without permission neither starts a long count nor learns a size.
async fn require_permitted(namenode: &Arc<Namenode>, id: RequestId, caller: &Caller, op: &Op) -> Result<(), WireError> {
    namenode.read_barrier().await?;
    let command = Command::Client { id, acked_below: 0, caller: caller.clone(), op: op.clone(), placement: Vec::new() };
    let stamped = StampedCommand { now: namenode.consensus.now(), command };
    let applied = namenode.read_long(move |view| dfs_meta::apply(view, &[stamped])).await?;
    applied.outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

impl Counting {
    async fn read<T: Send + 'static>(
        &self,
        namenode: &Arc<Namenode>,
        read: impl FnOnce(&mut MoveCount, &dyn View) -> Result<T, dfs_meta::Fault> + Send + 'static,
    ) -> Result<T, WireError> {
        let count = self.count.clone();
        namenode.read_long(move |view| read(&mut count.lock(), view)).await
    }

    async fn finish(&self, namenode: &Arc<Namenode>) -> Result<Admitted, WireError> {
        while !self.read(namenode, |count, view| count.step(view)).await? {
            self.require_time()?;
        }
        loop {
            let turn = namenode.term.moves.turn.clone().lock_owned().await;
            let verdict = self.read(namenode, |count, view| Ok((count.check(view)?, count.are_quotas_counted(view)?)));
            let (fits, is_final) = verdict.await?;
            fits?;
            if is_final {
                return Ok(Admitted { count: self.count.clone(), turn });
            }
            drop(turn);
            self.require_time()?;
            tokio::time::sleep(POLL).await;
        }
    }

    fn require_time(&self) -> Result<(), WireError> {
        if Instant::now() < self.deadline { Ok(()) } else { Err(too_slow()) }
    }
}

impl Admitted {
    /// Waits a moment for the moved tree to count, so that the client's next change sees the new usage.
    pub async fn await_walk(self, namenode: &Arc<Namenode>) {
        drop(self.turn);
        let counting = Counting { count: self.count, deadline: Instant::now() + WALK_WAIT_MAX };
        while counting.require_time().is_ok()
            && counting.read(namenode, |count, view| count.are_quotas_counted(view)).await.is_ok_and(|done| !done)
        {
            tokio::time::sleep(POLL).await;
        }
    }
}

/// `mv` copies the tree after this error.
fn too_slow() -> WireError {
    let text = "the leader cannot count the directory and its new quota in time; set a quota on the directory first, and \
                wait until `dfs quota list` shows both as counted";
    WireError::new(ErrorKind::CrossQuota, text)
}
