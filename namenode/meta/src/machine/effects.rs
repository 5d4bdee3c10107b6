//! What each operation does, for the leader and the client's cache, which must know that without applying it.
//!
//! `Effects::of` has no wildcard arm, so a new operation does not compile until it is described here.

use dfs_proto::msg::meta::{FileCommit, LockClaim, LockOwner, Op, RenameMode};
use dfs_proto::{InodeId, Name};

use crate::machine::command::Command;

/// A name in a directory.
pub type Entry<'a> = (InodeId, &'a Name);

#[derive(Default, Debug)]
pub struct Effects<'a> {
    /// The operation's name in logs and metrics.
    pub name: &'static str,
    /// The inode to which logs and `dfs top` attribute the operation.
    pub subject: Option<InodeId>,
    /// An inode whose cached attributes the operation outdates, apart from those that `entries` lead to.
    pub inode: Option<InodeId>,
    /// The entries whose cached targets the operation outdates. Changes in delegated directories have none, because
    /// only the session knew them, and not from the leader's answers.
    pub entries: Vec<Entry<'a>>,
    /// The leader's reply includes the new targets of `entries`.
    pub reports_entries: bool,
    /// The operation may remove the target of one of `entries`.
    pub may_remove: bool,
    /// The entry under which the operation opens the file that it finds or creates.
    pub opens: Option<Entry<'a>>,
    /// The entry that the operation may take from a file. The leader then needs to know which sessions have it open.
    pub unlinks: Option<Entry<'a>>,
    /// The files of a commit.
    pub commits: &'a [FileCommit],
    /// The lock that the operation asks for.
    pub locks: Option<(InodeId, LockClaim)>,
    /// The operation begins something that takes space on the namenodes. A batch does not count, because removals may
    /// follow its creates; the session gets no more inode numbers instead.
    pub grows: bool,
    /// Readers need the operation, so it is allowed in safe mode.
    pub is_for_readers: bool,
    /// The operation may return a delegation, for which other requests may be waiting.
    pub returns_delegation: bool,
    /// The operation leaves a tree for the leader to remove in the background.
    pub detaches_tree: bool,
    pub closes_session: bool,
}

