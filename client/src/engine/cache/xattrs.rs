//! Cached answers about extended attributes. They are valid as long as the cached attributes of their inode.

use std::collections::HashMap;

use dfs_proto::{Caller, InodeId, XattrKinds, XattrName, XattrValue};

/// With more, all answers are dropped. It suffices for one answer about each cached file.
const BYTES_MAX: usize = 16 << 20;

/// An inode's answers are searched one by one. With more, they are dropped.
const INODE_BYTES_MAX: usize = 4096;

/// The memory of an answer without its names, value and groups.
const OVERHEAD_BYTES: usize = 200;

#[derive(Clone)]
pub(super) enum Fact {
    /// Only root sees the `trusted` namespace.
    Names { for_root: bool, names: Vec<XattrName> },
    /// An attribute that every user may read, or its absence.
    Public(XattrName, Option<XattrValue>),
    /// The absence of another attribute. The leader may refuse other callers.
    Absent(XattrName, Caller),
}

impl Fact {
    /// What the client may cache of the leader's answer about one attribute.
    pub fn of(caller: &Caller, name: &XattrName, value: Option<&XattrValue>) -> Option<Fact> {
        let is_label = name.kind() == XattrKinds::OTHER && name.as_bytes().starts_with(b"security.");
        match is_label || [XattrKinds::ACCESS_ACL, XattrKinds::DEFAULT_ACL].contains(&name.kind()) {
            true => Some(Fact::Public(name.clone(), value.cloned())),
            false => value.is_none().then(|| Fact::Absent(name.clone(), caller.clone())),
        }
    }

    fn bytes(&self) -> usize {
        let of_name = |name: &XattrName| size_of::<XattrName>() + name.as_bytes().len();
        let own: usize = match self {
            Fact::Names { names, .. } => names.iter().map(of_name).sum(),
            Fact::Public(name, value) => of_name(name) + value.as_ref().map_or(0, |value| value.as_bytes().len()),
            Fact::Absent(name, caller) => of_name(name) + 4 * caller.groups.len(),
        };
        OVERHEAD_BYTES + own
    }
}

#[derive(Default)]
pub(super) struct Xattrs {
    facts: HashMap<InodeId, Vec<Fact>>,
    bytes: usize,
}

impl Xattrs {
    /// `Some(None)` if the attribute is known to be absent.
    pub fn value(&self, inode: InodeId, caller: &Caller, name: &XattrName) -> Option<Option<XattrValue>> {
        self.facts.get(&inode)?.iter().find_map(|fact| match fact {
            Fact::Public(known, value) if known == name => Some(value.clone()),
            Fact::Absent(known, asker) if known == name && asker == caller => Some(None),
            _ => None,
        })
    }

    pub fn names(&self, inode: InodeId, caller: &Caller) -> Option<Vec<XattrName>> {
        self.facts.get(&inode)?.iter().find_map(|fact| match fact {
            Fact::Names { for_root, names } if *for_root == (caller.uid == 0) => Some(names.clone()),
            _ => None,
        })
    }

    pub fn learn(&mut self, inode: InodeId, fact: Fact) {
        let bytes = fact.bytes();
        if bytes > INODE_BYTES_MAX {
            return;
        }
        if self.bytes_of(inode) + bytes > INODE_BYTES_MAX {
            self.forget(inode);
        }
        if self.bytes + bytes > BYTES_MAX {
            *self = Xattrs::default();
        }
        self.bytes += bytes;
        self.facts.entry(inode).or_insert_with(|| Vec::with_capacity(1)).push(fact);
    }

    pub fn forget(&mut self, inode: InodeId) {
        self.bytes -= self.bytes_of(inode);
        self.facts.remove(&inode);
    }

    fn bytes_of(&self, inode: InodeId) -> usize {
        self.facts.get(&inode).map_or(0, |facts| facts.iter().map(Fact::bytes).sum())
    }
}
