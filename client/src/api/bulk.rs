//! Requests for programs that go through a whole tree once.

use std::collections::HashMap;

use dfs_proto::limits::{OPEN_AHEAD_MAX, READDIR_PAGE_MAX};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::{Answer, DirPage, OpenedFile, Query};
use dfs_proto::{Caller, InodeId};

use crate::api::crossing::Silence;
use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::error::{Result, unexpected_answer};
use crate::mode::OpenMode;

impl Dfs {
    /// As [`Dfs::read_dir`] with the largest page, but the client does not cache the entries, and the leader does not
    /// have to track them. With `attrs`, it fails if the group of a junction in the page does not answer.
    pub async fn scan_dir(&self, caller: &Caller, inode: InodeId, after: u64, attrs: bool) -> Result<DirPage> {
        let dfs = self.at(inode).await?;
        let query = Query::ReadDir { inode, after, limit: READDIR_PAGE_MAX, attrs };
        let Answer::Page(mut page) = dfs.client.query(caller, query).await? else {
            return Err(unexpected_answer("ReadDir"));
        };
        for entry in &mut page.entries {
            entry.attr = entry.attr.take().map(|attr| dfs.client.merged(attr));
        }
        self.cross_page(caller, inode, &mut page, Silence::Fails).await?;
        Ok(page)
    }

    /// Opens regular files for reading, with one request for up to 64 of them. Returns a result for each, in order.
    pub async fn open_all(&self, caller: &Caller, inodes: &[InodeId]) -> Vec<Result<File>> {
        let mut files = Vec::with_capacity(inodes.len());
        let runs = inodes.chunk_by(|a, b| GroupId::of_inode(*a) == GroupId::of_inode(*b));
        let batches: Vec<_> = runs.flat_map(|run| run.chunks(OPEN_AHEAD_MAX)).collect();
        for inodes in batches {
            let mut opened = self.open_batch(caller, inodes).await;
            for inode in inodes {
                files.push(match opened.as_mut().map(|opened| opened.remove(inode)) {
                    Ok(Some(file)) => Ok(file),
                    // The cluster is unreachable, and each further request would wait as long.
                    Err(error) if error.kind.retryable() => Err(error.clone()),
                    // A request of its own gives the reason.
                    _ => self.open(caller, *inode, OpenMode::READ).await,
                });
            }
        }
        files
    }

    /// The files that the leader opens without a delay or a refusal.
    async fn open_batch(&self, caller: &Caller, inodes: &[InodeId]) -> Result<HashMap<InodeId, File>> {
        let client = &self.at(inodes[0]).await?.client;
        let shared = inodes.iter().filter(|inode| !client.delegated.holds(**inode));
        // While a guard lives, the client does not tell the leader that the file is closed.
        let (inodes, _guards): (Vec<InodeId>, Vec<_>) =
            shared.filter_map(|inode| Some((*inode, client.try_opening(*inode)?))).unzip();
        let [inode, others @ ..] = &inodes[..] else { return Ok(HashMap::new()) };
        let query = Query::OpenAhead { inode: *inode, others: others.to_vec() };
        let Answer::OpenedAhead { opened, others } = client.query(caller, query).await? else {
            return Err(unexpected_answer("OpenAhead"));
        };
        let attach = |OpenedFile { attr, grant, front }| {
            let handle = client.opened(caller, &attr, &grant, OpenMode::READ);
            client.learn_front(&handle.file, front);
            (attr.inode, File::new(handle))
        };
        Ok([opened].into_iter().chain(others).map(attach).collect())
    }
}
