//! Undelegate: a session returns its delegations on directories, and on files that had a journal.

use dfs_proto::ErrorKind;
use dfs_proto::InodeId;
use dfs_proto::limits::BATCH_STEPS_MAX;
use dfs_proto::msg::meta::OpReply;

use crate::machine::apply::Client;
use crate::machine::ops::delegate;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, Content, InodeRow, JournalRow};

pub(crate) fn apply(tx: &mut Tx<'_>, client: &Client<'_>, inodes: &[InodeId]) -> Result<OpReply, Failure> {
    if inodes.len() > BATCH_STEPS_MAX {
        return Err(refuse(
            ErrorKind::Malformed,
            format!("cannot share more than {BATCH_STEPS_MAX} directories and files in one request"),
        ));
    }
    for inode in inodes {
        if rows::journal(tx.view(), *inode)?.is_some_and(|journal| journal.session == client.session) {
            tx.delete(JournalRow::key(*inode));
        }
        // Skip inodes that are deleted, or whose delegation was returned already.
        let Some(mut row) = rows::inode(tx.view(), *inode)? else { continue };
        // The end of a file's journal must leave the file in the session's copy of its directory.
        if !matches!(row.content, Content::File { .. }) {
            delegate::release(tx, client.session, *inode)?;
        }
        if row.delegated_to() == Some(client.session)
            && let Content::Directory { delegated_to, .. } = &mut row.content
        {
            *delegated_to = None;
            tx.put(InodeRow::key(*inode), &row)?;
        }
    }
    Ok(OpReply::Done)
}
