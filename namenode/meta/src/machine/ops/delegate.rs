//! Delegate and Return: a session gets and returns existing directories and files.

use dfs_proto::limits::DELEGATED_MAX;
use dfs_proto::msg::delegation::{DelegatedXattrs, Delegation, DelegationRequest};
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, InodeId, SessionId};

use crate::machine::apply::Client;
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{delegation, parents, tree};
use crate::state::rows::{self, Content, DelegationRow, InodeRow, SessionDelegationRow};
use crate::state::view::Fault;

pub(crate) fn apply(tx: &mut Tx<'_>, client: &Client<'_>, request: &DelegationRequest) -> Result<OpReply, Failure> {
    let is_unopened = |inode: InodeId| request.unopened.binary_search(&inode).is_ok();
    let directories = delegation::select(tx.view(), client.session, request, &is_unopened)??;
    let is_confined = Guard::of_session(tx, client.session)?.is_some_and(|guard| guard.is_confined());
    let (mut xattrs, mut domains, mut pinned) = (Vec::new(), Vec::new(), Vec::new());
    for (index, page) in directories.iter().enumerate() {
        let directory = (index > 0 || !request.held).then_some(page.attr.inode);
        for inode in directory.into_iter().chain(page.files()) {
            grant(tx, client.session, inode, &mut xattrs)?;
        }
        if delegation::is_domain(tx.view(), page.attr.inode)? {
            domains.extend(directory);
        }
        if rows::protection::is_pinned(tx.view(), page.attr.inode)? {
            pinned.extend(directory);
        }
        // The client will name these files by number without having looked them up at the leader.
        for listed in page.entries.iter().filter(|listed| is_confined && listed.entry.attr.is_some()) {
            parents::index_name(tx, page.attr.inode, &listed.entry.name)?;
        }
    }
    if !pinned.is_empty() {
        domains.push(delegation::BEFORE_PINNED);
        domains.append(&mut pinned);
    }
    xattrs.sort_by_key(|(inode, ..)| *inode);
    let delegation = Box::new(Delegation { at: client.now, directories });
    Ok(if xattrs.is_empty() && domains.is_empty() {
        OpReply::Delegated(delegation)
    } else {
        OpReply::DelegatedWithXattrs(delegation, xattrs, domains)
    })
}

fn grant(tx: &mut Tx<'_>, session: SessionId, inode: InodeId, xattrs: &mut DelegatedXattrs) -> Result<(), Fault> {
    let mut row = tree::existing(tx.view(), inode)?;
    if !row.xattrs.is_empty() {
        rows::xattrs(tx.view(), inode, &mut |name, value| {
            xattrs.push((inode, name, value));
            true
        })?;
    }
    if let Content::Directory { delegated_to, .. } = &mut row.content {
        *delegated_to = Some(session);
    }
    // Writing the row invalidates the caches of other sessions. A snapshot would show no difference.
    tx.put_without_pre_image(InodeRow::key(inode), &row)?;
    record(tx, session, inode)
}

pub(crate) fn record(tx: &mut Tx<'_>, session: SessionId, inode: InodeId) -> Result<(), Fault> {
    tx.put(DelegationRow::key(inode), &DelegationRow(session))?;
    tx.put(SessionDelegationRow::key(session, inode), &SessionDelegationRow)
}

pub(crate) fn give_back(tx: &mut Tx<'_>, client: &Client<'_>, inodes: &[InodeId]) -> Result<OpReply, Failure> {
    if inodes.len() > DELEGATED_MAX {
        let message = format!("cannot return more than {DELEGATED_MAX} delegations in one request");
        return Err(refuse(ErrorKind::Malformed, message));
    }
    for inode in inodes {
        release(tx, client.session, *inode)?;
    }
    Ok(OpReply::Done)
}

/// Ends the delegation of the inode if this session has it.
pub(crate) fn release(tx: &mut Tx<'_>, session: SessionId, inode: InodeId) -> Result<(), Fault> {
    if rows::delegation(tx.view(), inode)? == Some(session) {
        delete(tx, session, inode);
    }
    Ok(())
}

/// Ends the delegation of an inode that is deleted or moves to the trash.
pub(crate) fn forget(tx: &mut Tx<'_>, inode: InodeId) -> Result<(), Fault> {
    if let Some(session) = rows::delegation(tx.view(), inode)? {
        delete(tx, session, inode);
    }
    Ok(())
}

pub(crate) fn forget_session(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    for inode in rows::session_delegations(tx.view(), session)? {
        delete(tx, session, inode);
    }
    Ok(())
}

fn delete(tx: &mut Tx<'_>, session: SessionId, inode: InodeId) {
    tx.delete(DelegationRow::key(inode));
    tx.delete(SessionDelegationRow::key(session, inode));
}
