//! Mirrors a directory to another cluster. `client/MIRROR.md` specifies the promises, the stored state and the steps.
//!
//! * `records`: the state in the snapshots' names, and the decisions that follow from it.
//! * `site`: one of the two directories, with its snapshots and its lock.
//! * `delta`, `fingerprint`: what differs between two snapshots.
//! * `apply`, `content`, `transfer`: the changes to the target's names, inodes and data.
//! * `chains`: the directories that are targets of other mirrors.
//! * `conflicts`: other clients' changes of attributes during a pass.
//! * `hdfs_names`: the names of the IDs that HDFS gateways have given out.
//! * `layout`: the target's junctions.
//! * `locked`: the check that the target's locked files and junctions permit a delta.
//! * `kept`: the locked S3 versions that only the target has.
//! * `migrated`: the passes of `dfs junction move`.
//! * `parents`: the check that the target is not more open than the source.
//! * `replaced`: the holds that a former source or target has left.
//! * `retention`: the number of copies.
//! * `rollback`: promotion, and the return to a common snapshot.

mod apply;
mod chains;
mod conflicts;
mod content;
mod delta;
mod fingerprint;
mod hdfs_names;
mod kept;
mod layout;
mod locked;
pub(crate) mod migrated;
mod parents;
mod paths;
mod records;
mod replaced;
mod retention;
mod rollback;
mod site;
mod transfer;

use std::sync::atomic::AtomicU64;

use dfs_proto::msg::qualifier::Tracking;
use dfs_proto::{Caller, ErrorKind, InodeId, SnapshotId};

pub use self::chains::is_in_target;
use self::content::Origin;
use self::delta::Delta;
use self::paths::Paths;
pub use self::records::{Kind, Pass, Record, Records, Role};
use self::records::{RESET_HINT, Start, written_to};
pub use self::retention::KEEP_MAX;
pub use self::site::{Site, Status};
use dfs_client::files::entries::Entries;
use dfs_client::files::reserved::{Purpose, S3_MIRRORED};
use dfs_client::{Error, Result};

use self::transfer::Transfer;
use super::buckets::Carrier;
use crate::walk::shown;

/// Only root can read every file and set every owner.
static ROOT: Caller = Caller::ROOT;

/// Steps in flight. They share round trips to the source, and log entries at the target.
const STEPS: usize = 64;

/// Each attempt waits ten seconds for a late client, so the lease of a dead one ends before the last.
const SNAPSHOT_ATTEMPTS: usize = 3;

/// Two directories that do not overlap. Their clients must not use `write_behind`.
pub struct Mirror<'a> {
    /// Its client should not prefetch, or it reads bytes that have not changed.
    pub source: &'a Site,
    /// The directory that the mirror changes.
    pub target: &'a Site,
    /// The number of copies that the mirror keeps from now on. `None` leaves it as it is.
    pub keep: Option<u8>,
    /// Gets each copy that the mirror has removed, and the role of its directory.
    pub on_removed: &'a (dyn Fn(Role, &Record) + Sync),
    /// Accepts a snapshot for which clients of the source did not flush in time.
    pub allow_late: bool,
    /// Grows by the file data that goes from the source to the target.
    pub sent_bytes: &'a AtomicU64,
}

/// What may happen to the target before the pass.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// Nothing: it must be empty, or as the mirror left it.
    Run,
    /// If it is the former source of a promoted directory, it returns to their common snapshot.
    Failback,
    /// It returns to a common snapshot, or is emptied.
    Reset,
}

