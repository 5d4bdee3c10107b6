//! The cluster's records of delegation tokens: empty files whose modification time is the token's expiry.

use std::time::Duration;

use dfs_client::{Attr, Caller, Dfs, FileKind, InodeId, Name, NewNode, Result, SetAttr};
use ring::digest::{SHA256, digest};
use tracing::warn;

use crate::auth::now_ms;
use crate::checksum::hex;
use crate::fs::own::{ensure, ensure_private, next_entries, private, trusted, unless_raced, unlink};
use crate::fs::set_time;

pub const DIRECTORY: &str = dfs_client::files::reserved::HDFS_TOKENS;
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);
/// Covers the differences between clocks, and a record whose expiry is being set.
const KEEP_EXPIRED_MS: u64 = 600_000;

pub struct Record {
    pub inode: InodeId,
    pub expiry_ms: u64,
}

impl Record {
    fn of(file: &Attr) -> Record {
        Record { inode: file.inode, expiry_ms: file.mtime.as_millis().max(0) as u64 }
    }
}

pub async fn create(dfs: &Dfs, identifier: &[u8]) -> Result<InodeId> {
    let dir = ensure_private(dfs, DIRECTORY).await?;
    Ok(ensure(dfs, dir, &name(identifier), NewNode::File, 0o600).await?.inode)
}

pub async fn find(dfs: &Dfs, identifier: &[u8]) -> Result<Option<Record>> {
    let path = [Name::new(DIRECTORY)?, Name::new(name(identifier))?];
    let resolved = dfs.resolve_from(&Caller::ROOT, InodeId::ROOT, &path, None).await?;
    resolved.attrs.get(1).map(|dir| trusted(dir, DIRECTORY)).transpose()?;
    Ok(resolved.target().map(Record::of))
}

/// Returns whether the record still exists.
pub async fn set_expiry(dfs: &Dfs, record: InodeId, expiry_ms: u64) -> Result<bool> {
    let set = SetAttr { mtime: set_time(expiry_ms as i64), ..SetAttr::default() };
    Ok(unless_raced(dfs.setattr(&Caller::ROOT, record, set, None).await)?.is_some())
}

/// Bypasses the trash, from which a cancelled token could return.
pub async fn remove(dfs: &Dfs, identifier: &[u8]) -> Result<()> {
    let Some(dir) = private(dfs, DIRECTORY).await? else { return Ok(()) };
    unlink(dfs, dir, &Name::new(name(identifier))?).await
}

/// Runs until it is dropped.
pub async fn keep_sweeping(dfs: &Dfs) {
    loop {
        if let Err(error) = sweep(dfs).await {
            warn!(%error, "cannot remove the records of expired delegation tokens");
        }
        tokio::time::sleep(SWEEP_INTERVAL).await;
    }
}

async fn sweep(dfs: &Dfs) -> Result<()> {
    let Some(dir) = private(dfs, DIRECTORY).await? else { return Ok(()) };
    // The time precedes the listing, so that a slow pass cannot remove a record that was renewed meanwhile.
    let (mut after, limit_ms) = (Some(Vec::new()), now_ms().saturating_sub(KEEP_EXPIRED_MS));
    while after.is_some() {
        for entry in next_entries(dfs, dir, FileKind::File, &mut after).await? {
            if is_record(entry.name.as_bytes()) && Record::of(&entry.attr).expiry_ms < limit_ms {
                unlink(dfs, dir, &entry.name).await?;
            }
        }
    }
    Ok(())
}

fn name(identifier: &[u8]) -> String {
    hex(digest(&SHA256, identifier).as_ref())
}

fn is_record(name: &[u8]) -> bool {
    name.len() == 2 * SHA256.output_len() && name.iter().all(u8::is_ascii_hexdigit)
}
