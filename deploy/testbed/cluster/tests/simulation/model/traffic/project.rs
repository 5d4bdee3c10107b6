//! One client creates, extends, links and removes files with an ACL, in a directory with a quota or in the root, and so
//! gets them delegated. The other clients read them repeatedly, as a user whom the ACL admits and as one whom it does not.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use dfs_client::admin::Quota;
use dfs_client::{Caller, Dfs, Error, ErrorKind, InodeId, OpenMode, XattrMode, XattrName, XattrValue};
use dfs_cluster::{Dice, Invariant, Verdict, acl};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::bed::Bed;
use crate::commits::{mkdir, open_or_create};
use crate::model::{ROOT, name};

const MEMBER: Caller = Caller::new(5, 5, Vec::new());
const STRANGER: Caller = Caller::new(6, 6, Vec::new());

/// New files in one burst of the writer, which keeps as many.
const BURST: usize = 5;
const PAUSE_MS: (u64, u64) = (1000, 15_000);

struct Files {
    directory: InodeId,
    next: AtomicU64,
    /// The synced length of each file. All its bytes are the lowest byte of its number.
    promised: Mutex<BTreeMap<u64, usize>>,
    is_calm: AtomicBool,
    checked: AtomicU64,
    broken: Mutex<Vec<String>>,
}

pub struct Project(Arc<Files>, JoinSet<()>);

impl Project {
    pub async fn start(bed: &Bed, seed: u64, has_quota: bool) -> Result<Project> {
        let mut directory = InodeId::ROOT;
        if !Dice::apart(seed, "project").one_in(3) {
            directory = mkdir(&bed.observer, directory, "project").await?;
            share(&bed.observer, directory, acl::DEFAULT).await?;
            if has_quota {
                bed.observer.admin().set_quota(directory, Quota { bytes: Some(1 << 30), files: Some(10_000) }).await?;
            }
        }
        let (next, promised, is_calm, checked, broken) = Default::default();
        let (files, mut tasks) =
            (Arc::new(Files { directory, next, promised, is_calm, checked, broken }), JoinSet::new());
        for (index, client) in bed.clients.iter().enumerate() {
            tasks.spawn(files.clone().run(index, client.dfs.clone(), Dice::apart(seed, &format!("project {index}"))));
        }
        Ok(Project(files, tasks))
    }

    pub fn expect_no_error(&self) {
        self.0.is_calm.store(true, Ordering::Relaxed);
    }

    pub async fn finish(self, bed: &Bed, verdict: &mut Verdict) -> Result<()> {
        let Project(files, mut tasks) = self;
        tasks.shutdown().await;
        files.read(&bed.observer).await.context("read the project")?;
        verdict.fine(Invariant::AcknowledgedSurvives, files.checked.load(Ordering::Relaxed));
        files
            .broken
            .lock()
            .drain(..)
            .for_each(|what| verdict.broken(Invariant::AcknowledgedSurvives, format!("project: {what}")));
        Ok(())
    }
}

impl Files {
    async fn run(self: Arc<Self>, client: usize, dfs: Dfs, mut dice: Dice) {
        loop {
            let was_calm = self.is_calm.load(Ordering::Relaxed);
            let outcome = if client == 0 { self.write(&dfs).await } else { self.read(&dfs).await };
            let error = outcome.err().filter(|error| was_calm || error.kind == ErrorKind::Forbidden);
            self.broken.lock().extend(error.map(|error| format!("client {}: {error}", client + 1)));
            sleep(Duration::from_millis(dice.between(PAUSE_MS.0, PAUSE_MS.1))).await;
        }
    }

    async fn write(&self, dfs: &Dfs) -> Result<(), Error> {
        let old: Vec<u64> = self.promised.lock().keys().copied().collect();
        let new = (0..BURST).map(|_| self.next.fetch_add(1, Ordering::Relaxed));
        for number in new.chain(old.last().copied()) {
            let file = open_or_create(dfs, self.directory, &format!("project-{number}"), OpenMode::APPEND).await?;
            if !old.contains(&number) {
                if self.directory == InodeId::ROOT {
                    share(dfs, file.inode(), acl::ACCESS).await?;
                }
                dfs.link(&ROOT, file.inode(), self.directory, &name(&format!("link-{number}"))).await?;
            }
            file.append_buffered(vec![number as u8; 10].into()).await?;
            file.sync().await?;
            *self.promised.lock().entry(number).or_default() += 10;
        }
        for number in old.iter().rev().skip(1) {
            self.promised.lock().remove(number);
            for prefix in ["project", "link"] {
                dfs.unlink(&ROOT, self.directory, &name(&format!("{prefix}-{number}"))).await?;
            }
        }
        Ok(())
    }

    async fn read(&self, dfs: &Dfs) -> Result<(), Error> {
        let promised = self.promised.lock().clone();
        for (number, len) in promised {
            let read = async {
                let attr = dfs.lookup(&MEMBER, self.directory, &name(&format!("link-{number}"))).await?;
                let bytes = dfs.open(&MEMBER, attr.inode, OpenMode::READ).await?.read(0, len).await?;
                Ok::<_, Error>((attr.nlink, bytes, dfs.open(&STRANGER, attr.inode, OpenMode::READ).await.is_ok()))
            };
            match read.await {
                Ok((2, bytes, false)) if bytes == vec![number as u8; len] => {
                    _ = self.checked.fetch_add(1, Ordering::Relaxed)
                }
                _ if !self.promised.lock().contains_key(&number) => {}
                Err(error) if !matches!(error.kind, ErrorKind::NotFound | ErrorKind::AccessDenied) => {
                    return Err(error);
                }
                found => self.broken.lock().push(format!("file {number} of {len} bytes shows {found:?}")),
            }
        }
        Ok(())
    }
}

async fn share(dfs: &Dfs, inode: InodeId, attribute: &str) -> Result<(), Error> {
    let value = XattrValue::new(acl::shared_with(MEMBER.uid)).expect("a short value");
    dfs.set_xattr(&ROOT, inode, &XattrName::new(attribute).expect("a valid name"), value, XattrMode::Set)
        .await
        .map(drop)
}
