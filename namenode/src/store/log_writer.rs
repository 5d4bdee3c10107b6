//! The single thread that writes the Raft log.
//!
//! It writes appends and votes in the order in which they were sent. Jobs that arrive during a sync wait, and then
//! share the next sync.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use dfs_rpc::OtherThread;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use super::StoreError;
use super::log::{LogChange, LogDb};
use crate::fail_stop::FailStop;
use crate::monitoring::events::RAFT;

/// The capacity of the job queue. Raft waits for its own appends, so only a few jobs are ever queued.
const QUEUE: usize = 64;
/// The most bytes of entries that one sync covers.
const MERGE_BYTES_MAX: usize = 8 << 20;

/// Called when the changes are synced, or when the write has failed.
pub type Done = Box<dyn FnOnce(Result<(), String>) + Send>;

struct Job {
    changes: Vec<LogChange>,
    /// `None`: no caller waits for these changes.
    done: Option<(Done, OtherThread)>,
}

/// How long the current write has taken so far. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Busy(Arc<Mutex<Option<Instant>>>);

impl Busy {
    pub fn lasts(&self) -> Duration {
        self.0.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }

    fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        *self.0.lock() = Some(Instant::now());
        let done = work();
        *self.0.lock() = None;
        done
    }
}

/// Sends work to the thread. Dropping the last handle waits until all queued changes are written and the thread has
/// closed the database. The process must not exit during that close, because RocksDB destroys its globals at exit.
#[derive(Clone)]
pub struct LogWriter {
    jobs: mpsc::Sender<Job>,
    fail: FailStop,
    busy: Busy,
    /// Dropped after `jobs`, whose last copy tells the thread to end.
    _thread: Arc<Thread>,
}

struct Thread(Option<thread::JoinHandle<()>>);

impl Drop for Thread {
    fn drop(&mut self) {
        // The thread itself drops a handle if a callback held the last one; it cannot wait for itself.
        if let Some(handle) = self.0.take().filter(|handle| handle.thread().id() != thread::current().id())
            && handle.join().is_err()
        {
            tracing::error!("the Raft log writer thread panicked");
        }
    }
}

impl LogWriter {
    pub fn start(log: Arc<LogDb>, fail: FailStop) -> Result<LogWriter, StoreError> {
        let (jobs, queue) = mpsc::channel(QUEUE);
        let (latch, busy) = (fail.clone(), Busy::default());
        let at_work = busy.clone();
        let handle = thread::Builder::new()
            .name("log-writer".into())
            .spawn(move || write_all(&log, queue, &latch, &at_work))
            .map_err(|source| StoreError::Io { path: "log-writer thread".into(), source })?;
        Ok(LogWriter { jobs, fail, busy, _thread: Arc::new(Thread(Some(handle))) })
    }

    /// Queues changes and calls `done` when they are synced.
    pub async fn send(&self, changes: Vec<LogChange>, done: Done) {
        let done = Some((done, OtherThread::begins()));
        if let Err(mpsc::error::SendError(job)) = self.jobs.send(Job { changes, done }).await
            && let Some((done, _)) = job.done
        {
            done(Err(self.reason()));
        }
    }

    /// Queues changes and waits until they are synced.
    pub async fn write(&self, changes: Vec<LogChange>) -> Result<(), String> {
        let (sender, receiver) = oneshot::channel();
        self.send(
            changes,
            Box::new(move |result| {
                // The send fails if the caller was cancelled.
                let _ = sender.send(result);
            }),
        )
        .await;
        receiver.await.unwrap_or_else(|_| Err(self.reason()))
    }

    /// Queues changes that may be lost in a crash, unless the queue is full, and does not wait.
    pub fn try_write_lazily(&self, changes: Vec<LogChange>) {
        // If the queue is full or closed, the next change writes the dropped value again.
        let _ = self.jobs.try_send(Job { changes, done: None });
    }

    pub fn busy(&self) -> Busy {
        self.busy.clone()
    }

    /// The reason why the writer has stopped.
    pub fn failure(&self) -> Option<String> {
        self.fail.reason()
    }

    fn reason(&self) -> String {
        self.failure().unwrap_or_else(|| "the Raft log writer has stopped".into())
    }
}

fn write_all(log: &LogDb, mut queue: mpsc::Receiver<Job>, fail: &FailStop, busy: &Busy) {
    while let Some(first) = queue.blocking_recv() {
        let (mut changes, mut waiting) = (Vec::new(), Vec::new());
        let mut bytes = 0;
        let mut next = Some(first);
        while let Some(job) = next.take() {
            bytes += job.changes.iter().map(size).sum::<usize>();
            changes.extend(job.changes);
            waiting.extend(job.done);
            if bytes < MERGE_BYTES_MAX {
                next = queue.try_recv().ok();
            }
        }
        let began = Instant::now();
        let written = busy.during(|| log.write(&changes));
        RAFT.log_sync.record(began.elapsed());
        let result = written.map_err(|error| error.to_string());
        for (done, _thread) in waiting {
            done(result.clone());
        }
        if let Err(reason) = result {
            // Set the latch and end the thread, so that nothing is acknowledged after a failed sync.
            fail.fail(format!("failed to write the Raft log: {reason}"));
            queue.close();
            while let Some(job) = queue.blocking_recv() {
                if let Some((done, _)) = job.done {
                    done(Err(reason.clone()));
                }
            }
            return;
        }
    }
}

fn size(change: &LogChange) -> usize {
    match change {
        LogChange::Append { entry, .. } => entry.len(),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn acknowledged_entries_survive_reopening_and_keep_their_order() {
        let dir = tempfile::tempdir().unwrap();
        {
            let log = Arc::new(LogDb::open(dir.path()).unwrap());
            let writer = LogWriter::start(log, FailStop::default()).unwrap();
            for index in 1..=100 {
                let entry = vec![index as u8; 100];
                writer.write(vec![LogChange::Append { index, entry }]).await.unwrap();
            }
            writer.write(vec![LogChange::Truncate { from: 51 }]).await.unwrap();
        }
        // Dropping the last handle has closed the database.
        let log = LogDb::open(dir.path()).unwrap();
        assert_eq!(log.last().unwrap().unwrap(), (50, vec![50; 100]));
    }
}
