//! Concat: files move to the end of another file in one command. No byte is copied.

use std::collections::BTreeSet;

use dfs_proto::limits::{CONCAT_EXTENTS_MAX, CONCAT_SOURCES_MAX, FILE_MAX};
use dfs_proto::msg::gateway::Condition;
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, Extent, FileKind, InodeId, Name};

use crate::machine::apply::Client;
use crate::machine::command::Openers;
use crate::machine::ops::{fallocate, lease, unlink};
use crate::machine::permission::{self, EXECUTE, READ, WRITE};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::usage::{Usage, shifted};
use crate::machine::{grants, hashes, tree};
use crate::state::rows::{self, Content, FileSpan, InodeRow};

pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    sources: &[(InodeId, Name)],
) -> Result<OpReply, Failure> {
    let mut row = tree::live_inode(tx.view(), inode)?;
    let Content::File { size_bytes, mapped_bytes, replication } = row.content else {
        return Err(refuse(ErrorKind::InvalidArgument, "the target is not a regular file"));
    };
    permission::require(tx.view(), inode, &row, client.caller, WRITE)?;
    lease::take_over(tx, client.now, inode)?;
    let (extents, end) = collect(tx, client, FileSpan { inode, size_bytes }, sources)?;

    let mut usage = Usage::default();
    let grown = usage.write_all(tx, FileSpan { inode, size_bytes }, replication, &extents, mapped_bytes == 0)?;
    usage.settle(tx)?;
    let mapped_bytes = shifted(mapped_bytes, grown, "mapped bytes of a file")?;
    row.content = Content::File { size_bytes: end, mapped_bytes, replication };
    let (version_before, range) = (row.version, size_bytes..end);
    row.version += 1;
    grants::content_changed(tx, inode, &mut row)?;
    let ranges = std::slice::from_ref(&range);
    hashes::Change { inode, version_before, version_after: row.version, ranges, subtrees: &[] }.apply(tx)?;
    fallocate::touched(tx, client, inode, &mut row)?;
    tx.put(InodeRow::key(inode), &row)?;

    // The data of the sources lives on in the target, so the trash need not keep them.
    let remover = Client { knowledge: Some(Openers::UNDECIDED), ..*client };
    for (parent, name) in sources {
        unlink::apply_if(tx, &remover, *parent, name, Condition::Any, true)?;
    }
    Ok(OpReply::Attr(row.attr(inode)))
}

/// The extents of the sources at their offsets in the target, and the target's new size.
fn collect(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    target: FileSpan,
    sources: &[(InodeId, Name)],
) -> Result<(Vec<Extent>, u64), Failure> {
    if sources.is_empty() {
        return Err(refuse(ErrorKind::InvalidArgument, "there are no files to concatenate"));
    }
    if sources.len() > CONCAT_SOURCES_MAX {
        return Err(refuse(ErrorKind::TooBig, format!("cannot concatenate more than {CONCAT_SOURCES_MAX} files")));
    }
    let (mut extents, mut end, mut seen) = (Vec::new(), target.size_bytes, BTreeSet::from([target.inode]));
    for (parent, name) in sources {
        permission::require(tx.view(), *parent, &tree::directory(tx.view(), *parent)?, client.caller, EXECUTE)?;
        let entry = tree::entry(tx.view(), *parent, name)?;
        if entry.kind != FileKind::File {
            return Err(refuse(ErrorKind::InvalidArgument, format!("`{name}` is not a regular file")));
        }
        if !seen.insert(entry.inode) {
            return Err(refuse(ErrorKind::InvalidArgument, format!("`{name}` is the target or is listed twice")));
        }
        let row = tree::named_inode(tx.view(), &entry)?;
        permission::require(tx.view(), entry.inode, &row, client.caller, READ)?;
        lease::take_over(tx, client.now, entry.inode)?;
        let (source, start) = (row.span(entry.inode), end);
        end = start.saturating_add(source.size_bytes);
        if end > FILE_MAX {
            return Err(refuse(ErrorKind::FileTooLarge, format!("file too large: the limit is {FILE_MAX} bytes")));
        }
        rows::extents_past(tx.view(), source, 0, &mut |extent| {
            extents.push(Extent { file_offset: start + extent.file_offset, ..extent });
            extents.len() <= CONCAT_EXTENTS_MAX
        })?;
        if extents.len() > CONCAT_EXTENTS_MAX {
            return Err(refuse(ErrorKind::TooBig, format!("the files have more than {CONCAT_EXTENTS_MAX} extents")));
        }
    }
    Ok((crate::state::extents::coalesce(extents), end))
}

#[cfg(test)]
mod tests;
