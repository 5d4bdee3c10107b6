//! Operations on files. One runs at a time, on any of three clients, and changes the model when it is acknowledged.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dfs_client::files::replace::{Authority, Replacement};
use dfs_client::{Dfs, Error, ErrorKind, NewFile, OpenMode, RemoveOptions, RenameMode};
use dfs_cluster::Dice;
use dfs_hdfs::DirectGateway;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::checks::contents::newest_in_trash;
use super::gateway::Draft;
use super::plan::{Feature, Operation, Step};
use super::state::{
    Backup, DIRECTORIES, FileId, State, TRASH_RETENTION, Trashed, Uncertain, Version, content, folder, path,
};
use super::{ROOT, layout};
use crate::bed::Bed;

/// An operation is a few calls, each with a deadline of 30 s.
const STUCK: Duration = Duration::from_secs(600);
/// A new chunk is usually sealed and encoded after this time.
const ENCODING: Duration = Duration::from_secs(14);
/// Compaction ignores smaller gains than half of this.
const LARGE_BYTES: u64 = 2 << 20;
/// The position of the client that neither caches names nor writes behind.
pub const GATEWAY: usize = 1;

/// The errors that the current faults excuse.
#[derive(Clone, Copy, PartialEq)]
pub enum Excuse {
    None,
    FullDisks,
    Outage,
}

pub struct User {
    pub state: State,
    /// Oldest first.
    pub backups: Vec<Backup>,
    pub excuse: Excuse,
    /// Whether an operation has needed the current excuse.
    pub has_failed: bool,
    /// Has one entry for each time that a feature took effect in this round.
    pub exercised: Vec<Feature>,
    pub admin: Dfs,
    pub clients: Vec<Dfs>,
    pub hdfs_gateways: Vec<DirectGateway>,
    /// The position of the client that performs the next operation.
    pub client: usize,
    /// The directory in which the next operation works.
    directory: usize,
    pub draft: Option<Draft>,
    pub has_trash: bool,
    /// The number of the current operation, which also names what it creates.
    pub number: u64,
}

impl User {
    pub async fn start(bed: &Bed, has_trash: bool) -> Result<User> {
        let mut user = User {
            state: State::default(),
            backups: Vec::new(),
            excuse: Excuse::None,
            has_failed: false,
            exercised: Vec::new(),
            admin: bed.observer.clone(),
            clients: Vec::new(),
            hdfs_gateways: Vec::new(),
            client: 0,
            directory: 1,
            draft: None,
            has_trash,
            number: 0,
        };
        user.connect(bed).await?;
        for directory in 0..DIRECTORIES {
            user.admin.mkdir_all(&ROOT, folder(directory), 0o755).await?;
        }
        user.configure_trash().await?;
        Ok(user)
    }

    /// Two mounts and the gateways. They share the machines of the bed's clients, and so their partitions.
    pub async fn connect(&mut self, bed: &Bed) -> Result<()> {
        self.admin = bed.observer.clone();
        for at in 0..3 {
            let dfs = bed.client(at as u64 + 1, at != GATEWAY, at != GATEWAY).await?;
            // The first mount has a persistent cache, which also outlasts restores.
            self.clients.push(if at == 0 { bed.with_cache(dfs) } else { dfs });
        }
        for machine in [1, 2] {
            self.hdfs_gateways.push(DirectGateway::new(bed.client(machine, false, false).await?));
        }
        Ok(())
    }

    pub fn dfs(&self) -> &Dfs {
        &self.clients[self.client]
    }

    pub async fn disconnect(&mut self) -> Result<()> {
        for client in self.clients.drain(..).chain(self.hdfs_gateways.drain(..).map(|gateway| gateway.dfs().clone())) {
            client.shutdown().await.context("shut a client down")?;
        }
        Ok(())
    }

    pub async fn perform_all(&mut self, steps: &[Step<Operation>]) -> Result<()> {
        for step in steps {
            self.perform(step).await?;
        }
        Ok(())
    }

