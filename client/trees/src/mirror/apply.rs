//! Applies a delta to the target's names. Each step can be repeated, also after later ones. See MIRROR.md, section 3.1.

use std::collections::BTreeMap;

use dfs_client::files::reserved::MIRROR_IN_PROGRESS;
use dfs_client::{Dfs, Result};
use dfs_meta::machine::reserved::is_marked_by_mirror;
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::msg::meta::RenameMode;
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId, Name, XattrKinds};

use super::content::{Content, Origin};
use super::delta::{Change, Delta, NEW, OLD};
use super::paths::{Paths, entry};
use super::site::Site;
use super::{ROOT, STEPS};
use crate::buckets::Carrier;
use crate::diff::readable_xattrs;
use crate::parallel::for_each;
use crate::walk::shown;

type Place = (InodeId, Name);

/// `base` is the target's snapshot that equals the old side of the delta. A directory that the delta removes stays, empty
/// and unfinished, if the tree `spared` has one at its path. Returns [`Content::written`].
pub(crate) async fn apply(
    delta: &Delta<'_>,
    (target, base): (&Site, Option<InodeId>),
    origin: Origin<'_>,
    carrier: &Carrier<'_>,
    spared: Option<&Paths<'_>>,
) -> Result<u64> {
    let dfs = &target.dfs;
    let it = Applier {
        delta,
        site: target,
        dfs,
        base: Paths::new(dfs, base.unwrap_or(target.directory)),
        live: Paths::new(dfs, target.directory),
        content: Content { source: delta.dfs, target: dfs, origin, written: Default::default() },
    };
    let all = [Vec::from_iter(delta.directories())];
    in_waves(&all, async |change| it.close_directory(change, carrier).await).await?;
    Box::pin(delta.for_each_file(&[OLD], async |change| it.vacate_file(change).await)).await?;
    let departing = Vec::from_iter(by_depth(delta, OLD).rev());
    in_waves(&departing, async |change| it.vacate_directory(change, spared).await).await?;
    in_waves(&Vec::from_iter(by_depth(delta, NEW)), async |change| it.place_directory(change).await).await?;
    let place = async |change: &Change| {
        it.place_file(change).await?;
        carry(carrier, &it.live, change).await
    };
    Box::pin(delta.for_each_file(&[NEW], place)).await?;
    in_waves(&departing, async |change| it.remove_directory(change).await).await?;
    carrier.finish(target.directory).await?;
    in_waves(&all, async |change| carry(carrier, &it.live, change).await).await?;
    in_waves(&all, async |change| it.finish_directory(change).await).await?;
    Ok(it.content.written.into_inner())
}

/// Carries the S3 gateway's attributes of a whole tree, which the target has in all other respects.
pub(crate) async fn carry_all(whole: &Delta<'_>, target: &Site, carrier: &Carrier<'_>) -> Result<()> {
    let live = Paths::new(&target.dfs, target.directory);
    Box::pin(whole.for_each_file(&[NEW], async |change| carry(carrier, &live, change).await)).await?;
    carrier.finish(target.directory).await?;
    in_waves(&[Vec::from_iter(whole.directories())], async |change| carry(carrier, &live, change).await).await
}

async fn carry(carrier: &Carrier<'_>, live: &Paths<'_>, change: &Change) -> Result<()> {
    for new in &change.0[NEW] {
        if carrier.is_versioned(new).await? {
            carrier.carry_past(new, live.attr(&new.path).await?.inode).await?;
            break;
        }
    }
    // The target may have had a directory before, with settings of its own.
    let is_filled = |new: &TreeEntry| new.attr.kind == FileKind::Directory && change.first(OLD).is_none();
    let has_any =
        [OLD, NEW].iter().filter_map(|side| change.first(*side)).any(|it| it.attr.xattrs.contains(XattrKinds::OTHER));
    match change.first(NEW).filter(|new| has_any || is_filled(new)) {
        Some(new) => Box::pin(carrier.carry(new, &live.attr(&new.path).await?, false)).await,
        None => Ok(()),
    }
}

