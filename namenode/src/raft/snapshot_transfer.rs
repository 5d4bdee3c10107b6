//! Sends a snapshot from the leader to a follower that needs purged log entries.
//!
//! One stream carries an offer that lists the files, and then their bytes. The receiver verifies and syncs each file
//! before it installs anything. It keeps the table files of an interrupted transfer, and the next transfer leaves them
//! out.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use dfs_proto::{ErrorKind, WireError};
use dfs_rpc::{Connection, RecvStream, RpcError, SendStream};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::network::{RaftReply, RaftRequest};
use super::types::{Raft, Snapshot, SnapshotMeta, SnapshotResponse, Vote};
use crate::store::files::sync_dir;

/// Bytes read, hashed and sent in one piece.
const PIECE: usize = 256 << 10;
/// A transfer that makes no progress for this long fails.
const STALL: Duration = Duration::from_secs(15);
/// How long the receiver may take to install what it has received.
const INSTALL_DEADLINE: Duration = Duration::from_secs(120);
/// The further time for each file, which the receiver links and opens.
const INSTALL_PER_FILE: Duration = Duration::from_millis(200);
/// The most files in one snapshot. RocksDB's table files are at least a few MiB each.
const FILES_MAX: usize = 16_384;

pub type Digests = BTreeSet<[u8; 32]>;

/// The name, device, inode number, length and modification time of a table file.
type TableFile = (String, u64, u64, u64, SystemTime);

/// The digests of the table files in the last offer. Those never change, and later snapshots link to most of them.
static HASHED: Mutex<BTreeMap<TableFile, [u8; 32]>> = Mutex::new(BTreeMap::new());

/// The description of a snapshot, which precedes its bytes.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SnapshotOffer {
    pub(super) vote: Vote,
    meta: SnapshotMeta,
    files: Vec<OfferedFile>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OfferedFile {
    name: String,
    len: u64,
    digest: [u8; 32],
}

/// Sends a snapshot, and returns the follower's response after the installation.
///
/// # Errors
/// `Timeout` if the transfer stalls, `Refused` with the follower's reason, or the stream's error.
pub async fn send(connection: &Connection, vote: Vote, snapshot: &Snapshot) -> Result<SnapshotResponse, RpcError> {
    let dir = snapshot.snapshot.db();
    let list_dir = dir.clone();
    let files = tokio::task::spawn_blocking(move || list(&list_dir))
        .await
        .map_err(|e| disk(&dir, e))?
        .map_err(|e| disk(&dir, e))?;
    let mut skipped = ask_for_kept(connection).await?;
    skipped = files.iter().map(|file| file.digest).filter(|digest| skipped.contains(digest)).collect();
    let missing: Vec<_> = files.iter().filter(|file| !skipped.contains(&file.digest)).collect();
    let bytes: u64 = missing.iter().map(|file| file.len).sum();
    tracing::info!(
        peer = %connection.peer().id, snapshot = %snapshot.meta, files = missing.len(),
        skipped = skipped.len(), bytes,
        "sending a Raft snapshot"
    );
    let (mut stream, mut recv) = connection.open().await?;
    let offer = SnapshotOffer { vote, meta: snapshot.meta.clone(), files: files.clone() };
    let request =
        if skipped.is_empty() { RaftRequest::Snapshot(offer) } else { RaftRequest::RestOfSnapshot(offer, skipped) };
    moving(stream.send(&request)).await?;
    for file in missing {
        send_file(&mut stream, &dir.join(&file.name), file.len).await?;
    }
    stream.finish();
    let deadline = INSTALL_DEADLINE + INSTALL_PER_FILE * files.len() as u32;
    let reply = tokio::time::timeout(deadline, recv.recv::<Result<RaftReply, WireError>>())
        .await
        .map_err(|_| RpcError::Timeout(deadline.as_millis()))??;
    match reply.map_err(RpcError::Refused)? {
        RaftReply::Snapshot(response) => Ok(response),
        _ => Err(RpcError::Malformed("unexpected reply to a Raft snapshot".into())),
    }
}

async fn ask_for_kept(connection: &Connection) -> Result<Digests, RpcError> {
    let (mut stream, mut recv) = connection.open().await?;
    moving(stream.send(&RaftRequest::KeptFiles)).await?;
    stream.finish();
    match moving(recv.recv::<Result<RaftReply, WireError>>()).await?.map_err(RpcError::Refused)? {
        RaftReply::KeptFiles(digests) => Ok(digests),
        _ => Err(RpcError::Malformed("unexpected reply about the files of a Raft snapshot".into())),
    }
}

/// The digests of the files that this node has kept from an interrupted transfer.
pub async fn kept(raft: &Raft) -> Result<Digests, WireError> {
    let files = raft.begin_receiving_snapshot().await.map_err(|e| internal(e.to_string()))?;
    Ok(digests_in(&files.kept()))
}

fn digests_in(kept: &Path) -> Digests {
    let names = std::fs::read_dir(kept).into_iter().flatten().flatten().map(|entry| entry.file_name());
    names
        .filter_map(|name| blake3::Hash::from_hex(name.as_encoded_bytes()).ok())
        .map(Into::into)
        .take(FILES_MAX)
        .collect()
}

fn is_table(name: &str) -> bool {
    name.ends_with(".sst")
}

