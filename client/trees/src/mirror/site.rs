//! One of a mirror's directories, with its snapshots and its lock.

use dfs_client::api::history::protection::{MIRROR_HOLD, ProtectionChange};
use dfs_client::api::junctions::Junction;
use dfs_client::api::time::ClusterTime;
use dfs_client::files::entries::Entries;
use dfs_client::files::reserved::Purpose;
use dfs_client::{Dfs, Error, Result, Tolerate};
use dfs_meta::machine::reserved::MIRROR_BYTE;
use dfs_proto::msg::keys::Users;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name, XattrMode, XattrName, XattrValue};

use super::ROOT;
use super::delta::Delta;
use super::fingerprint::Fingerprint;
use super::records::{Kind, Pass, RESET_HINT, Record, Records, refusal, written_to};
use super::retention::known_keep;
use crate::exclusion::Exclusion;

/// A directory in a cluster.
pub struct Site {
    pub(super) dfs: Dfs,
    pub(super) directory: InodeId,
    /// Set on the source of `dfs junction move`.
    pub(super) migration: Option<super::migrated::Suspects>,
}

/// The state of a directory at one moment.
pub struct Status {
    /// Its snapshots.
    pub records: Records,
    /// The number of copies that it keeps as a target. `None` if that is unknown, and it keeps the maximum.
    pub keep: Option<u8>,
    /// The time of its cluster.
    pub time: ClusterTime,
}

impl Status {
    /// The seconds since the pass of one of the target's records began.
    pub fn lag_s(&self, record: &Record) -> u64 {
        self.time.since(record.began()).as_secs()
    }
}

impl Site {
    /// Fails unless the path leads to a directory and the key can act as root.
    pub async fn open(dfs: &Dfs, path: &[u8]) -> Result<Site> {
        if dfs.scope().await?.users != Users::Any {
            return Err(Error::new(ErrorKind::NotPermitted, "a mirror needs a key that can act as root")
                .with_hint("use a key without `--user` and `--root-squash`; it may have `--subtree`"));
        }
        let attr = dfs.resolve(&ROOT, path).await?;
        if attr.kind != FileKind::Directory {
            return Err(Error::new(ErrorKind::NotADirectory, "not a directory").context(crate::walk::shown(path)));
        }
        Ok(Site { dfs: dfs.clone(), directory: attr.inode, migration: None })
    }

    /// Reads the mirror's state of this directory.
    pub async fn records(&self) -> Result<Records> {
        Ok(Records::new(self.dfs.list_snapshots(&ROOT, Some(self.directory)).await?))
    }

    /// Reads all that the commands report.
    pub async fn status(&self) -> Result<Status> {
        let records = self.records().await?;
        let keep = known_keep(self.stored_keep().await?, &records);
        Ok(Status { records, keep, time: ClusterTime::read(&self.dfs).await? })
    }

    /// A pass has the time of its target, so that the lag is measured on one clock.
    pub(super) async fn new_pass(&self, link: u32) -> Result<Pass> {
        Ok(Pass::new(ClusterTime::read(&self.dfs).await?.now.secs, link))
    }

    pub(super) fn identity(&self) -> u32 {
        self.identity_of(self.directory)
    }

    pub(super) fn identity_of(&self, directory: InodeId) -> u32 {
        let (cluster, _) = self.dfs.identity();
        let hash = blake3::Hasher::new().update(&cluster.0).update(&directory.0.to_be_bytes()).finalize();
        u32::from_be_bytes(std::array::from_fn(|at| hash.as_bytes()[at]))
    }

    /// `may_repeat` says that the pass can already have a snapshot of this kind.
    pub(super) async fn take(&self, kind: Kind, pass: Pass, may_repeat: bool) -> Result<Record> {
        let number = if may_repeat { format!("-{}", rand::random::<u32>()) } else { String::new() };
        let taken = self.dfs.snapshot_directory(&ROOT, self.directory, &Name::new(pass.name(kind) + &number)?).await;
        let side = if kind == Kind::Sent { "source" } else { "target" };
        let snapshot = taken.map_err(|error| error.context(format!("cannot take a snapshot of the {side}")))?;
        Ok(Record { kind, pass, snapshot })
    }

    /// Adds or releases the hold that protects the base of the next pass. The mirror also works without it, on a
    /// snapshot that is gone, is a stronger key's or has no room for another hold.
    pub(super) async fn set_hold(&self, record: &Record, is_held: bool) -> Result<()> {
        use ErrorKind::{NotFound, NotPermitted, TooBig};
        let snapshot = (record.snapshot.directory, record.snapshot.id);
        let change = match is_held {
            true => ProtectionChange::HoldForMirror { snapshot },
            false => ProtectionChange::Release { snapshot, name: MIRROR_HOLD.into() },
        };
        self.dfs.change_protection(&ROOT, change).await.tolerate(&[NotFound, NotPermitted, TooBig]).map(drop)
    }

