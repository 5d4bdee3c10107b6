//! Three users share a directory with limits. The model predicts each refusal, and the usage of each owner.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use dfs_client::admin::Quota;
use dfs_client::api::owners::{Owner, OwnerChange, Subject};
use dfs_client::{Caller, Dfs, ErrorKind, InodeId, MakeOptions, NewNode, OpenMode, RenameMode, SetAttr};
use dfs_cluster::Dice;

use super::plan::Feature;
use super::state::content;
use super::{ROOT, World, name};
use crate::commits::mkdir;

const MACHINE: u64 = 89;
const STEPS: usize = 40;

/// The second has the set-group-ID bit and a quota of its own, and the third is not counted.
const DIRECTORIES: [&str; 3] = ["/owned/counted/plain", "/owned/counted/project", "/owned"];
const PROJECT: usize = 1;
const OUTSIDE: usize = 2;
const PROJECT_GID: u32 = 50;

/// For each user, and for the project's group.
const BYTES_MAX: u64 = 1000;
const FILES_MAX: u64 = 4;

#[derive(Clone, Copy, Debug)]
struct File {
    directory: usize,
    uid: u32,
    gid: u32,
    bytes: u64,
}

/// The files by name.
#[derive(Clone, Default)]
pub struct Owned(BTreeMap<u64, File>);

impl Owned {
    /// Bytes and files, without root's. The project's directory counts for its group.
    fn sums(&self) -> BTreeMap<Owner, (u64, u64)> {
        let mut sums = BTreeMap::from([(Owner::Group(PROJECT_GID), (0, 1))]);
        for file in self.0.values().filter(|file| file.directory != OUTSIDE) {
            for owner in [Owner::User(file.uid), Owner::Group(file.gid)] {
                let sum = sums.entry(owner).or_default();
                *sum = (sum.0 + file.bytes, sum.1 + 1);
            }
        }
        sums
    }

    fn fits(&self) -> bool {
        let mut limited =
            self.sums().into_iter().filter(|sum| matches!(sum.0, Owner::User(_) | Owner::Group(PROJECT_GID)));
        limited.all(|(_, (bytes, files))| bytes <= BYTES_MAX && files <= FILES_MAX)
    }

    pub async fn compare(&self, admin: &Dfs) -> Result<()> {
        let inode = admin.resolve(&ROOT, DIRECTORIES[0]).await?.inode;
        let report = admin.owner_report(&ROOT, inode).await?.context("the directory does not count by owner")?;
        let others = report.owners.iter().filter(|usage| usage.owner.id() != 0);
        let found = BTreeMap::from_iter(others.map(|usage| (usage.owner, (usage.bytes, usage.files))));
        ensure!(found == self.sums() && report.each_user.bytes == Some(BYTES_MAX), "{report:?}, not {:?}", self.sums());
        Ok(())
    }

    async fn step(&mut self, mount: &Dfs, directories: &[InodeId], dice: &mut Dice) -> Result<()> {
        let (number, uid, directory) = (dice.between(1, 10), dice.between(1, 3) as u32, dice.between(0, 2) as usize);
        let (name, gid) = (name(&number.to_string()), if directory == PROJECT { PROJECT_GID } else { uid });
        let Some(old) = self.0.get(&number).copied() else {
            let user = Caller::new(uid, uid, Vec::new());
            let made = mount.make(&user, directories[directory], &name, NewNode::File, 0o666, MakeOptions::default());
            return self.expect(number, File { directory, uid, gid, bytes: 0 }, made.await.map(drop));
        };
        let parent = directories[old.directory];
        let inode = mount.lookup(&ROOT, parent, &name).await?.inode;
        let kind = dice.between(0, 7);
        if kind < 3 {
            // The leader checks a move or a new owner without the data that other files have buffered.
            mount.store_all().await?;
        }
        match kind {
            0 => {
                let moved =
                    mount.rename(&ROOT, parent, &name, directories[directory], &name, RenameMode::Replace).await;
                self.expect(number, File { directory, ..old }, moved.map(drop))
            }
            1 | 2 => {
                let set = SetAttr { uid: Some(uid), gid: Some(gid), ..SetAttr::default() };
                self.expect(number, File { uid, gid, ..old }, mount.setattr(&ROOT, inode, set, None).await.map(drop))
            }
            3 => {
                let set = SetAttr { size_bytes: Some(0), ..SetAttr::default() };
                self.expect(number, File { bytes: 0, ..old }, mount.setattr(&ROOT, inode, set, None).await.map(drop))
            }
            _ => {
                let (file, len) = (mount.open(&ROOT, inode, OpenMode::WRITE).await?, dice.between(1, 700));
                let written = file.write(old.bytes, content(number, len as usize)).await;
                file.settle().await?;
                self.expect(number, File { bytes: old.bytes + len, ..old }, written)
            }
        }
    }

    /// A change must succeed if and only if it keeps all owners within their limits.
    fn expect(&mut self, number: u64, new: File, outcome: dfs_client::Result<()>) -> Result<()> {
        let mut after = self.clone();
        let old = after.0.insert(number, new);
        let (found, expected) =
            (outcome.as_ref().err().map(|error| error.kind), (!after.fits()).then_some(ErrorKind::QuotaExceeded));
        ensure!(found == expected, "{outcome:?} for the change from {old:?} to {new:?}, at {:?}", self.sums());
        if outcome.is_ok() {
            *self = after;
        }
        Ok(())
    }
}

impl World {
    pub async fn share_directory(&mut self, dice: &mut Dice) -> Result<()> {
        let admin = &self.user.admin;
        if self.user.state.owned.is_none() {
            set_up(admin).await?;
        }
        let (mount, mut directories) = (self.bed.client(MACHINE, true, true).await?, Vec::new());
        for path in DIRECTORIES {
            directories.push(mount.resolve(&ROOT, path).await?.inode);
        }
        let owned = self.user.state.owned.get_or_insert_default();
        for _ in 0..STEPS {
            Box::pin(owned.step(&mount, &directories, dice)).await?;
        }
        self.user.exercised.push(Feature::OwnerQuotas);
        Ok(mount.shutdown().await?)
    }
}

async fn set_up(admin: &Dfs) -> Result<()> {
    let outside = mkdir(admin, InodeId::ROOT, "owned").await?;
    let counted = mkdir(admin, outside, "counted").await?;
    let (plain, project) = (mkdir(admin, counted, "plain").await?, mkdir(admin, counted, "project").await?);
    for (inode, mode, gid) in [(outside, 0o777, 0), (plain, 0o777, 0), (project, 0o2777, PROJECT_GID)] {
        admin.setattr(&ROOT, inode, SetAttr { mode: Some(mode), gid: Some(gid), ..SetAttr::default() }, None).await?;
    }
    admin.admin().set_quota(project, Quota { bytes: Some(1 << 30), files: None }).await?;
    for subject in [Subject::EachUser, Subject::One(Owner::Group(PROJECT_GID))] {
        let quota = Quota { bytes: Some(BYTES_MAX), files: Some(FILES_MAX) };
        admin.admin().change_owner_limits(counted, OwnerChange::Set(subject, quota)).await?;
    }
    Ok(())
}