    pub async fn perform(&mut self, step: &Step<Operation>) -> Result<()> {
        let mut dice = step.dice.clone();
        // Consecutive operations of one client share chunks and earn delegations.
        if dice.one_in(4) {
            self.client = dice.throw() as usize % self.clients.len();
        }
        // A chunk is encoded only if the directories of all its files ask for that.
        if dice.one_in(4) {
            self.directory = dice.throw() as usize % DIRECTORIES;
        }
        self.perform_here(step.kind, &mut dice).await
    }

    /// Performs the operations without drawing another client or directory in between.
    pub async fn set_up(&mut self, steps: &[Step<Operation>]) -> Result<()> {
        for step in steps {
            self.perform_here(step.kind, &mut step.dice.clone()).await?;
        }
        self.exercised.extend((!steps.is_empty()).then_some(Feature::Setups));
        Ok(())
    }

    async fn perform_here(&mut self, operation: Operation, dice: &mut Dice) -> Result<()> {
        self.number += 1;
        info!("operation {}: {operation:?}", self.number);
        let outcome = timeout(STUCK, Box::pin(self.dispatch(operation, dice))).await;
        self.state.note_policies();
        outcome
            .context("it does not end")
            .flatten()
            .with_context(|| format!("operation {}, {operation:?}", self.number))
    }

    async fn dispatch(&mut self, operation: Operation, dice: &mut Dice) -> Result<()> {
        let (directory, anywhere) = (self.directory, dice.throw() as usize % DIRECTORIES);
        let len = if dice.one_in(4) { dice.between(60_000, 200_000) } else { dice.between(1, 20_000) };
        let file = self.pick_file(dice);
        let size = file.map_or(0, |file| self.state.tree.files[&file].bytes.len() as u64);
        match (operation, file) {
            (Operation::Pause, _) => sleep(Duration::from_millis(dice.between(500, 6000))).await,
            (Operation::AwaitEncoding, _) => sleep(ENCODING).await,
            (Operation::ChangeObject, _) => self.change_object(directory, len, dice).await?,
            (Operation::ChangeVolumes, _) => Box::pin(self.change_volumes(len)).await?,
            (Operation::CreateLarge, _) => self.create(directory, LARGE_BYTES + len).await?,
            (Operation::ShrinkLarge, _) => self.shrink_large(dice).await?,
            (Operation::Undelete, _) => self.undelete(anywhere).await?,
            (Operation::ProbeQuota, _) => self.probe_quota(directory, len).await?,
            (Operation::Replicate, _) => self.replicate(directory, dice).await?,
            (Operation::ClearPolicy, _) => self.set_policy(directory, Default::default()).await?,
            (Operation::Encode, _) => self.encode(directory, dice).await?,
            (Operation::SetClass, _) => self.set_class(directory, dice).await?,
            (Operation::TakeSnapshot, _) => self.take_snapshot().await?,
            (Operation::RemoveSnapshot, _) => self.remove_snapshot(dice.throw() as usize).await?,
            (Operation::BackUp, _) => self.back_up().await?,
            (Operation::RemoveBackup, _) => self.remove_backup(dice.one_in(4).into()).await?,
            (Operation::CreateOnEachClient, _) => {
                for client in 0..self.clients.len() {
                    (self.client, self.number) = (client, self.number + 1);
                    self.create(directory, len).await?;
                }
            }
            (Operation::CreateInEachDirectory, _) => {
                for directory in 0..DIRECTORIES {
                    self.number += 1;
                    self.create(directory, len).await?;
                }
            }
            (Operation::Purge, _) => self.purge(dice).await?,
            (Operation::BeginDraft, _) => self.begin_draft(directory, file, len).await?,
            (Operation::Publish, _) => {
                if self.draft.is_none() {
                    self.begin_draft(directory, file, len).await?;
                }
                self.publish(directory, dice).await?;
            }
            (Operation::Create, _) | (_, None) => self.create(directory, len).await?,
            (Operation::Overwrite, Some(file)) => self.write(file, Some(dice.between(0, size)), len).await?,
            (Operation::Replace, Some(file)) => Box::pin(self.replace(file, len, dice)).await?,
            (Operation::Append, Some(file)) => self.write(file, None, len).await?,
            (Operation::Truncate, Some(file)) => self.truncate(file, dice.between(0, size + size / 4)).await?,
            (Operation::Move, Some(file)) => self.move_to(file, anywhere).await?,
            (Operation::Remove, Some(file)) => self.remove(file).await?,
            (Operation::HadoopMove, Some(file)) => self.call_hadoop(file, Some(anywhere)).await?,
            (Operation::HadoopRemove, Some(file)) => self.call_hadoop(file, None).await?,
            (Operation::Read, Some(file)) => self.read(file).await?,
            (Operation::ReadBatch, Some(file)) => self.read_batch(file).await?,
            (Operation::Clone, Some(file)) => {
                let largest = self.state.tree.files.iter().max_by_key(|(_, version)| version.bytes.len());
                let source = largest.filter(|_| dice.one_in(2)).map_or(file, |(largest, _)| *largest);
                self.clone_to(source, directory).await?;
            }
        }
        Ok(())
    }

