//! Reads the change feed with its authors, and selects the changes of certain clients.

use std::collections::{BTreeSet, HashMap};

pub use dfs_proto::msg::blame::{Author, AuthoredChange};
use dfs_proto::msg::calls;
use dfs_proto::msg::history::{Cursor, Snapshot};
use dfs_proto::{ErrorKind, NodeId, SessionId};

pub use super::feed::records::Meaning;
use crate::api::dfs::Dfs;
use crate::error::Result;

/// A feed at its size limit drops its oldest records while they are read. The reader then continues at the new start.
const RESTARTS_MAX: usize = 16;

/// Selects changes by their author.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Selector {
    /// A key, by its recorded name or its ID.
    Key(String),
    /// One mount or command.
    Session(SessionId),
    /// The host name that clients report.
    Host(String),
    /// A user ID.
    User(u32),
    /// The earlier runs of one undo, whose sessions have this program in their descriptions.
    Undo(String),
}

impl Selector {
    /// The program that all runs of one undo name in their sessions' descriptions. Another undo must not select them,
    /// because it could remove a file that they have restored without restoring it again.
    pub fn undo_program(since: &Snapshot, path: &[u8], by: &[Selector]) -> String {
        let by: BTreeSet<_> = by.iter().map(|selector| format!("{selector:?}")).collect();
        let hash = blake3::hash(format!("{} {} {path:?} {by:?}", since.directory, since.id).as_bytes());
        format!("undo {}", &hash.to_hex()[..16])
    }

    /// `None` if the record does not tell.
    pub fn matches(&self, change: &AuthoredChange) -> Option<bool> {
        let author = change.author.as_ref()?;
        Some(match self {
            Selector::Key(key) => author.key?.to_string() == *key || change.key_name.as_ref() == Some(key),
            Selector::Session(session) => author.session == *session,
            Selector::Host(host) => author.key.map(|_| author.host() == Some(host.as_str()))?,
            Selector::User(uid) => author.uid? == *uid,
            Selector::Undo(program) => author.client.starts_with(program.as_str()),
        })
    }
}

/// Reads the feed of one metadata group from its oldest record. It needs an administrator's key.
pub struct Blame {
    dfs: Dfs,
    /// `None` at the end.
    position: Option<Option<Cursor>>,
    restarts: usize,
    /// The key, its name and the description, for the changes that the leader replayed after a session's end.
    sessions: HashMap<SessionId, (NodeId, Option<String>, String)>,
}

impl Blame {
    /// Sends no request yet.
    pub fn new(dfs: &Dfs) -> Blame {
        Blame { dfs: dfs.clone(), position: Some(None), restarts: 0, sessions: HashMap::new() }
    }

    /// Returns the next page, and whether it is the start of the feed. Records are missing before a second such page.
    ///
    /// # Errors
    /// `NotSupported` while the feed is off, and `Stale` if it keeps dropping records faster than they can be read.
    pub async fn next(&mut self) -> Result<Option<(Vec<AuthoredChange>, bool)>> {
        while let Some(from) = self.position {
            match self.dfs.ask_leader(calls::Blame { from }).await {
                Ok(mut page) => {
                    self.position = page.next.map(Some);
                    page.list.iter_mut().for_each(|change| self.complete(change));
                    return Ok(Some((page.list, from.is_none())));
                }
                Err(error) if error.kind == ErrorKind::Stale && self.restarts < RESTARTS_MAX => {
                    (self.position, self.restarts) = (Some(None), self.restarts + 1);
                }
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    fn complete(&mut self, change: &mut AuthoredChange) {
        let Some(author) = &mut change.author else { return };
        if let Some(key) = author.key {
            self.sessions
                .entry(author.session)
                .or_insert_with(|| (key, change.key_name.clone(), author.client.clone()));
        } else if let Some((key, name, client)) = self.sessions.get(&author.session).cloned() {
            (author.key, change.key_name, author.client) = (Some(key), name, client);
        }
    }
}
