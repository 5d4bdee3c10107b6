//! Which session watches which aspects of which inode.

use std::collections::{BTreeSet, HashMap};
use std::ops::BitOr;

use dfs_proto::{InodeId, SessionId};

/// The parts of an inode that a session can cache separately.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Aspects(u8);

impl Aspects {
    /// All attributes, and the entries of a directory.
    pub const CONTENTS: Aspects = Aspects(1);
    /// The owner, the mode, the extended attributes, and the names of a directory's subdirectories.
    pub const PERMISSIONS: Aspects = Aspects(2);
    /// The name of a directory in its parent.
    pub const NAME: Aspects = Aspects(4);

    pub fn has(self, other: Aspects) -> bool {
        self.0 & other.0 != 0
    }

    pub fn only(self, other: Aspects) -> Aspects {
        Aspects(self.0 & other.0)
    }

    pub fn without(self, other: Aspects) -> Aspects {
        Aspects(self.0 & !other.0)
    }
}

impl BitOr for Aspects {
    type Output = Aspects;

    fn bitor(self, other: Aspects) -> Aspects {
        Aspects(self.0 | other.0)
    }
}

#[derive(Default)]
pub(super) struct Index {
    by_session: HashMap<SessionId, HashMap<InodeId, Aspects>>,
    /// The flag says whether the session watches the contents, so that a new entry in a directory skips the other sessions.
    by_inode: BTreeSet<(InodeId, bool, SessionId)>,
}

impl Index {
    pub fn len(&self) -> usize {
        self.by_inode.len()
    }

    pub fn inodes_of(&self, session: SessionId) -> impl Iterator<Item = &InodeId> {
        self.by_session.get(&session).into_iter().flat_map(HashMap::keys)
    }

    pub fn count_of(&self, session: SessionId) -> usize {
        self.by_session.get(&session).map_or(0, HashMap::len)
    }

    pub fn get(&self, session: SessionId, inode: InodeId) -> Aspects {
        self.by_session.get(&session).and_then(|inodes| inodes.get(&inode)).copied().unwrap_or_default()
    }

    pub fn set(&mut self, session: SessionId, inode: InodeId, aspects: Aspects) {
        let (inodes, is_registered) = (self.by_session.entry(session).or_default(), aspects != Aspects::default());
        let before = if is_registered { inodes.insert(inode, aspects) } else { inodes.remove(&inode) };
        if before == Some(aspects) {
            return;
        }
        if let Some(before) = before {
            self.by_inode.remove(&(inode, before.has(Aspects::CONTENTS), session));
        }
        if is_registered {
            self.by_inode.insert((inode, aspects.has(Aspects::CONTENTS), session));
        }
    }

    /// The sessions that watch one of these aspects.
    pub fn caching_sessions(&self, inode: InodeId, aspects: Aspects) -> Vec<SessionId> {
        let first = (inode, aspects == Aspects::CONTENTS, SessionId(0));
        let sessions = self.by_inode.range(first..=(inode, true, SessionId(u64::MAX))).map(|(.., session)| *session);
        sessions.filter(|session| self.get(*session, inode).has(aspects)).collect()
    }

    pub fn remove(&mut self, session: SessionId) {
        for (inode, aspects) in self.by_session.remove(&session).unwrap_or_default() {
            self.by_inode.remove(&(inode, aspects.has(Aspects::CONTENTS), session));
        }
    }
}