    /// Prefers the recent files of the current directory, so that several operations meet on one.
    fn pick_file(&self, dice: &mut Dice) -> Option<FileId> {
        let all = self.state.tree.files.iter().rev();
        let mut files: Vec<_> =
            all.clone().filter(|(_, version)| version.directory == self.directory).take(3).collect();
        if files.is_empty() || dice.one_in(3) {
            files = all.collect();
        }
        (!files.is_empty()).then(|| *dice.pick(&files).0)
    }

    pub fn current(&self, file: FileId) -> (String, Version) {
        let version = self.state.tree.files[&file].clone();
        (path(version.directory, file), version)
    }

    /// Runs the calls that take a file to the state `after`, and returns whether they were acknowledged.
    pub async fn change(
        &mut self,
        feature: Feature,
        file: FileId,
        after: Option<Version>,
        calls: impl AsyncFnOnce(&Dfs) -> Result<(), Error>,
    ) -> Result<bool> {
        info!("  file {file} becomes {:?}", after.as_ref().map(|new| (folder(new.directory), new.bytes.len())));
        let (dfs, before) = (&self.clients[self.client], self.state.tree.files.remove(&file));
        if let Some(draft) = &mut self.draft {
            draft.note_change(file, before.as_ref(), after.as_ref());
        }
        let is_atomic = matches!(feature, Feature::Publishing | Feature::Replacements);
        if is_atomic {
            self.state.replaced.extend(before.as_ref().map(|old| (file, blake3::hash(&old.bytes).into())));
        }
        if let Err(error) = calls(dfs).await.and(dfs.sync_names().await) {
            self.state.tree.uncertain.insert(file, Uncertain { states: [before, after], is_atomic });
            return self.tolerate(error).map(|()| false);
        }
        self.state.tree.files.extend(after.map(|after| (file, after)));
        self.exercised.push(feature);
        Ok(true)
    }

    pub fn tolerate(&mut self, error: Error) -> Result<()> {
        self.has_failed = true;
        info!("  failed: {error}");
        match (self.excuse, error.kind) {
            (Excuse::FullDisks, ErrorKind::NoSpace) => Ok(()),
            (Excuse::Outage, kind) if kind != ErrorKind::NotFound => Ok(()),
            (_, kind) => bail!("no fault explains {kind:?}: {error}"),
        }
    }

    pub async fn create(&mut self, directory: usize, len: u64) -> Result<()> {
        let (file, bytes) = (self.number, content(self.number, len as usize));
        self.state.never_encoded.insert(file);
        let after = Version { directory, bytes: bytes.clone() };
        let calls = async |dfs: &Dfs| {
            let handle = dfs.create_file(&ROOT, path(directory, file)).await?;
            handle.write(0, bytes).await.and(handle.sync().await).and(handle.close().await)
        };
        self.change(Feature::Writes, file, Some(after), calls).await.map(drop)
    }

