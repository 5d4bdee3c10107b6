//! The BLAKE3 hash of a file.

use dfs_proto::content_hash::{self, FileHashes, Span, Subtree};
use dfs_proto::msg::meta::{Answer, Query};
use dfs_proto::{Caller, ErrorKind, InodeId};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::error::{Error, Result, expect_reply};
use crate::inode::content_hash::hash_zeros;
use crate::mode::OpenMode;

const READ_BYTES: u64 = 1 << 20;

impl Dfs {
    /// Returns the BLAKE3 hash of a regular file, including this client's earlier writes.
    ///
    /// Writers record parts of the hash as they commit. This method reads only the ranges for which nothing is recorded, so
    /// it reads no data of a file that was written sequentially.
    ///
    /// # Errors
    /// `AccessDenied` if the caller may not read the file, `IsADirectory` or `InvalidArgument` if it is not a regular
    /// file, and the errors of [`File::read`].
    pub async fn content_hash(&self, caller: &Caller, inode: InodeId) -> Result<[u8; 32]> {
        let recorded = self.recorded_hashes(caller, inode).await?;
        if let Some(hash) = content_hash::file_hash(recorded.size_bytes, &recorded.subtrees) {
            return Ok(hash);
        }
        let file = self.open(caller, inode, OpenMode::READ).await?;
        if !recorded.subtrees.is_empty() {
            let subtrees = complete(&file, &recorded, false).await?;
            if let Some(hash) = self.hash_if_unchanged(caller, &file, &recorded, subtrees.as_deref()).await? {
                return Ok(hash);
            }
        }
        hash_to_end(&file).await
    }

    /// Reads a whole file, compares it with its recorded hash values, and returns its BLAKE3 hash.
    ///
    /// # Errors
    /// `Corrupt` if a recorded value does not match the data, `Unavailable` if the file changed during the comparison, and
    /// the errors of [`Dfs::content_hash`].
    pub async fn verify_content_hash(&self, caller: &Caller, inode: InodeId) -> Result<[u8; 32]> {
        let recorded = self.recorded_hashes(caller, inode).await?;
        let file = self.open(caller, inode, OpenMode::READ).await?;
        if recorded.subtrees.is_empty() {
            return hash_to_end(&file).await;
        }
        let read = complete(&file, &recorded, true).await?;
        let Some(hash) = self.hash_if_unchanged(caller, &file, &recorded, read.as_deref()).await? else {
            let error = Error::new(ErrorKind::Unavailable, "the file changed while it was being verified");
            return Err(error.with_hint("try again when no program is writing to it"));
        };
        let spans = content_hash::spans(recorded.size_bytes, &recorded.subtrees);
        let mut compared = spans.iter().zip(read.iter().flatten());
        match compared.find(|((_, value), read)| value.is_some_and(|value| value != read.value)) {
            None => Ok(hash),
            Some(((span, _), _)) => {
                let (start, end, hash) = (span.offset, span.end(), blake3::Hash::from(hash));
                let message = format!(
                    "the recorded hash of bytes {start} to {end} does not match the data, whose hash is {hash}"
                );
                Err(Error::new(ErrorKind::Corrupt, message).with_hint("restore the file from a good copy"))
            }
        }
    }

    async fn recorded_hashes(&self, caller: &Caller, inode: InodeId) -> Result<FileHashes> {
        let dfs = self.at(inode).await?;
        if let Some(file) = dfs.client.writes.dirty_file(inode) {
            dfs.client.flush(&file, dfs.client.deadline()).await?;
        }
        let reply = dfs.client.query(caller, Query::Hashes { inode }).await?;
        expect_reply!(reply, Answer::Hashes(hashes) => hashes, "Hashes")
    }

    /// Merges the subtrees, unless the file has changed since its values were fetched.
    async fn hash_if_unchanged(
        &self,
        caller: &Caller,
        file: &File,
        recorded: &FileHashes,
        subtrees: Option<&[Subtree]>,
    ) -> Result<Option<[u8; 32]>> {
        let now = self.recorded_hashes(caller, file.inode()).await?;
        let unchanged = now.version == recorded.version && file.attr().version == recorded.version;
        Ok(subtrees.filter(|_| unchanged).and_then(|subtrees| content_hash::file_hash(recorded.size_bytes, subtrees)))
    }
}

/// One subtree for each span of the file. Reads the spans that have no recorded value, or all. `None` if the file has shrunk.
async fn complete(file: &File, recorded: &FileHashes, read_all: bool) -> Result<Option<Vec<Subtree>>> {
    let mut subtrees = Vec::new();
    for (span, value) in content_hash::spans(recorded.size_bytes, &recorded.subtrees) {
        if let Some(value) = value.filter(|_| !read_all) {
            subtrees.push(Subtree { span, value });
            continue;
        }
        let mut hasher = span.hasher();
        if hash_range(file, &mut hasher, span.offset, span.end()).await? < span.end() {
            return Ok(None);
        }
        subtrees.push(span.finish(&hasher));
    }
    Ok(Some(subtrees))
}

async fn hash_to_end(file: &File) -> Result<[u8; 32]> {
    let mut hasher = Span::root(0).hasher();
    hash_range(file, &mut hasher, 0, file.attr().size_bytes).await?;
    Ok(hasher.finalize().into())
}

/// Hashes the bytes from `at` to `end`, without reading holes. Returns where it stopped: before `end` if the file is shorter.
async fn hash_range(file: &File, hasher: &mut blake3::Hasher, mut at: u64, end: u64) -> Result<u64> {
    while at < end {
        let data = file.seek_data(at).await?;
        let hole_end = data.unwrap_or_else(|| file.attr().size_bytes).min(end);
        while at < hole_end {
            let len = (hole_end - at).min(READ_BYTES);
            hash_zeros(hasher, len);
            at += len;
            tokio::task::yield_now().await;
        }
        if at == end || data.is_none() {
            break;
        }
        let bytes = file.read(at, (end - at).min(READ_BYTES) as usize).await?;
        if bytes.is_empty() {
            break;
        }
        hasher.update(&bytes);
        at += bytes.len() as u64;
    }
    Ok(at)
}