impl Mirror<'_> {
    /// Completes an interrupted pass and makes a new one. Returns the number of inodes that they changed.
    pub async fn run(&self, mode: Mode) -> Result<u64> {
        self.target.locked(Box::pin(self.run_locked(mode))).await
    }

    async fn run_locked(&self, mode: Mode) -> Result<u64> {
        let (source, target) = (self.source.records().await?, self.target.records().await?);
        let mut changes = 0;
        let start = records::start(mode, &source, &target)?;
        if start == Start::Fill {
            self.target.require_empty().await?;
        }
        if let Start::RollBack(common) = start {
            self.target.require_possible_rollback(common).await?;
            self.require_possible_pass(common, self.source.directory).await?;
        }
        let keep = self.settle_keep(&source, &target).await?;
        match start {
            Start::Fill | Start::Update => {}
            Start::Resume => {
                self.track_conflicts(Tracking::Resume).await?;
                changes = Box::pin(self.complete(keep)).await?;
            }
            Start::RollBack(None) => {
                // The target stays as it is if the source has no usable snapshot to fill it from.
                let sent = self.prepare_source(None).await?;
                self.target.return_to(None, Some(&Paths::new(&self.source.dfs, sent.root()))).await?;
                // The leaders still track conflicts for the rollback.
                return self.pass(Kind::Filling, sent.pass, keep).await;
            }
            Start::RollBack(common) => self.target.return_to(common, None).await?,
        }
        let target = self.target.records().await?;
        let sent = self.prepare_source(target.newest_copy()).await?;
        // The marker reveals every earlier change.
        self.track_conflicts(Tracking::Begin).await?;
        let has_copy = target.newest_copy().is_some();
        Ok(changes + self.pass(if has_copy { Kind::Updating } else { Kind::Filling }, sent.pass, keep).await?)
    }

    /// Takes the source's snapshot for a pass that begins with the target's `copy`.
    async fn prepare_source(&self, copy: Option<&Record>) -> Result<Record> {
        let base = self.target.records().await?.newest_copy().map(|copy| copy.pass);
        self.source.prune(self.source.records().await?.abandoned(self.link(), base), |_| {}).await?;
        let sent = self.snapshot_source().await?;
        let usable = async {
            chains::require_apart(&self.source.dfs, &sent.snapshot).await?;
            self.require_free_names(&sent).await?;
            self.require_possible_pass(copy, sent.root()).await?;
            self.carry_hdfs_names(&sent).await
        };
        if let Err(error) = Box::pin(usable).await {
            self.source.remove([&sent]).await?;
            return Err(error);
        }
        Ok(sent)
    }

    async fn pass(&self, marker: Kind, sent: Pass, keep: usize) -> Result<u64> {
        self.target.take(marker, sent, false).await?;
        Box::pin(self.complete(keep)).await
    }

    async fn snapshot_source(&self) -> Result<Record> {
        for _ in 0..SNAPSHOT_ATTEMPTS {
            let sent = self.source.take(Kind::Sent, self.target.new_pass(self.link()).await?, false).await?;
            if sent.snapshot.late == 0 || self.allow_late {
                return Ok(sent);
            }
            self.source.remove([&sent]).await?;
        }
        Err(Error::new(ErrorKind::Timeout, "clients of the source did not flush in time for a consistent snapshot")
            .with_hint("check them with `dfs clients`, or accept such snapshots with `--allow-late`"))
    }

    async fn require_free_names(&self, sent: &Record) -> Result<()> {
        if self.target.directory != InodeId::ROOT || self.source.directory == InodeId::ROOT {
            return Ok(());
        }
        let mut entries = Entries::scan(&self.source.dfs, &ROOT, sent.root(), Purpose::Mirror);
        while let Some(page) = entries.next().await? {
            let is_reserved = |name: &[u8]| {
                name == SnapshotId::DIRECTORY.as_bytes() || Purpose::Mirror.suspects(InodeId::ROOT, name).is_some()
            };
            if let Some(name) = page.iter().map(|entry| &entry.name).find(|name| is_reserved(name.as_bytes())) {
                let text = format!("the source has an entry `{name}`, and that name is reserved in the target's root");
                return Err(Error::new(ErrorKind::InvalidArgument, text));
            }
        }
        Ok(())
    }

    /// Carries out the pass of the target's marker.
    async fn complete(&self, keep: usize) -> Result<u64> {
        let (source, target, dfs) = (self.source.records().await?, self.target.records().await?, &self.target.dfs);
        let marker = target.markers().last().ok_or_else(|| written_to("the mirror's snapshots were removed"))?;
        let (sent, copy) =
            (source.require(marker.pass)?, target.newest_copy().filter(|_| marker.kind == Kind::Updating));
        let base = copy.map(|copy| source.require(copy.pass)).transpose()?.map(Record::root);
        let (newest, copy) = (copy, copy.map(Record::root));
        self.target.remove(target.uncommitted()).await?;
        let has_settings = self.has_settings_of(newest, marker).await?;
        if copy.is_some()
            && let Some(path) =
                Delta::load(dfs, copy, Some(marker.root())).await?.fingerprint(has_settings).await?.example
        {
            self.target.remove([marker]).await?;
            self.source.remove([sent]).await?;
            self.track_conflicts(Tracking::End).await?;
            return Err(written_to(&format!("`{}` differs from the newest copy", shown(&path))));
        }
        self.source.set_hold(sent, true).await?;
        self.target.store_keep(self.keep).await?;

        let mut delta = Delta::load(&self.source.dfs, base, Some(sent.root())).await?;
        Box::pin(delta.fit(self.target.junctions(marker.root()).await?)).await?;
        let seed = target.of_kind(Kind::Saved).last().filter(|_| copy.is_none());
        let seed = seed.map(|saved| Paths::new(dfs, saved.root()));
        let origin = Origin::Remote(Transfer::new(&self.source.dfs, dfs, self.sent_bytes), seed);
        let carrier = Carrier::new(&self.source.dfs, dfs, &ROOT, sent.root(), Purpose::Mirror);
        let contents = apply::apply(&delta, (self.target, copy), origin, &carrier, None).await.map_err(explain)?;
        let wanted = delta.fingerprint(has_settings).await?.written_as(contents);
        Box::pin(self.complete_migrated(&delta)).await?;
        drop(delta);
        Box::pin(self.complete_buckets(&carrier, has_settings, sent)).await.map_err(explain)?;
        Box::pin(self.release_replaced(sent, marker)).await?;
        // After a restore of the source, the snapshot's number can belong to another snapshot.
        self.source.records().await?.require(sent.pass)?;
        self.target.commit(sent.pass, false, copy, &wanted).await?;
        self.track_conflicts(Tracking::End).await?;

        let (target, report) = (self.target.records().await?, self.on_removed);
        self.source.prune(source.obsolete_at_source(sent.pass, &target, keep), |it| report(Role::Source, it)).await?;
        self.target.prune(target.obsolete_at_target(sent.pass.link, keep), |it| report(Role::Target, it)).await?;
        Ok(wanted.changes)
    }

    /// Whether the pass that made `base` carried the attributes of buckets. A first pass has no base to complete.
    async fn has_settings_of(&self, base: Option<&Record>, marker: &Record) -> Result<bool> {
        let Some(base) = base else { return Ok(true) };
        self.target.has_step(marker, S3_MIRRORED, base.pass).await
    }

    /// Walks the whole tree once, unless the target had the attributes of buckets before the pass.
    async fn complete_buckets(&self, carrier: &Carrier<'_>, had_settings: bool, sent: &Record) -> Result<()> {
        if !had_settings {
            let whole = Delta::load(&self.source.dfs, None, Some(sent.root())).await?;
            apply::carry_all(&whole, self.target, carrier).await?;
        }
        self.target.note_step(S3_MIRRORED, sent.pass).await
    }

    fn link(&self) -> u32 {
        self.source.identity() ^ self.target.identity()
    }
}

fn explain(error: Error) -> Error {
    match error.kind {
        ErrorKind::Exists | ErrorKind::NotEmpty | ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::Stale
            if error.hint().is_none() =>
        {
            error.context("the target or the mirror's snapshots were changed during the pass").with_hint(RESET_HINT)
        }
        ErrorKind::NoSpace | ErrorKind::QuotaExceeded => error
            .context("the target is full")
            .with_hint("the pass continues when the target has free space and quota; `dfs mirror reset` abandons it"),
        _ => error,
    }
}
