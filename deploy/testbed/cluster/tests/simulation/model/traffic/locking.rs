//! One client takes a lock many times in a row, so that it gets the delegation for it, and then another client does the
//! same.

use std::time::Duration;

use dfs_client::{Dfs, Error};
use dfs_cluster::history::Nanos;
use dfs_cluster::{Dice, Invariant, Verdict};
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::{ErrorKind, InodeId};
use tokio::time::sleep;

const OWNER: LockOwner = LockOwner { space: LockSpace::Range, number: 1 };
const CLAIM: LockClaim = LockClaim { owner: OWNER, range: LockRange::ALL, mode: LockMode::Exclusive, process: 0 };

/// An interval in which a client certainly held the lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Held {
    from: Nanos,
    to: Nanos,
    client: usize,
}

/// Takes and releases the lock of a file several times. It gives up if another client holds the lock.
pub async fn lock_often(
    dfs: &Dfs,
    client: usize,
    inode: InodeId,
    dice: &mut Dice,
    now: impl Fn() -> Nanos,
    mut note: impl FnMut(Held),
) -> Result<(), Error> {
    for _ in 0..dice.between(1, 24) {
        let session = dfs.lock_session().await?;
        match dfs.lock(session, inode, CLAIM).await {
            Err(error) if error.kind == ErrorKind::WouldBlock => return Ok(()),
            locked => drop(locked?),
        }
        let from = now();
        sleep(Duration::from_millis(dice.between(0, 40))).await;
        if dfs.holds_session(session).await? {
            note(Held { from, to: now(), client });
        }
        dfs.unlock(session, inode, OWNER, LockRange::ALL).await?;
    }
    Ok(())
}

pub fn check(mut held: Vec<Held>, verdict: &mut Verdict) {
    held.sort();
    verdict.fine(Invariant::NothingAllowedInError, held.len() as u64);
    let mut last: Option<Held> = None;
    for next in held {
        if let Some(last) = last.filter(|last| last.client != next.client && next.from < last.to) {
            verdict
                .broken(Invariant::NothingAllowedInError, format!("two clients had one lock: {last:?} and {next:?}"));
        }
        last = last.into_iter().chain([next]).max_by_key(|held| held.to);
    }
}
