//! The order in which sessions get a directory that several of them keep asking for. It affects only fairness.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A session that does not ask again loses its place. It asks once in each turn of another session.
const PLACE_KEPT: Duration = Duration::from_millis(500);
const DIRECTORIES_MAX: usize = 4096;

/// The sessions in the order of their first requests, each with the time of its last one.
#[derive(Default)]
pub struct DirectoryQueues(Mutex<HashMap<InodeId, Vec<(SessionId, Instant)>>>);

impl DirectoryQueues {
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// Gives the session a place if it has none, and returns whether that is the first.
    pub fn join(&self, directory: InodeId, session: SessionId, now: Instant) -> bool {
        let mut queues = self.0.lock();
        if queues.len() >= DIRECTORIES_MAX {
            queues.clear();
        }
        let queue = queues.entry(directory).or_default();
        match queue.iter_mut().find(|(waiting, _)| *waiting == session) {
            Some((_, asked)) => *asked = now,
            None => queue.push((session, now)),
        }
        queue.retain(|(_, asked)| now < *asked + PLACE_KEPT);
        queue[0].0 == session
    }

    /// The session has got the directory.
    pub fn leave(&self, directory: InodeId, session: SessionId) {
        if let Some(queue) = self.0.lock().get_mut(&directory) {
            queue.retain(|(waiting, _)| *waiting != session);
        }
    }
}
