//! The state of a file without uncommitted data, as a hand-over passes it on.

use dfs_proto::Attr;
use serde::{Deserialize, Serialize};

use super::{Inner, Permit};
use crate::error::Error;
use crate::inode::write_errors::Failures;

#[derive(Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub attr: Attr,
    read: Permit,
    write: Permit,
    failures: Failures,
    unreported: Option<Error>,
    got_no_space: bool,
    foreign_changes: u64,
    nameless: bool,
    cut: bool,
    is_from_expired_session: bool,
    lost_end: u64,
}

impl Inner {
    pub fn save(&self) -> SavedFile {
        // The client itself has checked an open in a delegated directory, and the descriptor keeps that access.
        let permit = |permit: &Permit| Permit { proven: permit.caller.is_some(), ..permit.clone() };
        SavedFile {
            attr: self.attr.clone(),
            read: permit(&self.read),
            write: permit(&self.write),
            failures: self.failures.clone(),
            unreported: self.unreported.clone(),
            got_no_space: self.got_no_space,
            foreign_changes: self.foreign_changes,
            nameless: self.nameless,
            cut: self.cut,
            is_from_expired_session: self.is_from_expired_session,
            lost_end: self.lost_end,
        }
    }

    pub fn restore(&mut self, saved: SavedFile) {
        (self.read, self.write) = (saved.read, saved.write);
        (self.failures, self.unreported, self.got_no_space) = (saved.failures, saved.unreported, saved.got_no_space);
        (self.foreign_changes, self.nameless, self.cut) = (saved.foreign_changes, saved.nameless, saved.cut);
        (self.is_from_expired_session, self.lost_end) = (saved.is_from_expired_session, saved.lost_end);
    }
}
