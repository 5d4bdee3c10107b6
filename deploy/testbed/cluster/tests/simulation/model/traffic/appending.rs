//! One client appends bursts of records to a log, and so gets the file's delegation and buffers them. The other clients
//! append and read now and then, which recalls it.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use dfs_client::{Caller, Dfs, Error, InodeId, MakeOptions, Name, NewNode, OpenMode};
use dfs_cluster::{Dice, Invariant, Verdict};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bed::Bed;

const ROOT: Caller = Caller::ROOT;

/// The records of one burst, and the pauses of the first client and of the others in milliseconds.
const BURST: (u64, u64) = (10, 24);
const WRITER_PAUSE_MS: (u64, u64) = (10, 8000);
const OTHER_PAUSE_MS: (u64, u64) = (2000, 25_000);

/// More than the log ever has.
const LOG_MAX: usize = 1 << 20;

#[derive(Default)]
struct Log {
    next_record: AtomicU64,
    /// Every client that opens the log from now on must find these records.
    promised: Mutex<Vec<u64>>,
    /// The faults have ended, so no call may fail, and even unsynced records must be visible after their file is
    /// closed.
    is_calm: AtomicBool,
    /// Appends that returned without a request.
    buffered: AtomicU64,
    checked: AtomicU64,
    broken: Mutex<Vec<String>>,
}

pub struct Appending {
    inode: InodeId,
    log: Arc<Log>,
    tasks: JoinSet<()>,
}

impl Appending {
    pub async fn start(bed: &Bed, seed: u64) -> Result<Appending> {
        let name = Name::new("log").expect("a valid name");
        let made = bed.observer.make(&ROOT, InodeId::ROOT, &name, NewNode::File, 0o644, MakeOptions::default()).await?;
        let (inode, log, mut tasks) = (made.attr.inode, Arc::new(Log::default()), JoinSet::new());
        for (index, client) in bed.clients.iter().enumerate() {
            let (log, dfs) = (log.clone(), client.dfs.clone());
            let mut dice = Dice::apart(seed, &format!("log {index}"));
            tasks.spawn(async move {
                loop {
                    let was_calm = log.is_calm.load(Ordering::Relaxed);
                    let (records, pause) = if index == 0 {
                        (dice.between(BURST.0, BURST.1), WRITER_PAUSE_MS)
                    } else {
                        (1, OTHER_PAUSE_MS)
                    };
                    let outcome = match index > 0 && dice.between(0, 100) < 50 {
                        true => log.read(&dfs, inode).await,
                        false => log.append(&dfs, inode, records, was_calm).await,
                    };
                    if let Some(error) = outcome.err().filter(|_| was_calm) {
                        log.broken.lock().push(format!("client {}: {error}", index + 1));
                    }
                    sleep(Duration::from_millis(dice.between(pause.0, pause.1))).await;
                }
            });
        }
        Ok(Appending { inode, log, tasks })
    }

    pub fn expect_no_error(&self) {
        self.log.is_calm.store(true, Ordering::Relaxed);
    }

    /// Returns the number of appends that were buffered.
    pub async fn finish(mut self, bed: &Bed, verdict: &mut Verdict) -> Result<u64> {
        self.tasks.shutdown().await;
        self.log.read(&bed.observer, self.inode).await.context("read the log")?;
        verdict.fine(Invariant::AcknowledgedSurvives, self.log.checked.load(Ordering::Relaxed));
        for evidence in self.log.broken.lock().drain(..) {
            verdict.broken(Invariant::AcknowledgedSurvives, format!("log: {evidence}"));
        }
        Ok(self.log.buffered.load(Ordering::Relaxed))
    }
}

impl Log {
    async fn append(&self, dfs: &Dfs, inode: InodeId, count: u64, is_calm: bool) -> Result<(), Error> {
        let (file, mut records) = (dfs.open(&ROOT, inode, OpenMode::APPEND).await?, Vec::new());
        for _ in 0..count {
            let record = self.next_record.fetch_add(1, Ordering::Relaxed);
            let append = file.append_buffered(Bytes::from(format!("<{record}>")));
            tokio::pin!(append);
            tokio::select! {
                biased;
                appended = &mut append => self.buffered.fetch_add(appended.map(|()| 1)?, Ordering::Relaxed),
                () = ready(()) => append.await.map(|()| 0)?,
            };
            records.push(record);
            sleep(Duration::from_millis(10)).await;
        }
        if is_calm {
            file.settle().await?;
        } else {
            file.sync().await?;
        }
        self.promised.lock().extend(records);
        Ok(())
    }

    /// A record that a dead holder has cut short lacks its `>`, and is ignored.
    async fn read(&self, dfs: &Dfs, inode: InodeId) -> Result<(), Error> {
        let promised = self.promised.lock().clone();
        let bytes = dfs.open(&ROOT, inode, OpenMode::READ).await?.read(0, LOG_MAX).await?;
        let (mut found, mut broken) = (BTreeSet::new(), self.broken.lock());
        for text in String::from_utf8_lossy(&bytes).split('<').filter(|text| text.contains(['>', '\0'])) {
            match text.strip_suffix('>').and_then(|number| number.parse::<u64>().ok()) {
                Some(record) if found.insert(record) => {}
                _ => broken.push(format!("the record {text:?} is damaged or appears twice")),
            }
        }
        let missing: Vec<_> = promised.iter().filter(|record| !found.contains(record)).collect();
        if !missing.is_empty() {
            broken.push(format!("the acknowledged records {missing:?} are missing"));
        }
        self.checked.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }
}
