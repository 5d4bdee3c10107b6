//! The change feed of the whole cluster, with the author of each change. See CONSISTENCY.md, section 15.8.

use serde::{Deserialize, Serialize};

use crate::msg::history::{ChangeAction, Cursor};
use crate::{FileKind, InodeId, Name, NodeId, SessionId, Timestamp};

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
    /// After the key's mapping. A commit of data names no user, so it has one only if the key allows only one.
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
