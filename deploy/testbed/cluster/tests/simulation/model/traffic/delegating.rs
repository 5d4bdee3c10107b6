//! One client counts by renaming a file in a directory that another client has made, and so gets the directory delegated.
//! The other clients list it now and then, which recalls it.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use dfs_client::{Caller, Dfs, Error, ErrorKind, InodeId, MakeOptions, Name, NewNode, RenameMode};
use dfs_cluster::{Dice, Invariant, Verdict};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;

/// Renames between two syncs, and the pauses of the writer and of a reader in milliseconds.
const BURST: (u64, u64) = (10, 24);
const WRITER_PAUSE_MS: (u64, u64) = (10, 8000);
const READER_PAUSE_MS: (u64, u64) = (2000, 25_000);

struct Counter {
    directory: InodeId,
    /// No client may see a lower count from now on.
    floor: AtomicU64,
    /// The faults have ended, so the writer loses nothing, and even unsynced renames must be visible.
    is_calm: AtomicBool,
    /// Renames that the writer decided without the leader.
    local: AtomicU64,
    checked: AtomicU64,
    broken: Mutex<Vec<String>>,
}

pub struct Counting {
    counter: Arc<Counter>,
    tasks: JoinSet<()>,
}

impl Counting {
    /// The first client writes behind, and the second does not.
    pub async fn start(bed: &Bed, seed: u64) -> Result<Counting> {
        let (maker, options) = (&bed.clients[1].dfs, MakeOptions::default());
        let made = maker.make(&ROOT, InodeId::ROOT, &name("counter"), NewNode::Directory, 0o755, options).await?;
        maker.make(&ROOT, made.attr.inode, &name(0), NewNode::File, 0o644, options).await?;
        let counter = Arc::new(Counter {
            directory: made.attr.inode,
            floor: AtomicU64::new(0),
            is_calm: AtomicBool::new(false),
            local: AtomicU64::new(0),
            checked: AtomicU64::new(0),
            broken: Mutex::default(),
        });
        let mut tasks = JoinSet::new();
        for (index, client) in bed.clients.iter().enumerate() {
            let (counter, dfs) = (counter.clone(), client.dfs.clone());
            let mut dice = Dice::apart(seed, &format!("counter {index}"));
            tasks.spawn(async move {
                loop {
                    let was_calm = counter.is_calm.load(Ordering::Relaxed);
                    let (outcome, pause) = match index {
                        0 => (counter.count(&dfs, dice.between(BURST.0, BURST.1), was_calm).await, WRITER_PAUSE_MS),
                        _ => (counter.read(&dfs).await.map(drop), READER_PAUSE_MS),
                    };
                    // The leader refuses a batch with `Forbidden` if the client does not have the delegation.
                    if let Some(error) = outcome.err().filter(|error| was_calm || error.kind == ErrorKind::Forbidden) {
                        counter.broken.lock().push(format!("client {}: {error}", index + 1));
                    }
                    sleep(Duration::from_millis(dice.between(pause.0, pause.1))).await;
                }
            });
        }
        Ok(Counting { counter, tasks })
    }

    pub fn expect_no_error(&self) {
        self.counter.is_calm.store(true, Ordering::Relaxed);
    }

    /// Returns the number of renames that needed no commit of their own.
    pub async fn finish(mut self, bed: &Bed, verdict: &mut Verdict) -> Result<u64> {
        self.tasks.shutdown().await;
        self.counter.read(&bed.observer).await.context("read the counter")?;
        verdict.fine(Invariant::AcknowledgedSurvives, self.counter.checked.load(Ordering::Relaxed));
        for evidence in self.counter.broken.lock().drain(..) {
            verdict.broken(Invariant::AcknowledgedSurvives, format!("counter: {evidence}"));
        }
        Ok(self.counter.local.load(Ordering::Relaxed))
    }
}

impl Counter {
    async fn read(&self, dfs: &Dfs) -> Result<u64, Error> {
        let floor = self.floor.load(Ordering::Relaxed);
        let page = dfs.read_dir(&ROOT, self.directory, 0, 8, true).await?;
        let number = |name: &Name| name.to_string().parse::<u64>().ok();
        let counts: Vec<_> = page.entries.iter().filter_map(|entry| number(&entry.name)).collect();
        self.checked.fetch_add(1, Ordering::Relaxed);
        if !matches!(counts[..], [count] if count >= floor) {
            self.broken.lock().push(format!("a listing shows {counts:?} after {floor} was acknowledged"));
        }
        Ok(counts.first().copied().unwrap_or(floor))
    }

    async fn count(&self, dfs: &Dfs, renames: u64, is_calm: bool) -> Result<(), Error> {
        let first = self.read(dfs).await?;
        for count in first..first + renames {
            let (caller, from, to) = (ROOT, name(count), name(count + 1));
            let rename = dfs.rename(&caller, self.directory, &from, self.directory, &to, RenameMode::NoReplace);
            tokio::pin!(rename);
            tokio::select! {
                biased;
                renamed = &mut rename => self.local.fetch_add(renamed.map(|_| 1)?, Ordering::Relaxed),
                () = ready(()) => rename.await.map(|_| 0)?,
            };
            if is_calm {
                self.floor.fetch_max(count + 1, Ordering::Relaxed);
            }
        }
        sleep(Duration::from_millis(300)).await;
        dfs.sync_names().await?;
        // Another task of this client may have received the error for the lost renames.
        let synced = self.read(dfs).await?;
        self.floor.fetch_max(synced, Ordering::Relaxed);
        Ok(())
    }
}

fn name(text: impl ToString) -> Name {
    Name::new(text.to_string()).expect("a valid name")
}