    pub(super) async fn remove<'a>(&self, records: impl IntoIterator<Item = &'a Record>) -> Result<()> {
        for record @ Record { snapshot, kind, .. } in records {
            if matches!(kind, Kind::Sent | Kind::Copy) {
                self.set_hold(record, false).await?;
            }
            let removed = self.dfs.delete_snapshot(&ROOT, snapshot).await;
            removed.map_err(|error| error.context(format!("cannot remove the snapshot `{}`", snapshot.name)))?;
        }
        Ok(())
    }

    /// Leaves the snapshots that are locked or a stronger key's, so that an administrator's command does not stop the service.
    pub(super) async fn prune<'a>(
        &self,
        records: impl IntoIterator<Item = &'a Record>,
        on_copy: impl Fn(&Record),
    ) -> Result<()> {
        let mut has_left_copy = false;
        for record in records {
            // Without its promotion, an older copy would make the directory a target again.
            if has_left_copy && record.kind == Kind::Promoted {
                continue;
            }
            match self.remove([record]).await {
                Err(error) if error.kind == ErrorKind::NotPermitted => {
                    has_left_copy |= record.kind == Kind::Copy;
                    tracing::warn!(%error, "an obsolete snapshot holds space until an administrator removes it");
                }
                Ok(()) if record.kind == Kind::Copy => on_copy(record),
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Makes the present tree the copy of a pass, if it differs from `base` in exactly the wanted way.
    pub(super) async fn commit(
        &self,
        pass: Pass,
        may_repeat: bool,
        base: Option<InodeId>,
        wanted: &Fingerprint,
    ) -> Result<()> {
        let copy = self.take(Kind::Copy, pass, may_repeat).await?;
        if Delta::load(&self.dfs, base, Some(copy.root())).await?.fingerprint(wanted.has_settings).await? != *wanted {
            self.remove([&copy]).await?;
            return Err(written_to("it has changes that the mirror did not make"));
        }
        self.set_hold(&copy, true).await?;
        let records = self.records().await?;
        self.remove(records.markers()).await?;
        match records.newest_copy().filter(|previous| previous.snapshot.id != copy.snapshot.id) {
            Some(previous) => self.set_hold(previous, false).await,
            None => Ok(()),
        }
    }

    /// Notes in the attribute `name` that a pass has done the step that the attribute stands for. If the directory's
    /// own attributes leave no space, the next pass does that step for the whole tree.
    pub(super) async fn note_step(&self, name: &str, pass: Pass) -> Result<()> {
        let (name, value) = (XattrName::new(name)?, XattrValue::new(pass.name(Kind::Sent))?);
        let set = self.dfs.set_xattr(&ROOT, self.directory, &name, value, XattrMode::Set).await;
        set.tolerate(&[ErrorKind::TooBig, ErrorKind::NoSpace]).map(drop)
    }

    /// Whether a snapshot of the directory has the note of `note_step` for this pass.
    pub(super) async fn has_step(&self, snapshot: &Record, name: &str, pass: Pass) -> Result<bool> {
        let note = self.dfs.get_xattr(&ROOT, snapshot.root(), &XattrName::new(name)?).await;
        let note = note.tolerate(&[ErrorKind::NoAttribute])?;
        Ok(note.is_some_and(|note| note.as_bytes() == pass.name(Kind::Sent).as_bytes()))
    }

    /// The junctions below the directory or one of its snapshots.
    pub(super) async fn junctions(&self, top: InodeId) -> Result<Vec<Junction>> {
        Box::pin(self.dfs.list_junctions_below(&ROOT, top)).await
    }

    pub(super) async fn require_empty(&self) -> Result<()> {
        let page = Entries::scan(&self.dfs, &ROOT, self.directory, Purpose::Mirror).next().await?;
        match page.unwrap_or_default().is_empty() {
            true => Ok(()),
            false => Err(refusal("the target is not empty").with_hint(RESET_HINT)),
        }
    }

    /// Runs `work` while no other mirror command changes the directory.
    pub(super) async fn locked<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let lock = Exclusion::take(&self.dfs, self.directory, MIRROR_BYTE).await?.ok_or_else(|| {
            Error::new(ErrorKind::WouldBlock, "another mirror command is changing the target")
                .with_hint("stop it or wait for it; `dfs clients` shows its machine")
        })?;
        lock.run(work).await
    }
}
