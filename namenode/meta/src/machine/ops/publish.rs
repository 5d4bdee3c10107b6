//! MakeNameless, Publish: a file is written without a name, and then appears complete under one.

use std::collections::BTreeSet;

use dfs_proto::msg::gateway::{Condition, FilePermissions, NewFile};
use dfs_proto::msg::meta::{Hold, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Attr, ErrorKind, FileKind, Grant, InodeId, Name, XattrMode, XattrName, XattrValue};

use crate::machine::apply::Client;
use crate::machine::ops::make::NewInode;
use crate::machine::ops::trash::{self, Keeping};
use crate::machine::ops::{lease, reclaim, xattr};
use crate::machine::permission::{self, EXECUTE};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{hadoop, tree};
use crate::state::acl::Which;
use crate::state::rows::{self, DentryRow, HolderRow, InodeRow, OrphanRow};

/// Extended attributes in one command. Setting each one adds up the sizes of all others.
const XATTRS_MAX: usize = 64;

pub(crate) fn make_nameless(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    parent: InodeId,
    new: NewFile,
) -> Result<OpReply, Failure> {
    let directory = tree::directory(tx.view(), parent)?;
    let (inode, row) = NewInode::file(parent, new).allocate(tx, client, &directory)?;
    let row = InodeRow { nlink: 0, ..row };
    let attr = row.attr(inode);
    reclaim::hold(tx, inode, row, &BTreeSet::from([client.session]))?;
    crate::machine::parents::created_nameless(tx, inode, parent)?;
    let grant = Grant::sign(rows::capability_keys(tx.view())?.newest()?, inode, client.session, true, true);
    Ok(OpReply::Made { attr, created: true, grant: Some(grant) })
}

pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    (parent, name): (InodeId, &Name),
    condition: Condition,
    xattrs: &[(XattrName, XattrValue)],
    expected: Option<&FilePermissions>,
) -> Result<OpReply, Failure> {
    if xattrs.len() > XATTRS_MAX {
        return Err(refuse(ErrorKind::TooBig, format!("cannot set more than {XATTRS_MAX} attributes at once")));
    }
    let row = tree::live_inode(tx.view(), inode)?;
    let holders = rows::holders(tx.view(), inode, usize::MAX)?;
    if !holders.contains(&client.session) {
        return Err(refuse(ErrorKind::InvalidArgument, format!("inode {inode} is not a nameless file of this client")));
    }
    permission::require_owner(&row, client.caller)?;
    let directory = tree::directory(tx.view(), parent)?;
    permission::require(tx.view(), parent, &directory, client.caller, EXECUTE)?;
    trash::require_outside(tx, parent, &directory)?;
    permission::require_add(tx.view(), parent, &directory, client.caller)?;

    match rows::dentry(tx.view(), parent, name)? {
        None => {
            require(condition, name, None)?;
            tree::insert(tx, parent, name, inode, row.kind(), client.now)?;
        }
        Some(old) if old.kind == FileKind::Directory => {
            return Err(refuse(ErrorKind::IsADirectory, format!("`{name}` is a directory")));
        }
        Some(old) => {
            let replaced = tree::named_inode(tx.view(), &old)?;
            require(condition, name, Some((old.inode, replaced.version)))?;
            permission::require_remove(tx.view(), parent, &directory, &replaced, client.caller)?;
            require_permissions(tx, name, old.inode, &replaced, expected)?;
            let new = DentryRow { inode, kind: row.kind(), ..old };
            replace(tx, client, (parent, name), old.inode, None, false, |tx| {
                Ok(tree::redirect(tx, parent, name, &old, &new, client.now)?)
            })?;
        }
    }
    for session in holders {
        tx.delete(OrphanRow::key(session, inode));
        tx.delete(HolderRow::key(inode, session));
    }
    tx.put(InodeRow::key(inode), &InodeRow { nlink: 1, orphan: None, ctime: client.now, ..row })?;
    for (name, value) in xattrs {
        xattr::set(tx, client, inode, name, value, XattrMode::Set)?;
    }
    Ok(OpReply::Attr(tree::existing(tx.view(), inode)?.attr(inode)))
}

/// Refuses to replace a file whose permissions differ from those that the client has passed on.
pub(super) fn require_permissions(
    tx: &Tx<'_>,
    name: &Name,
    inode: InodeId,
    row: &InodeRow,
    expected: Option<&FilePermissions>,
) -> Result<(), Failure> {
    let Some(expected) = expected else { return Ok(()) };
    let acl = rows::xattr(tx.view(), inode, &Which::Access.name()?)?.map(|row| row.value);
    match FilePermissions::new(&row.attr(inode), acl) == *expected {
        true => Ok(()),
        false => Err(refuse(ErrorKind::Exists, format!("the permissions of `{name}` have been changed"))),
    }
}

/// Takes the name `lost` from the file `old`, and lets `redirect` give it to another one. With `is_for_trash`, with a
/// qualifier or for Hadoop, the trash can keep `old`. Returns its attributes afterwards.
pub(super) fn replace(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    lost: (InodeId, &Name),
    old: InodeId,
    hold: Option<Hold>,
    is_for_trash: bool,
    redirect: impl FnOnce(&mut Tx<'_>) -> Result<(), Failure>,
) -> Result<Attr, Failure> {
    let keeping = match client.qualifier {
        Some(Qualifier::Replace { keeps_young: true, .. }) => Keeping::AtAnyAge,
        Some(Qualifier::Replace { .. } | Qualifier::Unversioned { .. }) => Keeping::IfOld,
        _ if is_for_trash || hadoop::keeps_replaced(tx)? => Keeping::IfOld,
        _ => {
            let gone = tree::drop_link(tx, old, client, hold)?;
            return redirect(tx).map(|()| gone);
        }
    };
    redirect(tx)?;
    let mut row = tree::existing(tx.view(), old)?;
    Ok(match trash::keep(tx, lost, old, &mut row, keeping, client.now)? {
        true => lease::end_for_removed(tx, old).map(|()| row.attr(old))?,
        false => tree::drop_link(tx, old, client, hold)?,
    })
}

/// Checks a condition against the inode and version that `name` refers to.
pub(crate) fn require(condition: Condition, name: &Name, found: Option<(InodeId, u64)>) -> Result<(), Failure> {
    match (condition, found) {
        (Condition::Absent, Some(_)) => Err(refuse(ErrorKind::Exists, format!("`{name}` already exists"))),
        (Condition::Is { .. }, None) => Err(refuse(ErrorKind::NotFound, "no such file or directory")),
        (Condition::Is { inode, version }, Some(found)) if found != (inode, version) => {
            Err(refuse(ErrorKind::Exists, format!("`{name}` has been changed or replaced")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
