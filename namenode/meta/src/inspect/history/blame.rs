//! Shows all records of the change feed, with their authors, to an administrator.

use dfs_proto::msg::blame::{AuthoredChange, BlamePage};
use dfs_proto::msg::history::Cursor;
use dfs_proto::{ErrorKind, InodeId, Name, WireError};

use super::{PAGE, PAGE_BYTES};
use crate::machine::feed;
use crate::machine::tx::{Failure, refuse, settle};
use crate::state::rows;
use crate::state::rows::feed::{AuthorRow, ChangeRow, Place};
use crate::state::view::{Fault, View};

/// Without a cursor, the page begins at the oldest record.
pub fn blame(view: &dyn View, from: Option<Cursor>) -> Result<Result<BlamePage, WireError>, Fault> {
    settle(page(view, from))
}

fn page(view: &dyn View, from: Option<Cursor>) -> Result<BlamePage, Failure> {
    let feed = super::feed::require_on(view)?;
    let mut at = from.unwrap_or(Cursor { generation: feed.generation, next: feed.first });
    if at.generation != feed.generation || !(feed.first..=feed.next).contains(&at.next) {
        return Err(refuse(ErrorKind::Stale, "the change feed has dropped records while they were being read"));
    }
    let (mut list, mut bytes) = (Vec::new(), 0);
    while at.next < feed.next && list.len() < PAGE && bytes <= PAGE_BYTES {
        let (record, about) = (feed::record(view, at.next)?, rows::get(view, &AuthorRow::key(at.next))?);
        let is_continuous = about.as_ref().is_some_and(|row| row.generation == feed.generation);
        let (author, exchanged) = about.map(|row| (row.author, row.exchanged)).unwrap_or_default();
        let key_name = match author.as_ref().and_then(|author| author.key) {
            Some(key) => rows::key_info(view, key)?.map(|info| info.name),
            None => None,
        };
        bytes += rows::encode(&record)?.len() + key_name.as_ref().map_or(0, String::len);
        bytes += author.as_ref().map_or(0, |author| author.client.len());
        let ChangeRow { time, action, inode, kind, place, from } = record;
        let is_cut = from.iter().chain([&place]).any(|place| place.cut_at.is_some());
        let (place, from) = (levels(place), from.map(levels));
        list.push(AuthoredChange {
            time,
            action,
            inode,
            kind,
            place,
            from,
            is_cut,
            exchanged,
            author,
            key_name,
            is_continuous,
        });
        at.next += 1;
    }
    Ok(BlamePage { list, next: (at.next < feed.next).then_some(at) })
}

fn levels(place: Place) -> Vec<(InodeId, Name)> {
    place.levels.into_iter().map(|level| (level.directory, level.name)).collect()
}
