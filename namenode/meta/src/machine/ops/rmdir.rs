//! Rmdir: removes an empty directory.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};

use crate::machine::apply::Client;
use crate::machine::history::{schedules, snapshottable, tombstones};
use crate::machine::ops::{delegate, marked, trash};
use crate::machine::permission::{self, EXECUTE};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::shifted;
use crate::machine::{mirror_conflicts, parents, tree, xattrs};
use crate::state::rows::{self, Content, FIRST_COOKIE, InodeRow};
use crate::state::view::Fault;

pub(crate) fn apply(tx: &mut Tx<'_>, client: &Client<'_>, parent: InodeId, name: &Name) -> Result<OpReply, Failure> {
    let directory = trash::restricted::source_directory(tx, client, parent, name)?;
    permission::require(tx.view(), parent, &directory, client.caller, EXECUTE)?;
    let entry = tree::entry(tx.view(), parent, name)?;
    let mut victim = tree::named_inode(tx.view(), &entry)?;
    permission::require_remove(tx.view(), parent, &directory, &victim, client.caller)?;
    if entry.kind != FileKind::Directory {
        return Err(refuse(ErrorKind::NotADirectory, format!("`{name}` is not a directory")));
    }
    require_empty(tx, entry.inode, &victim, name)?;
    marked::require_unmarked(tx, client, (entry.inode, &victim), name)?;
    snapshottable::require_removable(tx, entry.inode, &victim)?;
    tree::remove(tx, parent, name, &entry, client.now)?;
    tombstones::record(tx, (parent, name), entry.inode)?;
    if !trash::keep(tx, (parent, name), entry.inode, &mut victim, trash::Keeping::IfOld, client.now)? {
        forget_directory(tx, entry.inode, &victim)?;
    }
    Ok(OpReply::Done)
}

pub(crate) fn require_empty(tx: &Tx<'_>, directory: InodeId, row: &InodeRow, name: &Name) -> Result<(), Failure> {
    trash::require_other(tx, directory)?;
    // A directory that has never had an entry needs no scan.
    let was_used = !matches!(row.content, Content::Directory { next_cookie: FIRST_COOKIE, .. });
    match was_used && rows::has_entries(tx.view(), directory)? {
        true => Err(refuse(ErrorKind::NotEmpty, format!("directory `{name}` is not empty"))),
        false => Ok(()),
    }
}

/// Removes the inode of an empty directory whose entry is gone. No session can hold a directory, because an open
/// directory is only a position in its listing. Its extended attributes are deleted at once; their limits bound the
/// work.
pub(crate) fn forget_directory(tx: &mut Tx<'_>, directory: InodeId, row: &InodeRow) -> Result<(), Fault> {
    schedules::save(tx, directory)?;
    xattrs::take(tx, directory, row, usize::MAX)?;
    parents::forget(tx, directory)?;
    trash::forget(tx, directory)?;
    mirror_conflicts::forget(tx, directory)?;
    tx.remove(InodeRow::key(directory))?;
    delegate::forget(tx, directory)?;
    tx.totals.counts.directories = shifted(tx.totals.counts.directories, -1, "directories")?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Rig, kind_of};

    #[test]
    fn an_empty_directory_goes_and_its_parent_counts_one_link_less() {
        let mut rig = Rig::new();
        let dir = rig.mkdir(InodeId::ROOT, "d").inode;
        assert_eq!(rig.attr(InodeId::ROOT).nlink, 3);
        rig.rmdir(InodeId::ROOT, "d").unwrap();
        assert_eq!(rig.attr(InodeId::ROOT).nlink, 2);
        assert_eq!(kind_of(rig.try_attr(dir)), Some(ErrorKind::Stale));
        assert_eq!(rig.totals().counts.directories, 1);
    }

    #[test]
    fn refusals_say_what_is_wrong() {
        let mut rig = Rig::new();
        let dir = rig.mkdir(InodeId::ROOT, "d").inode;
        rig.create(dir, "f");
        assert_eq!(kind_of(rig.rmdir(InodeId::ROOT, "d")), Some(ErrorKind::NotEmpty));
        assert_eq!(kind_of(rig.rmdir(dir, "f")), Some(ErrorKind::NotADirectory));
        assert_eq!(kind_of(rig.rmdir(dir, "x")), Some(ErrorKind::NotFound));
        rig.become_user(5, 5);
        assert_eq!(kind_of(rig.rmdir(InodeId::ROOT, "d")), Some(ErrorKind::AccessDenied));
    }
}
