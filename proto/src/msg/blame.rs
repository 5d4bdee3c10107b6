//! The change feed of the whole cluster, with the author of each change. See CONSISTENCY.md, section 15.8.

use serde::{Deserialize, Serialize};

use crate::limits::GROUPS_MAX;
use crate::msg::history::{ChangeAction, Cursor};
use crate::{Caller, FileKind, InodeId, Name, NodeId, SessionId, SnapshotId, Timestamp};

#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct BlamePage {
    pub list: Vec<AuthoredChange>,
    /// `None` at the end of the feed.
    pub next: Option<Cursor>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct AuthoredChange {
    pub time: Timestamp,
    pub action: ChangeAction,
    pub inode: InodeId,
    pub kind: FileKind,
    /// Each directory from the root down, with the next name of the path.
    pub place: Vec<(InodeId, Name)>,
    pub from: Option<Vec<(InodeId, Name)>>,
    /// The feed has only the start of a path.
    pub is_cut: bool,
    /// The inode that an exchange has moved from `place` to `from`.
    pub exchanged: Option<InodeId>,
    /// `None` if the leader made the change, or the record is from before the upgrade to 0.4.0.
    pub author: Option<Author>,
    /// The recorded name of the author's key.
    pub key_name: Option<String>,
    /// The feed has every later change, with its author.
    pub is_continuous: bool,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Author {
    pub session: SessionId,
    /// `None` if the leader replayed the change after the session had ended.
    pub key: Option<NodeId>,
    /// After the key's mapping. `None` for a write whose user neither the client nor the key tells.
    pub uid: Option<u32>,
    /// The session's description, as the client gave it.
    pub client: String,
}

impl Author {
    /// The machine in a description of the form `PROGRAM on HOST, process N`.
    pub fn host(&self) -> Option<&str> {
        Some(self.client.rsplit_once(", process ")?.0.rsplit_once(" on ")?.1)
    }
}

/// The caller of a write through open files, with the user of each file. See CONSISTENCY.md, section 15.8.
pub fn root_for_writers(mut writers: Vec<Option<u32>>) -> Caller {
    if writers.iter().all(|writer| *writer == writers[0]) {
        writers.truncate(1);
    }
    if writers.is_empty() || writers.len() >= GROUPS_MAX {
        writers = vec![None];
    }
    Caller { writers: Some(writers), ..Caller::ROOT }
}

/// The user who wrote the file at this position of the caller's operation. Only root may name other users.
pub fn writer(caller: &Caller, position: usize) -> Option<u32> {
    match caller.writers.as_deref()? {
        [] => (caller.uid != u32::MAX).then_some(caller.uid),
        _ if caller.uid != 0 => None,
        [all] => *all,
        each => *each.get(position)?,
    }
}

/// A caller with the rights of `caller`, whose changes the feed records as those of the user `author`.
pub fn on_behalf(mut caller: Caller, author: u32) -> Caller {
    if author_of(&caller) != author && caller.writers.is_none() && caller.encoded_groups().len() + 2 <= GROUPS_MAX {
        caller.author = Some(author);
    }
    caller
}

/// The user for whom the caller acts.
pub fn author_of(caller: &Caller) -> u32 {
    caller.author.unwrap_or(caller.uid)
}

/// The name under which another group's feed records its part of a snapshot, as a snapshot of its root.
pub fn part_name(snapshot: SnapshotId) -> Name {
    Name::new(format!("part of snapshot {}", snapshot.0)).expect("the name is valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_names_its_author_without_joining_that_group() {
        for author in [0, 7, 4102, 70_000, u32::MAX] {
            let caller = on_behalf(Caller::new(7, 8, vec![9]), author);
            assert_eq!((caller.uid, author_of(&caller)), (7, author));
            assert!(caller.in_group(9) && !caller.in_group(author) && caller.writers.is_none());
        }
        assert_eq!(writer(&on_behalf(root_for_writers(vec![Some(7)]), 8), 0), Some(7));
    }

    #[test]
    fn a_caller_names_the_right_writer_or_none() {
        let read = |caller: Caller| [0, 1, 2].map(|position| writer(&caller, position));
        for writers in [[Some(7); 3], [None; 3], [Some(0), None, Some(7)]] {
            assert_eq!(read(root_for_writers(writers.into())), writers);
        }
        let user = || Caller::new(7, 7, vec![8]);
        assert_eq!(read(Caller { writers: Some(Vec::new()), ..user() }), [Some(7); 3]);
        for caller in [
            Caller::ROOT,
            user(),
            Caller { writers: Some(vec![Some(8)]), ..user() },
            root_for_writers((0..).take(GROUPS_MAX).map(Some).collect()),
        ] {
            assert_eq!(read(caller), [None; 3]);
        }
    }
}
