//! Runs `fsck` for as long as it makes progress and its caller waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dfs_meta::repair::Known;
use dfs_meta::{Fault, Table, View, fsck};
use dfs_proto::msg::admin::{FsckReport, Liveness, Problem, ProblemKind};
use dfs_proto::{ErrorKind, InodeId, WireError};

use super::admin::datanodes_are_known;
use crate::namenode::Namenode;
use crate::store::state::recount_hash;

/// A check that reads no row for this long has failed. A working disk returns thousands in each second.
const STALL: Duration = Duration::from_secs(600);

/// As many as `FsckReport` promises at most.
const PROBLEMS_MAX: usize = 1000;

/// Dropping the future stops the check.
pub async fn run(namenode: &Arc<Namenode>, root: InodeId) -> Result<FsckReport, WireError> {
    if root.snapshot().is_some() {
        let message = "a snapshot cannot be checked separately; `dfs fsck /` includes all snapshots";
        return Err(WireError::new(ErrorKind::InvalidArgument, message));
    }
    namenode.leading()?;
    let slots = if root == InodeId::ROOT { &namenode.checking } else { &namenode.checking_trees };
    let slot = slots.clone().try_acquire_owned();
    let slot = slot.map_err(|_| WireError::new(ErrorKind::Unavailable, "another fsck is already running"))?;
    let progress = Arc::new(Progress::default());
    let (me, shared) = (namenode.clone(), progress.clone());
    let work = async {
        datanodes_are_known(namenode).await?;
        // Another namenode may have been elected meanwhile.
        namenode.leading()?;
        namenode.read_barrier().await?;
        let report = namenode.read_long(move |view| {
            let _slot = slot;
            shared.track(view, |view| check(&me, view, root))
        });
        report.await
    };
    progress.supervise(work).await
}

fn check(namenode: &Namenode, view: &dyn View, root: InodeId) -> Result<FsckReport, Fault> {
    let live = |node| namenode.liveness(node) == Liveness::Live;
    let known = Known { live: &live, bad: &|chunk, node| namenode.board.is_bad(chunk, node) };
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

/// Shared by the thread that reads the rows and the task that waits for it.
#[derive(Default)]
struct Progress {
    reads: AtomicU64,
    is_stopped: AtomicBool,
}

impl Progress {
    /// Waits for `work` as long as it reads rows. When the wait ends for any reason, the reads are stopped.
    async fn supervise<T>(&self, work: impl Future<Output = Result<Option<T>, WireError>>) -> Result<T, WireError> {
        struct Stop<'a>(&'a AtomicBool);
        impl Drop for Stop<'_> {
            fn drop(&mut self) {
                self.0.store(true, Ordering::Relaxed);
            }
        }
        let (_stop, mut work) = (Stop(&self.is_stopped), std::pin::pin!(work));
        let stalled = || WireError::new(ErrorKind::Timeout, format!("fsck has read nothing for {} s", STALL.as_secs()));
        loop {
            let before = self.reads.load(Ordering::Relaxed);
            match tokio::time::timeout(STALL, &mut work).await {
                Ok(done) => return done?.ok_or_else(stalled),
                Err(_) if self.reads.load(Ordering::Relaxed) == before => return Err(stalled()),
                Err(_) => {}
            }
        }
    }

    /// Runs `read` and counts its reads. Returns `None` if it was stopped, because a fault would end the namenode.
    fn track<T>(&self, view: &dyn View, read: impl FnOnce(&dyn View) -> Result<T, Fault>) -> Result<Option<T>, Fault> {
        let result = read(&Tracked { view, progress: self });
        if self.is_stopped.load(Ordering::Relaxed) { Ok(None) } else { result.map(Some) }
    }

    /// Counts one read, and returns whether the reader may go on.
    fn advance(&self) -> bool {
        self.reads.fetch_add(1, Ordering::Relaxed);
        !self.is_stopped.load(Ordering::Relaxed)
    }

    fn advance_or_fail(&self) -> Result<(), Fault> {
        self.advance().then_some(()).ok_or_else(|| Fault("the check was stopped".into()))
    }
}

struct Tracked<'a> {
    view: &'a dyn View,
    progress: &'a Progress,
}

type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> bool;

impl View for Tracked<'_> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, Fault> {
        self.progress.advance_or_fail()?;
        self.view.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        self.view.scan(table, start, end, &mut |key, value| self.progress.advance() && visit(key, value))?;
        self.progress.advance_or_fail()
    }

    fn scan_back(&self, table: Table, start: &[u8], end: &[u8], visit: Visit<'_>) -> Result<(), Fault> {
        self.view.scan_back(table, start, end, &mut |key, value| self.progress.advance() && visit(key, value))?;
        self.progress.advance_or_fail()
    }
}

#[cfg(test)]
mod tests {
    use dfs_meta::{Change, MemoryView};

    use super::*;

    /// Reads one row after each pause.
    async fn read_slowly(progress: &Progress, pauses: &[Duration]) -> Result<Option<()>, WireError> {
        for pause in pauses {
            tokio::time::sleep(*pause).await;
            progress.advance();
        }
        Ok(Some(()))
    }

    #[tokio::test(start_paused = true)]
    async fn a_check_goes_on_while_it_reads_and_fails_when_it_stalls() {
        let progress = Progress::default();
        assert!(progress.supervise(read_slowly(&progress, &[STALL / 2; 100])).await.is_ok());
        let progress = Progress::default();
        let stalled = progress.supervise(read_slowly(&progress, &[STALL / 2, STALL * 3])).await;
        assert_eq!(stalled.unwrap_err().kind, ErrorKind::Timeout);
        assert!(!progress.advance());
    }

    #[test]
    fn a_stopped_check_reads_no_further_row_and_is_no_fault() {
        let (progress, mut state, mut visited) = (Progress::default(), MemoryView::new(), 0);
        state.write((0..100).map(|key| Change { table: Table::Inodes, key: vec![key], value: Some(vec![]) }).collect());
        let result = progress.track(&state, |view| {
            view.scan(Table::Inodes, &[], &[u8::MAX], &mut |_, _| {
                visited += 1;
                progress.is_stopped.store(visited == 3, Ordering::Relaxed);
                true
            })
        });
        assert_eq!((result.unwrap(), visited), (None, 3));
    }
}
