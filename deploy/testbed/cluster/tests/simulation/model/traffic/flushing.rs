//! An HDFS gateway appends records to a leased log with `hflush`, which gives it a journal. Another client reads the log
//! now and then, which recalls or revokes that journal.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use dfs_client::{Caller, Dfs, Error, InodeId, OpenMode};
use dfs_cluster::{Dice, Invariant, Verdict};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;

/// Each record holds its own offset.
const RECORD_BYTES: u64 = 8;

struct Log {
    inode: InodeId,
    acknowledged_bytes: AtomicU64,
    broken: Mutex<Vec<String>>,
}

pub struct Flushing {
    log: Arc<Log>,
    tasks: JoinSet<()>,
}

impl Flushing {
    pub async fn start(bed: &Bed, seed: u64) -> Result<Flushing> {
        let inode = bed.observer.create_file(&ROOT, "/leased").await?.inode();
        let log = Arc::new(Log { inode, acknowledged_bytes: AtomicU64::new(0), broken: Mutex::default() });
        let mut tasks = JoinSet::new();
        for (dfs, is_writer) in [(bed.clients[1].dfs.clone(), true), (bed.observer.clone(), false)] {
            let (log, mut dice) = (log.clone(), Dice::apart(seed, &format!("leased log {is_writer}")));
            tasks.spawn(async move {
                loop {
                    // Any call may fail during an outage.
                    let _ = if is_writer { log.append(&dfs).await } else { log.read(&dfs).await };
                    sleep(Duration::from_millis(dice.between(1000, if is_writer { 3000 } else { 15_000 }))).await;
                }
            });
        }
        Ok(Flushing { log, tasks })
    }

    pub async fn finish(mut self, bed: &Bed, verdict: &mut Verdict) -> Result<()> {
        self.tasks.shutdown().await;
        self.log.read(&bed.observer).await.context("read the leased log")?;
        for evidence in self.log.broken.lock().drain(..) {
            verdict.broken(Invariant::AcknowledgedSurvives, format!("leased log: {evidence}"));
        }
        Ok(())
    }
}

impl Log {
    async fn append(&self, dfs: &Dfs) -> Result<(), Error> {
        let start = dfs.recover_lease(&ROOT, self.inode).await?.size_bytes;
        let acknowledged = self.acknowledged_bytes.load(Ordering::Relaxed);
        if start < acknowledged {
            self.broken.lock().push(format!("the recovery found {start} of {acknowledged} bytes"));
        }
        let epoch = dfs.acquire_lease(&ROOT, self.inode, "writer").await?.epoch;
        let file = dfs.open_leased(&ROOT, self.inode, epoch).await?;
        for number in 0..30 {
            let offset = start + number * RECORD_BYTES;
            file.write(offset, offset.to_le_bytes().to_vec().into()).await?;
            file.sync().await?;
            self.acknowledged_bytes.store(offset + RECORD_BYTES, Ordering::Relaxed);
            // The first records earn a journal, and the others keep it open.
            sleep(Duration::from_millis(if number < 20 { 10 } else { 1000 })).await;
        }
        Ok(())
    }

    async fn read(&self, dfs: &Dfs) -> Result<(), Error> {
        let acknowledged = self.acknowledged_bytes.load(Ordering::Relaxed);
        let found = dfs.open(&ROOT, self.inode, OpenMode::READ).await?.read(0, acknowledged as usize).await?;
        if found != (0..acknowledged).step_by(RECORD_BYTES as usize).flat_map(u64::to_le_bytes).collect::<Vec<_>>() {
            self.broken
                .lock()
                .push(format!("the {} bytes read differ from the {acknowledged} acknowledged", found.len()));
        }
        Ok(())
    }
}
