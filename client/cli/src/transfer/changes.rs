//! A source that programs use during the copy. A file that changed while it was read is copied again. An entry that has
//! vanished is reported, but is no error.

use std::path::Path;
use std::time::Duration;

use dfs_proto::FileKind;

use super::engine::Engine;
use super::tree::{Access, Meta, Node, Tree};
use super::work::{Item, is_exists};
use crate::error::{Exit, Failure, Result};

/// The pauses before the second and the third attempt at a file, in which a program can finish saving it.
pub const PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(1)];

const KIND: &str = "source_changed";

pub fn changed(path: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Failed, KIND, "changed while it was being copied")
        .at(path)
        .hint("stop the program that writes to it, or copy from a snapshot")
}

pub fn is_changed(failure: &Failure) -> bool {
    failure.kind() == KIND
}

/// Whether the removal or replacement of a source can have caused this failure.
pub fn may_explain(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::NotFound | Exit::Failed) && !is_exists(failure) && !super::space::is_full(failure)
}

/// Whether the path of a directory leads to another file now, or to none.
pub fn has_left(tree: &dyn Tree, dir: &Node) -> bool {
    let is_file = |path: &Path| matches!(tree.resolve(path), Ok(Some(found)) if !found.meta.is_dir());
    match tree.resolve(&dir.path) {
        Ok(now) => now.is_none_or(|now| (now.meta.id, now.meta.born) != (dir.meta.id, dir.meta.born)),
        Err(failure) => failure.exit == Exit::Failed && dir.path.ancestors().any(is_file),
    }
}

/// What has become of an entry since the walk found it.
enum Fate {
    InPlace,
    Replaced(Meta),
    Gone,
}

/// An operand counts as in place, so its failure stays an error.
fn fate(engine: &Engine, item: &Item<'_>, failure: &Failure) -> Fate {
    let Some(dir) = &item.dir.source else { return Fate::InPlace };
    let old = &item.entry.meta;
    // A file that was missing may have been moved back, or a new one may have got its inode number.
    let is_same = |now: &Meta| now.id == old.id && (failure.exit != Exit::NotFound || now.ctime == old.ctime);
    match engine.source.child(dir, &item.entry.source) {
        Ok(Some(now)) if is_same(&now.meta) => Fate::InPlace,
        Ok(Some(now)) => Fate::Replaced(now.meta),
        Ok(None) => Fate::Gone,
        Err(_) if has_left(&*engine.source, dir) => Fate::Gone,
        Err(_) => Fate::InPlace,
    }
}

pub fn has_vanished(engine: &Engine, item: &Item<'_>, failure: &Failure) -> bool {
    may_explain(failure)
        && match fate(engine, item, failure) {
            Fate::InPlace => false,
            // The last attempt may have read the replacement.
            Fate::Replaced(_) => !is_changed(failure),
            Fate::Gone => true,
        }
}

/// Whether another attempt at a regular file may succeed. If a program has replaced the file, the item takes the new one.
pub fn should_repeat<T>(engine: &Engine, item: &mut Item<'_>, outcome: &Result<T>) -> bool {
    let Err(failure) = outcome else { return false };
    let is_stream = item.is_streamed(engine) || matches!(item.entry.meta.access, Access::Stream | Access::Stdin);
    if is_stream || !may_explain(failure) {
        return false;
    }
    match fate(engine, item, failure) {
        Fate::InPlace => is_changed(failure),
        // The other names of the old file must not become links to the new one.
        Fate::Replaced(meta) if meta.kind == FileKind::File && item.role.is_none() => {
            item.entry.meta = meta;
            true
        }
        Fate::Replaced(_) | Fate::Gone => false,
    }
}
