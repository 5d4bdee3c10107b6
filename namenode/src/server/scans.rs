//! Runs the requests that read many rows, for as long as they make progress and their caller waits.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dfs_meta::{Fault, Table, View};
use dfs_proto::{ErrorKind, WireError};
use dfs_rpc::SendStream;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tracing::info;

use crate::namenode::Namenode;
use crate::store::Visit;

/// A scan that reads no row for this long has failed. A working disk returns thousands in each second.
const STALL: Duration = Duration::from_secs(600);

/// Waits for `slot`, and then reads the leader's rows on a blocking thread. The reads stop when the caller abandons its
/// stream, and when this future is dropped.
pub async fn run<T: Send + 'static>(
    namenode: &Arc<Namenode>,
    caller: &mut SendStream,
    slot: impl Future<Output = Result<OwnedSemaphorePermit, WireError>>,
    read: impl FnOnce(&Namenode, &dyn View) -> Result<T, Fault> + Send + 'static,
) -> Result<T, WireError> {
    namenode.leading()?;
    let progress = Arc::new(Progress::default());
    #[cfg(test)]
    tests::register(&progress);
    let shared = progress.clone();
    let work = async {
        let slot = slot.await?;
        // Another namenode may have been elected meanwhile.
        namenode.confirm_leading().await?;
        let result = namenode.read_long_with(move |me, view| {
            // Held until the thread is done, even if the caller has gone.
            let _slot = slot;
            shared.track(view, |view| read(me, view))
        });
        result.await
    };
    tokio::select! {
        result = progress.supervise(work) => result,
        () = caller.abandoned() => {
            info!(rows = progress.reads.load(Ordering::Relaxed), "stopped a metadata scan because its client has gone");
            Err(WireError::new(ErrorKind::Unavailable, "the client has abandoned the request"))
        }
    }
}

/// Waits until one of `slots` is free.
pub async fn slot(slots: &Arc<Semaphore>) -> Result<OwnedSemaphorePermit, WireError> {
    slots.clone().acquire_owned().await.map_err(|error| WireError::new(ErrorKind::Internal, error.to_string()))
}

/// Shared by the thread that reads the rows and the task that waits for it.
#[derive(Default)]
struct Progress {
    reads: AtomicU64,
    is_stopped: AtomicBool,
    /// The read at which a test holds the scan, or 0.
    #[cfg(test)]
    held_at: AtomicU64,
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
        let stalled =
            || WireError::new(ErrorKind::Timeout, format!("the leader has read no metadata for {} s", STALL.as_secs()));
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
        #[cfg(test)]
        tests::hold(self);
        !self.is_stopped.load(Ordering::Relaxed)
    }

    fn advance_or_fail(&self) -> Result<(), Fault> {
        self.advance().then_some(()).ok_or_else(|| Fault("the scan was stopped".into()))
    }
}

struct Tracked<'a> {
    view: &'a dyn View,
    progress: &'a Progress,
}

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
mod tests;
