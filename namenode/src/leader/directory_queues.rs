//! The order in which sessions get a directory that several of them keep asking for. It affects only fairness.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// A session that does not ask again loses its place. It asks once in each turn of another session.
const PLACE_KEPT: Duration = Duration::from_secs(1);
/// The first session also loses it when another has asked this often meanwhile, which shows that the directory is free.
const REFUSALS_MAX: u32 = 8;
const DIRECTORIES_MAX: usize = 4096;

/// The sessions in the order of their first requests.
#[derive(Default)]
pub struct DirectoryQueues(Mutex<HashMap<InodeId, Vec<Place>>>);

struct Place {
    session: SessionId,
    asked: Instant,
    /// Since the last request of the first session.
    refusals: u32,
}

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
        match queue.iter_mut().find(|place| place.session == session) {
            Some(place) => (place.asked, place.refusals) = (now, place.refusals + 1),
            None => queue.push(Place { session, asked: now, refusals: 0 }),
        }
        queue.retain(|place| now < place.asked + PLACE_KEPT);
        if queue.iter().skip(1).any(|place| place.session == session && place.refusals >= REFUSALS_MAX) {
            queue.remove(0);
        }
        let is_first = queue[0].session == session;
        if is_first {
            queue.iter_mut().for_each(|place| place.refusals = 0);
        }
        is_first
    }

    /// The session has got the directory.
    pub fn leave(&self, directory: InodeId, session: SessionId) {
        if let Some(queue) = self.0.lock().get_mut(&directory) {
            queue.retain(|place| place.session != session);
        }
    }
}