/// Lists the files of a checkpoint with their lengths and digests.
fn list(dir: &Path) -> std::io::Result<Vec<OfferedFile>> {
    let mut files = Vec::new();
    let (mut hashed, mut tables) = (HASHED.lock(), BTreeMap::new());
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().into_string().map_err(|_| std::io::Error::other("a file name is not UTF-8"))?;
        // RocksDB creates this lock file whenever the checkpoint is opened.
        if name == "LOCK" {
            continue;
        }
        let found = entry.metadata()?;
        let identity = (name.clone(), found.dev(), found.ino(), found.len(), found.modified()?);
        let digest = match hashed.get(&identity) {
            Some(digest) => *digest,
            None => blake3::Hasher::new().update_reader(std::fs::File::open(entry.path())?)?.finalize().into(),
        };
        tables.extend(is_table(&name).then_some((identity, digest)));
        files.push(OfferedFile { name, len: found.len(), digest });
    }
    *hashed = tables;
    Ok(files)
}

async fn send_file(stream: &mut SendStream, path: &Path, len: u64) -> Result<(), RpcError> {
    let mut file = File::open(path).await.map_err(|e| disk(path, e))?;
    let mut left = len;
    while left > 0 {
        let mut piece = vec![0; PIECE.min(usize::try_from(left).unwrap_or(PIECE))];
        file.read_exact(&mut piece).await.map_err(|e| disk(path, e))?;
        left -= piece.len() as u64;
        moving(stream.send_raw(Bytes::from(piece))).await?;
    }
    Ok(())
}

/// Receives the files of an offer into a new directory, and verifies and syncs them.
///
/// # Errors
/// `Malformed` for an invalid offer or bytes that do not match it, `Timeout` if the transfer stalls, and `Internal` if
/// the disk fails.
pub async fn receive(
    raft: &Raft,
    offer: SnapshotOffer,
    skipped: &Digests,
    recv: &mut RecvStream,
) -> Result<(Vote, Snapshot), WireError> {
    if offer.files.len() > FILES_MAX || offer.files.iter().any(|file| !is_plain_name(&file.name)) {
        return Err(WireError::new(
            ErrorKind::Malformed,
            "the Raft snapshot lists too many files or an invalid file name",
        ));
    }
    let files = raft.begin_receiving_snapshot().await.map_err(|e| internal(e.to_string()))?;
    let (dir, kept) = (files.db(), files.kept());
    let failed = |e: std::io::Error| internal(format!("{}: {e}", kept.display()));
    let kept_as = |digest: [u8; 32]| kept.join(blake3::Hash::from_bytes(digest).to_string());
    tokio::fs::create_dir_all(&kept).await.map_err(failed)?;
    for unused in &digests_in(&kept) - skipped {
        tokio::fs::remove_file(kept_as(unused)).await.map_err(failed)?;
    }
    for file in &offer.files {
        let path = dir.join(&file.name);
        if skipped.contains(&file.digest) {
            tokio::fs::hard_link(kept_as(file.digest), path).await.map_err(failed)?;
            continue;
        }
        receive_file(recv, path.clone(), file).await?;
        if is_table(&file.name) {
            // Without hard links, an interrupted transfer starts again.
            let _ = tokio::fs::hard_link(path, kept_as(file.digest)).await;
        }
    }
    sync_dir(&dir).map_err(|e| internal(e.to_string()))?;
    tracing::info!(snapshot = %offer.meta, files = offer.files.len(), "Raft snapshot received");
    Ok((offer.vote, Snapshot { meta: offer.meta, snapshot: files }))
}

async fn receive_file(recv: &mut RecvStream, path: PathBuf, offered: &OfferedFile) -> Result<(), WireError> {
    let failed = |e: std::io::Error| internal(format!("{}: {e}", path.display()));
    let mut file = File::create(&path).await.map_err(failed)?;
    let mut hasher = blake3::Hasher::new();
    let mut left = offered.len;
    while left > 0 {
        let max = PIECE.min(usize::try_from(left).unwrap_or(PIECE));
        let piece = moving(recv.read_chunk(max)).await.map_err(|error| error.to_wire())?;
        let piece = piece.ok_or_else(|| WireError::new(ErrorKind::Malformed, "the Raft snapshot is truncated"))?;
        hasher.update(&piece);
        file.write_all(&piece).await.map_err(failed)?;
        left -= piece.len() as u64;
    }
    file.flush().await.map_err(failed)?;
    file.sync_all().await.map_err(failed)?;
    if hasher.finalize() != blake3::Hash::from_bytes(offered.digest) {
        return Err(WireError::new(ErrorKind::Malformed, format!("{} was corrupted in transit", offered.name)));
    }
    Ok(())
}

/// A name from a peer becomes a local file name, so it must not point outside the directory.
fn is_plain_name(name: &str) -> bool {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    !name.is_empty() && name.len() <= 128 && name.bytes().all(plain) && !name.starts_with('.')
}

async fn moving<T>(step: impl Future<Output = Result<T, RpcError>>) -> Result<T, RpcError> {
    tokio::time::timeout(STALL, step).await.unwrap_or(Err(RpcError::Timeout(STALL.as_millis())))
}

fn disk(path: &Path, error: impl ToString) -> RpcError {
    RpcError::Io { what: path.display().to_string(), reason: error.to_string() }
}

fn internal(reason: String) -> WireError {
    WireError::new(ErrorKind::Internal, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_cannot_leave_the_folder() {
        for bad in ["", ".", "..", "../CURRENT", "a/b", "a\0b", ".hidden"] {
            assert!(!is_plain_name(bad), "{bad:?}");
        }
        assert!(is_plain_name("000012.sst") && is_plain_name("MANIFEST-000005") && is_plain_name("OPTIONS-000007"));
    }
}