/// The directories below the top that have their name only on this side, parents first.
fn by_depth<'a>(delta: &'a Delta<'_>, side: usize) -> impl DoubleEndedIterator<Item = Vec<&'a Change>> {
    let mut levels = BTreeMap::<usize, Vec<_>>::new();
    for change in delta.directories() {
        if let Some(entry) = change.only(side).pop().filter(|entry| !entry.path.is_empty()) {
            levels.entry(entry.path.split(|byte| *byte == b'/').count()).or_default().push(change);
        }
    }
    levels.into_values()
}

async fn in_waves(waves: &[Vec<&Change>], step: impl AsyncFn(&Change) -> Result<()>) -> Result<()> {
    let step = async |change: &Change| step(change).await.map_err(|error| error.context(shown(&change.entry().path)));
    for wave in waves {
        for_each(wave.iter().copied(), STEPS, |change| Box::pin(step(change))).await?;
    }
    Ok(())
}

struct Applier<'a> {
    delta: &'a Delta<'a>,
    site: &'a Site,
    dfs: &'a Dfs,
    /// For old paths.
    base: Paths<'a>,
    /// For new paths, once their directories are in place.
    live: Paths<'a>,
    content: Content<'a>,
}

impl Applier<'_> {
    /// Keeps new entries from appearing under the old permissions, or under a bucket's old policy.
    async fn close_directory(&self, change: &Change, carrier: &Carrier<'_>) -> Result<()> {
        let permissions = async |attr: &Attr| {
            let xattrs = readable_xattrs(self.delta.dfs, &ROOT, attr).await?;
            let acl = xattrs.into_iter().find(|(name, _)| name.kind() == XattrKinds::ACCESS_ACL);
            Result::Ok((attr.uid, attr.gid, attr.mode, acl, carrier.settings(attr).await?))
        };
        let path = match (change.first(OLD), change.first(NEW)) {
            (Some(old), Some(new)) if permissions(&old.attr).await? != permissions(&new.attr).await? => &old.path,
            (None, Some(top)) if top.path.is_empty() => &top.path,
            _ => return Ok(()),
        };
        self.content.mark_unfinished(present(self.base.attr(path).await?.inode)).await.map(drop)
    }

    /// The first names that a file loses move to the names that it gains.
    async fn vacate_file(&self, change: &Change) -> Result<()> {
        let (lost, moves) = (change.only(OLD), change.only(NEW).len());
        // A marked file can differ in nothing but the lease of a killed pass.
        let is_marked = change.first(OLD).is_some_and(|old| is_marked_by_mirror(old.attr.uid, old.attr.mode));
        if (lost.is_empty() && grows(change)) || !(is_marked || self.delta.differs(change).await?) {
            return Ok(());
        }
        let base = self.counterpart(change).await?;
        for (number, old) in lost.into_iter().enumerate() {
            let Some((parent, name)) = self.find(old, &base, None).await? else { continue };
            if number < moves {
                self.rename((parent, name), (parent, aside(&base, number)?)).await?;
            } else {
                match self.site.unlink(parent, name, &base).await {
                    Err(error) if error.kind == ErrorKind::NotPermitted && self.keep(old).await? => {}
                    removed => removed?,
                }
            }
        }
        if change.first(NEW).is_some() && !grows(change) { self.content.update(change, &base).await } else { Ok(()) }
    }

    async fn vacate_directory(&self, change: &Change, spared: Option<&Paths<'_>>) -> Result<()> {
        let base = self.counterpart(change).await?;
        if let Some(spared) = spared
            && spared.is_directory(&change.entry().path).await?
        {
            return self.content.mark_unfinished(present(base.inode)).await.map(drop);
        }
        let Some((parent, name)) = self.find(&change.0[OLD][0], &base, None).await? else { return Ok(()) };
        if change.first(NEW).is_none() {
            match self.dfs.rmdir(&ROOT, parent, &name).await {
                Err(error) if error.kind == ErrorKind::NotEmpty => {}
                removed => return removed,
            }
            if self.keep(change.entry()).await? {
                return Ok(());
            }
            Box::pin(self.site.remove_kept(present(base.inode))).await?;
        }
        self.rename((parent, name), (parent, aside(&base, 0)?)).await
    }

    async fn place_directory(&self, change: &Change) -> Result<()> {
        let to = self.live.place(&change.entry().path).await?;
        match change.first(OLD) {
            Some(old) => self.complete_move(old, &self.counterpart(change).await?, 0, to).await,
            None => self.create(to, change.entry()).await.map(drop),
        }
    }

    async fn place_file(&self, change: &Change) -> Result<()> {
        let mut gained = change.only(NEW);
        let inode = if change.first(OLD).is_none() {
            let first = gained.remove(0);
            self.create(self.live.place(&first.path).await?, first).await?
        } else if gained.is_empty() && !grows(change) {
            return Ok(());
        } else {
            let (base, lost) = (self.counterpart(change).await?, change.only(OLD));
            // A file grows under its new name, which can be under another quota. It must not be readable there before.
            let is_pending = grows(change) && self.content.begin_update(change, &base).await?;
            let moves = lost.len().min(gained.len());
            for (number, (old, new)) in lost.into_iter().zip(gained.drain(..moves)).enumerate() {
                self.complete_move(old, &base, number, self.live.place(&new.path).await?).await?;
            }
            if grows(change) {
                self.content.end_update(change, &base, is_pending).await?;
            }
            present(base.inode)
        };
        for new in gained {
            let (parent, name) = self.live.place(&new.path).await?;
            if entry(self.dfs, parent, &name).await?.is_none_or(|found| found.inode != inode) {
                self.dfs.link(&ROOT, inode, parent, &name).await?;
            }
        }
        Ok(())
    }

    async fn remove_directory(&self, change: &Change) -> Result<()> {
        if change.first(NEW).is_none()
            && let Some((parent, name)) = self.find(change.entry(), &self.counterpart(change).await?, Some(0)).await?
        {
            self.dfs.rmdir(&ROOT, parent, &name).await?;
        }
        Ok(())
    }

    async fn finish_directory(&self, change: &Change) -> Result<()> {
        let Some(new) = change.first(NEW) else { return Ok(()) };
        self.content.set_attributes(&new.attr, &self.live.attr(&new.path).await?).await
    }

    async fn create(&self, place: Place, new: &TreeEntry) -> Result<InodeId> {
        Box::pin(self.site.free_name(&place, &new.path)).await?;
        self.content.create(place, new).await
    }

    async fn keep(&self, old: &TreeEntry) -> Result<bool> {
        Box::pin(self.site.keep(&self.base, &old.path)).await
    }

    /// The inode in the target's snapshot, for a change that has an old name.
    async fn counterpart(&self, change: &Change) -> Result<Attr> {
        self.base.attr(&change.0[OLD][0].path).await
    }

    /// An old name, or the temporary name with this number beside it, if the inode has that name now.
    async fn find(&self, old: &TreeEntry, base: &Attr, number: Option<usize>) -> Result<Option<Place>> {
        let (parent, name) = self.base.place(&old.path).await?;
        let (parent, name) = (present(parent), number.map_or(Ok(name), |number| aside(base, number))?);
        match entry(self.dfs, parent, &name).await {
            // The directory has been removed. In the trash it is out of a subtree key's reach.
            Err(error) if matches!(error.kind, ErrorKind::Stale | ErrorKind::AccessDenied) => Ok(None),
            found => Ok(found?.is_some_and(|found| found.inode == present(base.inode)).then_some((parent, name))),
        }
    }

    async fn complete_move(&self, old: &TreeEntry, base: &Attr, number: usize, to: Place) -> Result<()> {
        let Some(from) = self.find(old, base, Some(number)).await? else { return Ok(()) };
        self.rename(from, to).await
    }

    async fn rename(&self, from: Place, to: Place) -> Result<()> {
        self.dfs.rename(&ROOT, from.0, &from.1, to.0, &to.1, RenameMode::NoReplace).await.map(drop)
    }
}

/// Files grow last, when the others have freed their quota.
fn grows(change: &Change) -> bool {
    change.first(OLD).is_some_and(|old| old.attr.mapped_bytes < change.entry().attr.mapped_bytes)
}

/// The inode number includes the snapshot's, so a rollback does not meet the names of the pass that it undoes.
fn aside(base: &Attr, number: usize) -> Result<Name> {
    Ok(Name::new(format!("{MIRROR_IN_PROGRESS}{:x}-{number}", base.inode.0))?)
}
