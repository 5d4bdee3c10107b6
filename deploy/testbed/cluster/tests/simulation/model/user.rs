//! Operations on files. One runs at a time, on any of three clients, and changes the model when it is acknowledged.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use dfs_client::{Dfs, Error, ErrorKind, OpenMode, RenameMode};
use dfs_cluster::Dice;
use tokio::time::{Instant, sleep, timeout};
use tracing::info;

use super::plan::{Feature, Operation, Step};
use super::state::{
    Backup, DIRECTORIES, FileId, State, TRASH_RETENTION, Trashed, Version, content, file_of, folder, path,
};
use super::{ROOT, layout};
use crate::bed::Bed;

/// An operation is a few calls, each with a deadline of 30 s.
const STUCK: Duration = Duration::from_secs(600);
/// Compaction ignores smaller gains than half of this.
const LARGE_BYTES: u64 = 2 << 20;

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
    /// Has one entry for each time that a feature took effect in this round.
    pub exercised: Vec<Feature>,
    pub admin: Dfs,
    /// The first one performs the next operation.
    pub clients: Vec<Dfs>,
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
            exercised: Vec::new(),
            admin: bed.observer.clone(),
            clients: Vec::new(),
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

    /// Two mounts and a command. They share the machines of the bed's clients, and so their partitions.
    pub async fn connect(&mut self, bed: &Bed) -> Result<()> {
        self.admin = bed.observer.clone();
        for id in 1..=3 {
            self.clients.push(bed.client(id, id != 2, id != 2).await?);
        }
        Ok(())
    }

    pub async fn disconnect(&mut self) -> Result<()> {
        for client in self.clients.drain(..) {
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
        self.number += 1;
        info!("operation {}: {:?}", self.number, step.kind);
        // Consecutive operations of one client share chunks and earn delegations.
        if dice.one_in(4) {
            dice.shuffle(&mut self.clients);
        }
        let outcome = timeout(STUCK, Box::pin(self.dispatch(step.kind, &mut dice))).await;
        self.state.note_policies();
        outcome
            .context("it does not end")
            .flatten()
            .with_context(|| format!("operation {}, {:?}", self.number, step.kind))
    }

    async fn dispatch(&mut self, operation: Operation, dice: &mut Dice) -> Result<()> {
        let directory = dice.between(0, DIRECTORIES as u64 - 1) as usize;
        let len = if dice.one_in(4) { dice.between(60_000, 200_000) } else { dice.between(1, 20_000) };
        let file = self.pick_file(dice);
        let size = file.map_or(0, |file| self.state.tree.files[&file].bytes.len() as u64);
        match (operation, file) {
            (Operation::Pause, _) => sleep(Duration::from_millis(dice.between(500, 6000))).await,
            (Operation::CreateLarge, _) => self.create(directory, LARGE_BYTES + len).await?,
            (Operation::ShrinkLarge, _) => self.shrink_large(dice).await?,
            (Operation::Undelete, _) => self.undelete(directory).await?,
            (Operation::ProbeQuota, _) => self.probe_quota(directory, len).await?,
            (Operation::Replicate, _) => self.replicate(directory, dice).await?,
            (Operation::ClearPolicy, _) => self.set_policy(directory, Default::default()).await?,
            (Operation::Encode, _) => self.encode(directory, dice).await?,
            (Operation::SetClass, _) => self.set_class(directory, dice).await?,
            (Operation::TakeSnapshot, _) => self.take_snapshot().await?,
            (Operation::RemoveSnapshot, _) => self.remove_snapshot(dice.throw() as usize).await?,
            (Operation::BackUp, _) => self.back_up().await?,
            (Operation::RemoveBackup, _) => self.remove_backup(dice.throw() as usize).await?,
            (Operation::Create, _) | (_, None) => self.create(directory, len).await?,
            (Operation::Overwrite, Some(file)) => self.write(file, Some(dice.between(0, size)), len).await?,
            (Operation::Append, Some(file)) => self.write(file, None, len).await?,
            (Operation::Truncate, Some(file)) => self.truncate(file, dice.between(0, size + size / 4)).await?,
            (Operation::Move, Some(file)) => self.move_to(file, directory).await?,
            (Operation::Remove, Some(first)) if dice.one_in(3) => {
                // Files of the same age share chunks, so this frees whole chunks.
                let files: Vec<FileId> = self.state.tree.files.range(first..).map(|(file, _)| *file).take(3).collect();
                for file in files {
                    self.remove(file).await?;
                }
            }
            (Operation::Remove, Some(file)) => self.remove(file).await?,
            (Operation::Read, Some(file)) => self.read(file).await?,
            (Operation::Clone, Some(file)) => {
                let largest = self.state.tree.files.iter().max_by_key(|(_, version)| version.bytes.len());
                let source = largest.filter(|_| dice.one_in(2)).map_or(file, |(largest, _)| *largest);
                self.clone_to(source, directory).await?;
            }
        }
        Ok(())
    }

    /// Prefers recent files, so that several operations meet on one.
    fn pick_file(&self, dice: &mut Dice) -> Option<FileId> {
        let files = &self.state.tree.files;
        let among = if dice.one_in(2) { files.len().min(3) } else { files.len() };
        files.keys().rev().nth(dice.throw() as usize % among.max(1)).copied()
    }

    fn current(&self, file: FileId) -> (String, Version) {
        let version = self.state.tree.files[&file].clone();
        (path(version.directory, file), version)
    }

    /// Runs the calls that take a file to the state `after`, and returns whether they were acknowledged.
    async fn change(
        &mut self,
        feature: Feature,
        file: FileId,
        after: Option<Version>,
        calls: impl AsyncFnOnce(&Dfs) -> Result<(), Error>,
    ) -> Result<bool> {
        info!("  file {file} becomes {:?}", after.as_ref().map(|new| (folder(new.directory), new.bytes.len())));
        let (dfs, before) = (&self.clients[0], self.state.tree.files.remove(&file));
        if let Err(error) = calls(dfs).await.and(dfs.sync_names().await) {
            self.state.tree.uncertain.insert(file, [before, after]);
            return self.tolerate(error).map(|()| false);
        }
        self.state.tree.files.extend(after.map(|after| (file, after)));
        self.exercised.push(feature);
        Ok(true)
    }

    fn tolerate(&self, error: Error) -> Result<()> {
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
        // The trash records whole seconds.
        let expires = Instant::now() + TRASH_RETENTION - Duration::from_secs(2);
        let calls = async |dfs: &Dfs| {
            let (parent, name) = dfs.parent_and_name(&ROOT, path).await?;
            dfs.unlink(&ROOT, parent, &name).await.map(drop)
        };
        let feature = if self.has_trash { Feature::Trash } else { Feature::Writes };
        if self.change(feature, file, None, calls).await? && self.has_trash {
            self.state.trash.insert(file, Trashed { bytes: old.bytes, expires });
        }
        Ok(())
    }

    async fn undelete(&mut self, directory: usize) -> Result<()> {
        let entries = self.retry(async || layout::files_below(&self.admin, "/.trash").await).await?;
        // The file must not expire while the rename waits for an outage to end.
        let mut fresh =
            self.state.trash.iter().filter(|(_, entry)| entry.expires > Instant::now() + TRASH_RETENTION * 3 / 4);
        let Some((file, bytes)) = fresh.next().map(|(file, entry)| (*file, entry.bytes.clone())) else { return Ok(()) };
        self.state.trash.remove(&file);
        let from = entries.keys().find(|path| file_of(path) == Some(file));
        let from = from.with_context(|| format!("check `trash`: file {file} was purged early"))?;
        let calls = async |dfs: &Dfs| rename(dfs, from, &path(directory, file)).await;
        self.change(Feature::Trash, file, Some(Version { directory, bytes }), calls).await.map(drop)
    }

    pub async fn read(&self, file: FileId) -> Result<()> {
        let (path, version) = self.current(file);
        match self.clients[0].read_file(&ROOT, &path).await {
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
