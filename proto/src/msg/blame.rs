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

/// Not the ID of any user or group. In a caller's groups it begins the list of writers, and in that list it stands for an
/// unknown user.
const NO_ID: u32 = u32::MAX;

/// The caller of a write through open files, with the user of each file. Root's groups decide nothing, so every release
/// accepts the list there, also in the steps of sequences and journals. See CONSISTENCY.md, section 15.8.
pub fn root_for_writers(mut writers: Vec<Option<u32>>) -> Caller {
    if writers.iter().all(|writer| *writer == writers[0]) {
        writers.truncate(1);
    }
    if writers.is_empty() || writers.len() >= GROUPS_MAX {
        writers = vec![None];
    }
    let listed = writers.into_iter().map(|writer| writer.unwrap_or(NO_ID));
    Caller { groups: [NO_ID].into_iter().chain(listed).collect(), ..Caller::ROOT }
}

pub fn lists_writers(caller: &Caller) -> bool {
    caller.groups.contains(&NO_ID)
}

/// The user who wrote the file at this position of the caller's operation. An empty list says that the caller has written
/// them all.
pub fn writer(caller: &Caller, position: usize) -> Option<u32> {
    let listed = match caller.groups.splitn(2, |group| *group == NO_ID).nth(1)? {
        [] => caller.uid,
        _ if caller.uid != 0 => return None,
        [all] => *all,
        each => *each.get(position)?,
    };
    (listed != NO_ID).then_some(listed)
}

/// The upper halves of two group IDs whose lower halves are the author's ID. The ID itself would grant a real group's rights.
/// They descend, and the groups of a process ascend.
const AUTHOR_TAGS: [u32; 2] = [0xfffe, 0xfffd];

/// A caller with the rights of `caller`, whose changes the feed records as those of the user `author`.
pub fn on_behalf(mut caller: Caller, author: u32) -> Caller {
    if author_of(&caller) != author && !lists_writers(&caller) && caller.groups.len() + 2 <= GROUPS_MAX {
        caller
            .groups
            .splice(..0, [(AUTHOR_TAGS[0] << 16) | (author >> 16), (AUTHOR_TAGS[1] << 16) | (author & 0xffff)]);
    }
    caller
}

/// The user for whom the caller acts.
pub fn author_of(caller: &Caller) -> u32 {
    match caller.groups[..] {
        [high, low, ..] if [high >> 16, low >> 16] == AUTHOR_TAGS => (high << 16) | (low & 0xffff),
        _ => caller.uid,
    }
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
            let caller = on_behalf(Caller { uid: 7, gid: 8, groups: vec![9] }, author);
            assert_eq!((caller.uid, author_of(&caller)), (7, author));
            assert!(caller.in_group(9) && !caller.in_group(author) && !lists_writers(&caller));
        }
        assert_eq!(writer(&on_behalf(root_for_writers(vec![Some(7)]), 8), 0), Some(7));
    }

    #[test]
    fn a_caller_names_the_right_writer_or_none() {
        let read = |caller: Caller| [0, 1, 2].map(|position| writer(&caller, position));
        for writers in [[Some(7); 3], [None; 3], [Some(0), None, Some(7)]] {
            assert_eq!(read(root_for_writers(writers.into())), writers);
        }
        let user = || Caller { uid: 7, gid: 7, groups: vec![8] };
        assert_eq!(read(Caller { groups: vec![8, NO_ID], ..user() }), [Some(7); 3]);
        for caller in [
            Caller::ROOT,
            user(),
            Caller { groups: vec![NO_ID, 8], ..user() },
            root_for_writers((0..).take(GROUPS_MAX).map(Some).collect()),
        ] {
            assert_eq!(read(caller), [None; 3]);
        }
    }
}
