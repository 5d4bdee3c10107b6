//! The change feed of the whole cluster, with the author of each change. See CONSISTENCY.md, section 15.8.

use serde::{Deserialize, Serialize};

use crate::limits::GROUPS_MAX;
use crate::msg::history::{ChangeAction, Cursor};
use crate::{Caller, FileKind, InodeId, Name, NodeId, SessionId, Timestamp};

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

/// The caller of a create that also commits files. An empty list says that the caller has written them all.
pub fn creator_for_writers(mut caller: Caller, writers: &[Option<u32>]) -> Caller {
    if caller.groups.len() < GROUPS_MAX && writers.iter().all(|writer| *writer == Some(caller.uid)) {
        caller.groups.push(NO_ID);
    }
    caller
}

pub fn lists_writers(caller: &Caller) -> bool {
    caller.groups.contains(&NO_ID)
}

/// The user who wrote the file at this position of the caller's operation.
pub fn writer(caller: &Caller, position: usize) -> Option<u32> {
    let listed = match caller.groups.splitn(2, |group| *group == NO_ID).nth(1)? {
        [] => caller.uid,
        _ if caller.uid != 0 => return None,
        [all] => *all,
        each => *each.get(position)?,
    };
    (listed != NO_ID).then_some(listed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_caller_names_the_right_writer_or_none() {
        let read = |caller: Caller| [0, 1, 2].map(|position| writer(&caller, position));
        for writers in [[Some(7); 3], [None; 3], [Some(0), None, Some(7)]] {
            assert_eq!(read(root_for_writers(writers.into())), writers);
        }
        let user = || Caller { uid: 7, gid: 7, groups: vec![8] };
        assert_eq!(read(creator_for_writers(user(), &[Some(7)])), [Some(7); 3]);
        for caller in [
            Caller::ROOT,
            creator_for_writers(user(), &[Some(7), Some(8)]),
            Caller { groups: vec![NO_ID, 8], ..user() },
            root_for_writers((0..).take(GROUPS_MAX).map(Some).collect()),
        ] {
            assert_eq!(read(caller), [None; 3]);
        }
    }
}
