//! The operations of the gateways and the Python package: nameless files that are published, and batched opens.

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use dfs_client::{Condition, Dfs, Error, ErrorKind, File, NewFile};
use dfs_cluster::Dice;
use tracing::info;

use super::ROOT;
use super::checks::contents::read_all;
use super::plan::Feature;
use super::state::{FileId, Version, content, folder, path};
use super::user::{GATEWAY, User};

/// Files in one batched open.
const BATCH: usize = 6;

/// A nameless file. It stays open during other operations and faults, until it is published or abandoned.
pub struct Draft {
    handle: File,
    bytes: Bytes,
    /// The file to replace, and the condition that it is unchanged since the draft was begun.
    target: Option<(FileId, Condition)>,
    is_outdated: bool,
}

impl Draft {
    /// Records an operation on a file. The model does not predict the file's version unless its bytes change.
    pub fn note_change(&mut self, file: FileId, before: Option<&Version>, after: Option<&Version>) {
        if self.target.is_some_and(|(target, _)| target == file) {
            match before.zip(after) {
                Some((before, after)) if before.bytes != after.bytes => self.is_outdated = true,
                _ => self.target = None,
            }
        }
    }
}

impl User {
    /// Abandons the previous draft, if there is one.
    pub async fn begin_draft(&mut self, directory: usize, target: Option<FileId>, len: u64) -> Result<()> {
        let (dfs, bytes) = (&self.clients[GATEWAY], content(self.number, len as usize));
        let calls = async {
            let parent = dfs.resolve(&ROOT, folder(directory)).await?.inode;
            let handle = dfs.create_nameless(&ROOT, parent, NewFile::default()).await?;
            handle.write(0, bytes.clone()).await.and(handle.flush().await)?;
            let mut draft = Draft { handle, bytes, target: None, is_outdated: false };
            if let Some(file) = target {
                let attr = dfs.resolve(&ROOT, self.current(file).0).await?;
                draft.target = Some((file, Condition::Is { inode: attr.inode, version: attr.version }));
            }
            Ok(draft)
        };
        match calls.await {
            Ok(draft) => self.draft = Some(draft),
            Err(error) => self.tolerate(error)?,
        }
        Ok(())
    }

    /// Publishes the draft over its target or as a new file, under a condition that may or may not hold.
    pub async fn publish(&mut self, directory: usize, dice: &mut Dice) -> Result<()> {
        let Some(draft) = self.draft.take() else { return Ok(()) };
        let target = draft.target.filter(|(file, _)| self.state.tree.files.contains_key(file));
        let (file, condition, refusal) = match (target, dice.between(0, 7)) {
            (Some((file, _)), 0) => (file, Condition::Any, None),
            (Some((file, _)), 1) => (file, Condition::Absent, Some(ErrorKind::Exists)),
            (Some((_, unchanged)), 2) => (self.number, unchanged, Some(ErrorKind::NotFound)),
            (Some((file, unchanged)), 3..=5) => (file, unchanged, draft.is_outdated.then_some(ErrorKind::Exists)),
            _ => (self.number, Condition::Absent, None),
        };
        let directory = self.state.tree.files.get(&file).map_or(directory, |old| old.directory);
        info!("  as file {file} if {condition:?}");
        let calls = async |dfs: &Dfs| {
            let (parent, name) = dfs.parent_and_name(&ROOT, path(directory, file)).await?;
            dfs.publish(&ROOT, &draft.handle, parent, &name, condition, Vec::new()).await.map(drop)
        };
        self.client = GATEWAY;
        let Some(refusal) = refusal else {
            self.state.never_encoded.remove(&file);
            let after = Version { directory, bytes: draft.bytes.clone() };
            return self.change(Feature::Publishing, file, Some(after), calls).await.map(drop);
        };
        match calls(self.dfs()).await {
            Ok(()) => bail!("check `contents`: file {file} was published although {condition:?} does not hold"),
            Err(error) if error.kind == refusal => self.draft = Some(draft),
            Err(error) => self.tolerate(error)?,
        }
        Ok(())
    }

    /// Reads a file and those that were created before it.
    pub async fn read_batch(&mut self, last: FileId) -> Result<()> {
        let files = self.state.tree.files.range(..=last).rev().take(BATCH);
        let files: Vec<_> = files.map(|(file, _)| self.current(*file)).collect();
        let calls = async {
            let mut attrs = Vec::new();
            for (path, _) in &files {
                attrs.push(self.dfs().resolve(&ROOT, path).await?);
            }
            Ok::<_, Error>(read_all(self.dfs(), attrs.iter()).await)
        };
        for (read, (path, version)) in calls.await.unwrap_or_else(|error| vec![Err(error)]).into_iter().zip(&files) {
            match read {
                Ok(bytes) => ensure!(bytes == version.bytes, "check `contents`: {path} differs from the model"),
                Err(error) => return self.tolerate(error),
            }
        }
        self.exercised.push(Feature::BatchedOpens);
        Ok(())
    }
}