    /// Appends if there is no offset.
    async fn write(&mut self, file: FileId, offset: Option<u64>, len: u64) -> Result<()> {
        let ((path, old), new) = (self.current(file), content(self.number, len as usize));
        let at = offset.map_or(old.bytes.len(), |offset| offset as usize);
        let bytes = [&old.bytes[..at], &new, old.bytes.get(at + new.len()..).unwrap_or_default()].concat().into();
        let calls = async |dfs: &Dfs| {
            let handle = dfs.open_file(&ROOT, path, offset.map_or(OpenMode::APPEND, |_| OpenMode::WRITE)).await?;
            let written = match offset {
                Some(offset) => handle.write(offset, new).await,
                None => handle.append_buffered(new).await,
            };
            written.and(handle.sync().await).and(handle.close().await)
        };
        self.change(Feature::Writes, file, Some(Version { bytes, ..old }), calls).await.map(drop)
    }

    async fn truncate(&mut self, file: FileId, size: u64) -> Result<()> {
        let (path, old) = self.current(file);
        let mut bytes = old.bytes.to_vec();
        bytes.resize(size as usize, 0);
        let calls = async |dfs: &Dfs| {
            let handle = dfs.open_file(&ROOT, path, OpenMode::WRITE).await?;
            handle.set_size(size).await.and(handle.sync().await).and(handle.close().await)
        };
        self.change(Feature::Writes, file, Some(Version { bytes: bytes.into(), ..old }), calls).await.map(drop)
    }

    async fn shrink_large(&mut self, dice: &mut Dice) -> Result<()> {
        for (file, version) in self.state.tree.files.clone() {
            if version.bytes.len() as u64 > LARGE_BYTES / 2 {
                self.truncate(file, dice.between(LARGE_BYTES / 4, LARGE_BYTES / 2)).await?;
            }
        }
        Ok(())
    }

    async fn move_to(&mut self, file: FileId, directory: usize) -> Result<()> {
        let (from, old) = self.current(file);
        let calls = async |dfs: &Dfs| rename(dfs, &from, &path(directory, file)).await;
        self.change(Feature::Writes, file, Some(Version { directory, ..old }), calls).await.map(drop)
    }

    async fn clone_to(&mut self, source: FileId, directory: usize) -> Result<()> {
        let ((from, old), file) = (self.current(source), self.number);
        let calls = async |dfs: &Dfs| {
            let source = dfs.open_file(&ROOT, from, OpenMode::READ).await?;
            let handle = dfs.create_file(&ROOT, path(directory, file)).await?;
            let copied = handle.copy_all_from(&ROOT, &source, 0, 0, u64::MAX).await;
            copied.and(handle.sync().await).and(handle.close().await).and(source.close().await)
        };
        self.change(Feature::Clones, file, Some(Version { directory, ..old }), calls).await.map(drop)
    }

    pub async fn remove(&mut self, file: FileId) -> Result<()> {
        let (path, old) = self.current(file);
        let trashed = Trashed::from_now(old.bytes.clone());
        let is_by_replacement = self.has_trash && self.client == GATEWAY && self.number.is_multiple_of(2);
        let calls = async |dfs: &Dfs| {
            let (parent, name) = dfs.parent_and_name(&ROOT, path).await?;
            if !is_by_replacement {
                return dfs.unlink(&ROOT, parent, &name).await.map(drop);
            }
            // The trash gets the file from the replacement, and not from the removal of its copy.
            let copy = dfs.create_nameless(&ROOT, parent, NewFile::default()).await?;
            copy.write(0, old.bytes).await?;
            Box::pin(Replacement::new(dfs, &ROOT, Authority::User, &copy).publish(&copy, (parent, &name))).await?;
            copy.close().await?;
            dfs.remove_tree_with(&ROOT, parent, &name, RemoveOptions { skip_trash: true, wait: true }).await
        };
        let feature = if self.has_trash { Feature::Trash } else { Feature::Writes };
        if self.change(feature, file, None, calls).await? && self.has_trash {
            self.state.trash.insert(file, trashed);
        }
        Ok(())
    }

