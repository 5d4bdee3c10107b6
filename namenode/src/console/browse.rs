//! Reads a path for the file browser from this namenode's own state. It takes no session and recalls no delegation, so
//! changes that a mount has not sent yet do not show.

use std::sync::Arc;

use dfs_console::{Content, Found};
use dfs_meta::inspect::{junctions, query};
use dfs_meta::{Fault, View};
use dfs_proto::msg::junctions::{JunctionId, JunctionReply};
use dfs_proto::msg::meta::{Answer, DirPage, Query};
use dfs_proto::{Caller, ErrorKind, FileKind, InodeId, Name, NodeId, WireError};

use crate::namenode::Namenode;
use crate::server::admin::mark_damaged;

const ENTRIES_PER_PAGE: u32 = 500;

pub async fn browse(namenode: &Arc<Namenode>, path: Vec<Name>, after: u64) -> Result<Found, WireError> {
    namenode.read_long_with(move |me, view| find(me, view, path, after)).await?
}

type Paths = Vec<(JunctionId, Vec<u8>)>;

/// All junctions with their absolute paths.
pub fn junctions(view: &dyn View) -> Result<Result<Paths, WireError>, Fault> {
    let (mut all, mut position) = (Vec::new(), Some(JunctionId(0)));
    while let Some(from) = position {
        match junctions::list(view, (NodeId(0), &Caller::ROOT), InodeId::ROOT, from)? {
            Ok(JunctionReply::List { list, next }) => {
                all.extend(list.into_iter().filter_map(|it| Some((it.id, [b"/", &it.path?[..]].concat()))));
                position = next;
            }
            other => return Ok(Err(other.err().unwrap_or_else(unexpected))),
        }
    }
    Ok(Ok(all))
}

fn unexpected() -> WireError {
    WireError::new(ErrorKind::Internal, "a query returned an unexpected answer")
}

fn find(namenode: &Namenode, view: &dyn View, path: Vec<Name>, after: u64) -> Result<Result<Found, WireError>, Fault> {
    let mut found = query::inspect(view, &Query::GetAttr { inode: InodeId::ROOT })?;
    for name in path {
        let Ok(Answer::Attr(parent)) = &found else { break };
        found = query::inspect(view, &Query::Lookup { parent: parent.inode, name })?;
    }
    let attr = match found {
        Ok(Answer::Attr(attr)) => attr,
        other => return Ok(Err(other.err().unwrap_or_else(unexpected))),
    };
    let inode = attr.inode;
    let page = match attr.kind {
        FileKind::Directory => {
            match query::inspect(view, &Query::ReadDir { inode, after, limit: ENTRIES_PER_PAGE, attrs: false })? {
                Ok(Answer::Page(page)) => Ok(entries(view, page)?),
                other => Err(other.err().unwrap_or_else(unexpected)),
            }
        }
        FileKind::Symlink => match query::inspect(view, &Query::ReadLink { inode })? {
            Ok(Answer::Target(target)) => Ok((Content::Target(target), None)),
            other => Err(other.err().unwrap_or_else(unexpected)),
        },
        FileKind::File => match query::file_info_page(view, inode, after, &|node| namenode.liveness(node))? {
            Ok((info, next)) => {
                let chunks: Vec<_> = info.chunks.iter().map(|chunk| chunk.chunk).collect();
                let stripes = crate::server::stripes::describe(namenode, view, &chunks, None)?;
                Ok((Content::Chunks(mark_damaged(namenode, info), stripes), next))
            }
            Err(error) => Err(error),
        },
        _ => Ok((Content::None, None)),
    };
    Ok(page.map(|(content, next)| Found { attr, content, next }))
}

/// Asks for each entry's attributes, because a listing of `/.snapshots` has none.
fn entries(view: &dyn View, page: DirPage) -> Result<(Content, Option<u64>), Fault> {
    let next = page.entries.last().map(|entry| entry.cookie).filter(|_| !page.end);
    let mut entries = Vec::with_capacity(page.entries.len());
    for entry in page.entries {
        if let Ok(Answer::Attr(attr)) = query::inspect(view, &Query::GetAttr { inode: entry.inode })? {
            entries.push((entry.name, attr));
        }
    }
    Ok((Content::Entries(entries), next))
}
