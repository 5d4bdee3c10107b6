//! The directories that several sessions use while they change. Caching their contents would cost more than it saves, and so
//! would a delegation. Nothing here affects correctness. Does no I/O and reads no clock.

use std::collections::HashMap;
use std::time::Duration;

use dfs_proto::{InodeId, SessionId};
use dfs_rpc::Moment;

/// Two sessions do better with leases and turns.
const CROWD: usize = 3;
/// Sessions and changes count for this long.
const RECENT: Duration = Duration::from_secs(1);
/// A session gets a lease with this query since another session's last change. One system call makes fewer.
const QUERIES_FOR_LEASE: u8 = 6;
const DIRECTORIES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(super) struct Crowds {
    directories: HashMap<InodeId, Directory>,
    swept: Option<Moment>,
}

struct Directory {
    changed: Moment,
    /// The latest different sessions, oldest first.
    users: Vec<(SessionId, Moment)>,
    queries: HashMap<SessionId, u8>,
}

impl Directory {
    fn used(&mut self, session: SessionId, now: Moment) {
        self.users.retain(|(user, _)| *user != session);
        self.users.drain(..self.users.len().saturating_sub(CROWD - 1));
        self.users.push((session, now));
    }

    fn is_crowded(&self, now: Moment) -> bool {
        self.users.len() == CROWD && now.since(self.users[0].1) < RECENT && now.since(self.changed) < RECENT
    }
}

impl Crowds {
    /// `author` has changed an entry. A directory is tracked from the first change that `invalidates` another session's cache.
    pub fn changed(&mut self, directory: InodeId, author: SessionId, invalidates: bool, now: Moment) {
        if (invalidates || self.recent(directory, now).is_some())
            && let Some(directory) = self.track(directory, author, now)
        {
            directory.queries = directory.queries.remove_entry(&author).into_iter().collect();
        }
    }

    /// Counts a request for the directory's delegation, and returns whether to grant it.
    pub fn allows_delegation(&mut self, directory: InodeId, session: SessionId, now: Moment) -> bool {
        self.track(directory, session, now).is_none_or(|directory| !directory.is_crowded(now))
    }

    /// Counts a query, and returns whether the session may cache the directory's contents.
    pub fn allows_lease(&mut self, directory: InodeId, session: SessionId, now: Moment) -> bool {
        let Some(directory) = self.recent(directory, now) else { return true };
        directory.used(session, now);
        let queries = directory.queries.entry(session).or_default();
        *queries = queries.saturating_add(1);
        *queries >= QUERIES_FOR_LEASE || !directory.is_crowded(now)
    }

    pub fn is_crowded(&self, directory: InodeId, now: Moment) -> bool {
        self.directories.get(&directory).is_some_and(|directory| directory.is_crowded(now))
    }

    fn recent(&mut self, directory: InodeId, now: Moment) -> Option<&mut Directory> {
        self.directories.get_mut(&directory).filter(|directory| now.since(directory.changed) < RECENT)
    }

    /// `None` if there is no room.
    fn track(&mut self, directory: InodeId, session: SessionId, now: Moment) -> Option<&mut Directory> {
        if self.swept.is_none_or(|swept| now.since(swept) >= RECENT) {
            self.directories.retain(|_, directory| now.since(directory.changed) < RECENT);
            self.swept = Some(now);
        }
        if self.directories.len() >= DIRECTORIES_MAX && !self.directories.contains_key(&directory) {
            return None;
        }
        let new = || Directory { changed: now, users: Vec::new(), queries: HashMap::new() };
        let directory = self.directories.entry(directory).or_insert_with(new);
        directory.changed = now;
        directory.used(session, now);
        Some(directory)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIR: InodeId = InodeId(7);
    const A: SessionId = SessionId(1);
    const B: SessionId = SessionId(2);
    const C: SessionId = SessionId(3);

    fn queries_for_lease(crowds: &mut Crowds, session: SessionId, now: Moment) -> u8 {
        (1..).find(|_| crowds.allows_lease(DIR, session, now)).unwrap()
    }

    #[test]
    fn two_sessions_get_leases_and_delegations_and_a_third_ends_that() {
        let (mut crowds, now) = (Crowds::default(), Moment::now());
        for session in [A, B, A, B] {
            crowds.changed(DIR, session, true, now);
            assert!(crowds.allows_lease(DIR, session, now) && crowds.allows_delegation(DIR, session, now));
        }
        assert!(!crowds.allows_lease(DIR, C, now) && !crowds.allows_delegation(DIR, A, now));
        assert!(crowds.allows_lease(DIR, C, now + RECENT) && crowds.allows_delegation(DIR, A, now + RECENT));
    }

    #[test]
    fn a_session_gets_a_lease_if_it_asks_often_between_the_changes_of_others() {
        let (mut crowds, now) = (Crowds::default(), Moment::now());
        [A, B, C].into_iter().for_each(|session| crowds.changed(DIR, session, true, now));
        assert_eq!([A, B].map(|session| queries_for_lease(&mut crowds, session, now)), [QUERIES_FOR_LEASE; 2]);
        crowds.changed(DIR, A, false, now);
        assert_eq!([A, B].map(|session| queries_for_lease(&mut crowds, session, now)), [1, QUERIES_FOR_LEASE]);
    }

    #[test]
    fn only_a_limited_number_of_directories_that_others_cache_is_tracked() {
        let (mut crowds, now) = (Crowds::default(), Moment::now());
        crowds.changed(DIR, A, false, now);
        assert!(crowds.directories.is_empty());
        (0..2 * DIRECTORIES_MAX as u64).for_each(|inode| crowds.changed(InodeId(inode), A, true, now));
        assert_eq!(crowds.directories.len(), DIRECTORIES_MAX);
        crowds.changed(DIR, A, true, now + RECENT);
        assert_eq!(crowds.directories.len(), 1);
    }
}