    /// Deletes the files that one directory has in one chunk, bypassing the trash. That frees the chunk or changes the
    /// form that it needs. It prefers a chunk on which other directories, chunks, snapshots and backups depend.
    async fn purge(&mut self, dice: &mut Dice) -> Result<()> {
        let layout = self.layout().await?;
        let mut choices = Vec::new();
        for (id, chunk) in &layout.0 {
            let directories: BTreeSet<_> = chunk.uses.iter().filter_map(|used| used.directory).collect();
            let mut in_snapshots = self.state.snapshots.values().flat_map(|snapshot| snapshot.chunks.values());
            let ties = [
                directories.len() > 1,
                chunk.members().iter().any(|member| member.chunk != *id && layout.0.contains_key(&member.chunk)),
                in_snapshots.any(|chunks| chunks.contains(id)),
                self.backups.iter().any(|backup| backup.chunks.contains(id)),
            ];
            let weight = ties.iter().map(|is_tied| if *is_tied { 4 } else { 1 }).product();
            choices.extend(directories.first().map_or(Vec::new(), |directory| vec![(chunk, *directory); weight]));
        }
        if choices.is_empty() {
            return Ok(());
        }
        let (chunk, directory) = *dice.pick(&choices);
        (self.client, self.directory) = (GATEWAY, directory);
        for used in chunk.uses.iter().filter(|used| used.directory == Some(directory)) {
            let calls = async |dfs: &Dfs| {
                let (parent, name) = dfs.parent_and_name(&ROOT, path(directory, used.file)).await?;
                dfs.remove_tree_with(&ROOT, parent, &name, RemoveOptions { skip_trash: true, wait: true }).await
            };
            if self.state.tree.files.contains_key(&used.file) {
                self.change(Feature::Writes, used.file, None, calls).await?;
            }
        }
        self.delete_versions(directory, &chunk.uses.iter().map(|used| used.file).collect::<Vec<_>>()).await
    }

    async fn undelete(&mut self, directory: usize) -> Result<()> {
        let entries = self.retry(async || layout::files_below(&self.admin, "/.trash").await).await?;
        // The file must not expire while the rename waits for an outage to end.
        let mut fresh =
            self.state.trash.iter().filter(|(_, entry)| entry.expires > Instant::now() + TRASH_RETENTION * 3 / 4);
        let Some((file, bytes)) = fresh.next().map(|(file, entry)| (*file, entry.bytes.clone())) else { return Ok(()) };
        self.state.trash.remove(&file);
        let from =
            newest_in_trash(&entries, file).with_context(|| format!("check `trash`: file {file} was purged early"))?;
        let calls = async |dfs: &Dfs| rename(dfs, from, &path(directory, file)).await;
        self.change(Feature::Trash, file, Some(Version { directory, bytes }), calls).await.map(drop)
    }

    pub async fn read(&mut self, file: FileId) -> Result<()> {
        let (path, version) = self.current(file);
        match self.dfs().read_file(&ROOT, &path).await {
            Ok(bytes) => ensure!(bytes == version.bytes, "check `contents`: {path} differs from the model"),
            Err(error) => self.tolerate(error).context(path)?,
        }
        Ok(())
    }
}

async fn rename(dfs: &Dfs, from: &str, to: &str) -> Result<(), Error> {
    let (from, to) = (dfs.parent_and_name(&ROOT, from).await?, dfs.parent_and_name(&ROOT, to).await?);
    dfs.rename(&ROOT, from.0, &from.1, to.0, &to.1, RenameMode::Replace).await.map(drop)
}
