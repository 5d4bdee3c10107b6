//! Lists junctions and targets.

use dfs_proto::msg::history::listed_directory;
use dfs_proto::msg::junctions::{CONTAINING_MAX, Junction, JunctionId, JunctionReply, Target};
use dfs_proto::trash::Removed;
use dfs_proto::{Caller, ErrorKind, InodeId, NodeId, SessionId, WireError};

use crate::machine::delegated::{self, Touched};
use crate::machine::history::places::{self, Viewer, joined};
use crate::machine::history::schedules::spanning;
use crate::machine::junctions::select_below;
use crate::machine::parents::DEPTH_MAX;
use crate::machine::scope::{self, Guard};
use crate::machine::tx::{Failure, settle};
use crate::machine::{links, pre_images};
use crate::state::rows::history::TombstoneRow;
use crate::state::rows::{self, RemovalRow, junctions};
use crate::state::view::{Fault, View};

/// A page ends when its entries exceed this size: a quarter of `CONTROL_FRAME_MAX`.
const PAGE_BYTES: usize = 256 << 10;

/// More than an entry's encoded size without its path.
const ENTRY_BYTES: usize = 512;

pub fn list(
    view: &dyn View,
    (key, caller): (NodeId, &Caller),
    top: InodeId,
    from: JunctionId,
) -> Result<Result<JunctionReply, WireError>, Fault> {
    settle(Guard::of_key(view, key, SessionId(0)).and_then(|guard| {
        let top = if top == InodeId::ROOT { Guard::root(guard.as_ref()) } else { top };
        scope::check_inode(view, key, top)??;
        let caller = &Guard::caller(guard.as_ref(), caller);
        if listed_directory(top).is_some() {
            return Ok(JunctionReply::List { list: Vec::new(), next: None });
        }
        places::require_reached_then(view, caller, top)?;
        match pre_images::seen(view, top)? {
            Some((snapshot_view, root)) => {
                let all = junctions::span(view, snapshot_view.snapshot())?.map(|row| row.junctions).unwrap_or_default();
                page(&snapshot_view, Viewer { root, caller }, all, from)
            }
            None => page(view, Viewer { root: top, caller }, junctions::stubs(view)?, from),
        }
    }))
}

fn page(view: &dyn View, viewer: Viewer<'_>, all: Vec<JunctionId>, from: JunctionId) -> Result<JunctionReply, Failure> {
    let (mut list, mut bytes) = (Vec::new(), 0);
    for id in select_below(view, viewer.root, all)?.into_iter().filter(|id| *id >= from) {
        if bytes > PAGE_BYTES {
            return Ok(JunctionReply::List { list, next: Some(id) });
        }
        let Some((parent, _)) = links::first_name(view, id.stub())? else { continue };
        let path = viewer.path(view, id.stub())?.map(|names| joined(&names)).filter(|path| path.len() <= PAGE_BYTES);
        bytes += ENTRY_BYTES + path.as_ref().map_or(0, Vec::len);
        list.push(Junction { id, parent, path });
    }
    Ok(JunctionReply::List { list, next: None })
}

/// The delegations whose holders may have moved a junction, or closed a directory above one.
pub fn delegations(view: &dyn View) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let inodes = spanning(view)?.into_iter().collect();
    delegated::in_the_way(view, rows::RECLAIM_QUEUE, &Touched { inodes, ..Touched::default() })
}

/// A confined key gets the targets in its reach, without the former paths, which may lie outside.
pub fn targets(view: &dyn View, key: NodeId, from: JunctionId) -> Result<JunctionReply, Fault> {
    let (mut list, mut bytes) = (Vec::new(), 0);
    let is_confined = scope::of_key(view, key)?.ok().is_none_or(|scope| scope.is_confined());
    for (id, mut row) in junctions::targets(view)?.into_iter().filter(|(id, _)| *id >= from) {
        if is_confined {
            if scope::check_inode(view, key, id.target())?.is_err() {
                continue;
            }
            (row.path, row.place) = (Vec::new(), (InodeId::ROOT, id.target_name()));
        }
        if bytes > PAGE_BYTES {
            return Ok(JunctionReply::Targets { list, next: Some(id) });
        }
        bytes += ENTRY_BYTES + row.path.len();
        list.push(Target { id, state: row.state, path: row.path, place: row.place, own_policy: row.own_policy });
    }
    Ok(JunctionReply::Targets { list, next: None })
}

pub fn containing(
    view: &dyn View,
    key: NodeId,
    directories: &[InodeId],
) -> Result<Result<JunctionReply, WireError>, Fault> {
    if directories.len() > CONTAINING_MAX {
        return Ok(Err(WireError::new(
            ErrorKind::Malformed,
            format!("more than {CONTAINING_MAX} inodes in one query"),
        )));
    }
    let find = |directory: &InodeId| match scope::check_inode(view, key, *directory)? {
        Ok(()) => junction_of(view, *directory),
        Err(_) => Ok(None),
    };
    let found = directories.iter().map(find).collect::<Result<_, Fault>>()?;
    Ok(Ok(JunctionReply::Containing(found)))
}

fn junction_of(view: &dyn View, mut directory: InodeId) -> Result<Option<JunctionId>, Fault> {
    for _ in 0..DEPTH_MAX {
        let above = match links::first_name(view, directory)? {
            _ if JunctionId::of_target(directory).is_some() => break,
            Some((bin, name)) if links::is_bin(view, bin)? => Removed::parse(&name).map(|removed| removed.parent),
            Some((parent, _)) => Some(parent),
            None => match rows::get(view, &RemovalRow::key(directory))? {
                Some(detached) => Some(detached.parent),
                None => rows::get(view, &TombstoneRow::key(directory))?.map(|row| row.parent),
            },
        };
        let Some(above) = above else { break };
        directory = above;
    }
    Ok(JunctionId::of_target(directory))
}
