//! What `sync` removes from the target. Excluded entries stay, and so do the directories that hold them.

use std::ffi::{OsStr, OsString};
use std::path::Path;

use dfs_proto::{ErrorKind, FileKind, InodeId, trash};

use super::dir::{self, DEPTH_MAX, Dir};
use super::engine::Engine;
use super::progress::Action;
use super::temporary;
use super::tree::{Meta, Node};
use crate::error::{Failure, Result};

/// Files that are removed at once.
const BATCH: usize = 128;

/// Removes entries that the source does not have.
pub fn extraneous(engine: &Engine, dir: &Dir<'_>, entries: impl IntoIterator<Item = (OsString, Meta)>) {
    let Some(existing) = &dir.existing else { return };
    let is_root = engine.target.is_cluster() && existing.meta.id.1 == InodeId::ROOT.0;
    let mut entries: Vec<_> = entries.into_iter().collect();
    entries.retain(|(name, meta)| {
        !(is_root && name == trash::DIRECTORY
            || engine.options.filter.excludes(&dir.relative.join(name), meta.is_dir()))
    });
    entries.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
    if !entries.is_empty() {
        dir.target();
        remove_all(engine, existing, &dir.relative, entries.into_iter().map(Ok), dir.depth);
    }
}

/// Removes an entry whose name the source uses for another type. A directory with contents needs `--delete`.
pub fn obstacle(engine: &Engine, dir: &Dir<'_>, name: &OsStr, meta: Meta) -> Result {
    let Some(existing) = &dir.existing else { return Ok(()) };
    let node = Node { path: dir.path.join(name), meta };
    let not_empty = || Failure::of(ErrorKind::NotEmpty, "is a directory that is not empty").at(node.path.display());
    if node.meta.is_dir() && !engine.options.delete && !engine.target.first_names(&node).is_empty() {
        return Err(not_empty().hint("--delete replaces it"));
    }
    dir.target();
    if node.meta.is_dir() && !empty(engine, &node, &dir.relative.join(name), dir.depth) {
        return Err(not_empty());
    }
    if !engine.options.dry_run {
        engine.target.remove(existing, &[(name.to_owned(), node.meta.kind)]).remove(0)?;
    }
    engine.did(Action::Delete, &node.path);
    Ok(())
}

/// Returns whether the directory is empty now.
fn empty(engine: &Engine, dir: &Node, relative: &Path, depth: usize) -> bool {
    if depth >= DEPTH_MAX {
        engine.fail(Failure::failed(format!("is more than {DEPTH_MAX} levels deep")).at(dir.path.display()));
        return false;
    }
    if !engine.options.dry_run {
        dir::open_up(engine, dir);
    }
    remove_all(engine, dir, relative, engine.target.list(dir, &|_| true), depth + 1)
}

/// Returns whether all the entries are gone.
fn remove_all(
    engine: &Engine,
    dir: &Node,
    relative: &Path,
    entries: impl Iterator<Item = Result<(OsString, Meta)>>,
    depth: usize,
) -> bool {
    let (mut all_gone, mut batch) = (true, Vec::new());
    for entry in entries {
        if engine.bridge.check().is_err() {
            return false;
        }
        let Some((name, meta)) = engine.ok(entry) else {
            all_gone = false;
            continue;
        };
        let (relative, node) = (relative.join(&name), Node { path: dir.path.join(&name), meta });
        let is_excluded =
            temporary::parse(&name).is_none() && engine.options.filter.excludes(&relative, node.meta.is_dir());
        if is_excluded || node.meta.is_dir() && !empty(engine, &node, &relative, depth) {
            all_gone = false;
            continue;
        }
        batch.push((name, node.meta.kind));
        if batch.len() == BATCH {
            all_gone &= remove_batch(engine, dir, &std::mem::take(&mut batch));
        }
    }
    remove_batch(engine, dir, &batch) && all_gone
}

fn remove_batch(engine: &Engine, dir: &Node, batch: &[(OsString, FileKind)]) -> bool {
    let results = if engine.options.dry_run { vec![Ok(()); batch.len()] } else { engine.target.remove(dir, batch) };
    let mut all_gone = true;
    for ((name, _), result) in batch.iter().zip(results) {
        match engine.ok(result) {
            Some(()) => engine.did(Action::Delete, &dir.path.join(name)),
            None => all_gone = false,
        }
    }
    all_gone
}