impl<'a> Effects<'a> {
    pub fn of(op: &'a Op) -> Effects<'a> {
        let named = |name| Effects { name, ..Effects::default() };
        let about = |name, inode: &InodeId| Effects { subject: Some(*inode), ..named(name) };
        let changing = |name, inode: &InodeId| Effects { inode: Some(*inode), ..about(name, inode) };
        let at = |name, parent: &InodeId, entry: &'a Name| Effects {
            entries: vec![(*parent, entry)],
            ..about(name, parent)
        };
        let making = |name, parent, entry| Effects { reports_entries: true, grows: true, ..at(name, parent, entry) };
        let unlinking = |name, parent: &InodeId, entry: &'a Name| Effects {
            may_remove: true,
            unlinks: Some((*parent, entry)),
            ..at(name, parent, entry)
        };
        let returning = |name, inodes: &[InodeId]| Effects {
            subject: inodes.first().copied(),
            is_for_readers: true,
            returns_delegation: true,
            ..named(name)
        };
        match op {
            Op::Make { parent, name, open, .. } | Op::MakeMasked { parent, name, open, .. } => {
                Effects { opens: open.map(|_| (*parent, name)), ..making("make", parent, name) }
            }
            Op::MakeDelegated { parent, name, .. } => {
                Effects { opens: Some((*parent, name)), returns_delegation: true, ..making("make", parent, name) }
            }
            Op::MakeLeased { parent, name, replace, .. } => Effects {
                may_remove: *replace,
                unlinks: replace.then_some((*parent, name)),
                ..making("make leased", parent, name)
            },
            Op::MakeNameless { directory, .. } => Effects { grows: true, ..about("make nameless", directory) },
            Op::Link { inode, parent, name } => {
                Effects { subject: Some(*inode), inode: Some(*inode), ..making("link", parent, name) }
            }
            Op::Publish { inode, parent, name, .. } => {
                Effects { inode: Some(*inode), ..unlinking("publish", parent, name) }
            }
            Op::Unlink { parent, name, .. } => Effects { reports_entries: true, ..unlinking("unlink", parent, name) },
            Op::UnlinkIf { parent, name, .. } => unlinking("unlink", parent, name),
            Op::Rmdir { parent, name } => {
                Effects { reports_entries: true, may_remove: true, ..at("rmdir", parent, name) }
            }
            Op::RemoveTree { parent, name, .. } => {
                Effects { may_remove: true, detaches_tree: true, ..at("remove tree", parent, name) }
            }
            Op::Rename { from_parent, from_name, to_parent, to_name, mode, .. } => Effects {
                entries: vec![(*from_parent, from_name), (*to_parent, to_name)],
                reports_entries: true,
                may_remove: true,
                unlinks: (*mode == RenameMode::Replace).then_some((*to_parent, to_name)),
                ..about("rename", from_parent)
            },
            Op::Concat { inode, sources } => Effects {
                entries: sources.iter().map(|(parent, name)| (*parent, name)).collect(),
                may_remove: true,
                ..changing("concat", inode)
            },
            Op::SetAttr { inode, .. } => changing("set attributes", inode),
            Op::Fallocate { inode, .. } => changing("fallocate", inode),
            Op::CloneRange { inode, .. } => changing("clone range", inode),
            Op::SetXattr { inode, .. } => Effects { grows: true, ..changing("set extended attribute", inode) },
            Op::RemoveXattr { inode, .. } => changing("remove extended attribute", inode),
            // No `inode`: the client knows more about its own writes than the leader, and shows that in attributes.
            Op::Commit { files, .. } => {
                Effects { subject: files.first().map(|file| file.inode), commits: files, ..named("commit") }
            }
            Op::AllocateChunks { .. } => Effects { grows: true, ..named("allocate chunks") },
            Op::BeginJournal { inode, .. } => about("begin journal", inode),
            Op::Open { inode, write, .. } => Effects { is_for_readers: !write, ..about("open", inode) },
            Op::Release { .. } => Effects { is_for_readers: true, ..named("release") },
            Op::RecordReads { .. } => Effects { is_for_readers: true, ..named("update access times") },
            Op::Lock { inode, claim, .. } => {
                Effects { locks: Some((*inode, *claim)), is_for_readers: true, ..about("lock", inode) }
            }
            Op::Unlock { inode, owner, .. } => Effects {
                is_for_readers: true,
                returns_delegation: *owner == LockOwner::DELEGATION,
                ..about("unlock", inode)
            },
            Op::Lease { inode, .. } => about("change lease", inode),
            Op::RenewLeases { .. } => named("renew leases"),
            Op::Reserve { .. } => Effects { grows: true, ..named("reserve inodes") },
            Op::Batch { .. } => named("sequence"),
            Op::Elided { directory, .. } => about("passed", directory),
            Op::Delegate(request) => Effects { grows: true, ..about("delegate", &request.directory) },
            Op::Undelegate { inodes } => returning("share", inodes),
            Op::Return { inodes } => returning("return delegations", inodes),
            Op::CloseSession => Effects { is_for_readers: true, closes_session: true, ..named("close session") },
        }
    }

    /// `entries`, for a caller that keeps them longer than the operation.
    pub fn owned_entries(&self) -> Vec<(InodeId, Name)> {
        self.entries.iter().map(|(parent, name)| (*parent, Name::clone(name))).collect()
    }
}

/// The directories in which a command changes nothing but entries. If such an entry leads to a directory, the command also
/// writes that directory's row.
pub fn changed_parents(command: &Command) -> Vec<InodeId> {
    let (Command::Client { op, .. } | Command::Removal { op, .. } | Command::Hadoop { op, .. }) =
        command.unqualified().0
    else {
        return Vec::new();
    };
    let effects = Effects::of(op);
    effects.entries.iter().map(|(parent, _)| *parent).filter(|_| !effects.detaches_tree).collect()
}

/// The file on which a command asks for a lock or for the lock delegation.
pub fn locked_file(command: &Command) -> Option<InodeId> {
    let (Command::Client { op, .. } | Command::Hadoop { op, .. }) = command.unqualified().0 else { return None };
    Effects::of(op).locks.map(|(file, _)| file)
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::Step;
    use dfs_proto::{Caller, Timestamp};

    use super::*;

    #[test]
    fn without_space_delegated_directories_get_no_more_inodes_and_can_still_be_emptied() {
        assert!(Effects::of(&Op::Reserve { count: 1 }).grows);
        let unlink = Op::Unlink { parent: InodeId::ROOT, name: Name::new("file").unwrap(), hold: None };
        assert!(!Effects::of(&unlink).grows);
        let step = Step { at: Timestamp::default(), caller: Caller::ROOT, inode: None, op: unlink };
        assert!(!Effects::of(&Op::Batch { steps: vec![step] }).grows);
    }

    #[test]
    fn only_a_replacing_rename_unlinks_its_target() {
        let (from_name, to_name) = (Name::new("from").unwrap(), Name::new("to").unwrap());
        for (mode, unlinks) in [(RenameMode::Replace, Some((InodeId(3), &to_name))), (RenameMode::Exchange, None)] {
            let (from_name, to_name) = (from_name.clone(), to_name.clone());
            let op =
                Op::Rename { from_parent: InodeId(2), from_name, to_parent: InodeId(3), to_name, mode, hold: None };
            assert_eq!(Effects::of(&op).unlinks, unlinks);
            assert_eq!(Effects::of(&op).entries.len(), 2);
        }
    }
}
