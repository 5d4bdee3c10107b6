//! Applies the table of reserved names to the two sides of a copy. Either can be a mount.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use dfs_client::files::reserved::{Purpose, Reserved};
use dfs_proto::InodeId;

use super::engine::Engine;
use super::tree::Meta;

/// Why the copy leaves out this entry of a source directory.
pub fn in_source(engine: &Engine, dir: &Meta, name: &OsStr, meta: &Meta) -> Option<Reserved> {
    // A local copy of a history must not get into a bucket, whose own history a mount does not list.
    let applies = |reserved: &Reserved| {
        engine.overlap.is_dfs(&*engine.source, dir) || *reserved == Reserved::S3History && !engine.overlap.is_backup()
    };
    classify(Purpose::Copy, dir, name, meta).filter(applies)
}

/// Why the copy neither changes nor deletes this entry of a target directory.
pub fn in_target(engine: &Engine, dir: &Meta, name: &OsStr, meta: &Meta) -> Option<Reserved> {
    classify(Purpose::Change, dir, name, meta).filter(|_| engine.overlap.is_dfs(&*engine.target, dir))
}

fn classify(purpose: Purpose, dir: &Meta, name: &OsStr, meta: &Meta) -> Option<Reserved> {
    let suspected = purpose.suspects(InodeId(dir.id.1), name.as_bytes());
    suspected.filter(|reserved| reserved.fits(meta.kind, meta.uid, meta.mode))
}
