//! Compares two states of a tree. See CONSISTENCY.md, section 15.3.

use std::collections::BTreeSet;

use dfs_proto::msg::history::{HistoryReply, HistoryRequest, TreeEntry, listing_of, present};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, XattrName};

use super::buckets::{Xattrs, grants_access, is_record, is_withheld};
use super::pairing::{OUTSIDE, Side, pairs};
use super::{left_out, path_below, shown};
use crate::api::dfs::Dfs;
use crate::boxed::Boxed;
use crate::error::{Error, Result, expect_reply};
use crate::files::entries::Entries;
use crate::files::keep::Access;
use crate::files::reserved::{Purpose, is_secret_xattr};

/// What happened to a name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum DiffKind {
    /// Only the first tree has it.
    Removed,
    /// The inode has another directory or name. A directory takes its entries along.
    Renamed,
    /// Only the second tree has it.
    Created,
    /// It has the same directory and name in both.
    Changed,
}

/// One difference between two trees.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Difference {
    /// What happened to the name.
    pub kind: DiffKind,
    /// The entry in the first tree, unless it was created.
    pub before: Option<TreeEntry>,
    /// The entry in the second tree, unless it was removed.
    pub after: Option<TreeEntry>,
    /// The file's data may differ. [`Dfs::changed_ranges`] tells where.
    pub data: bool,
    /// The owner, the group, the mode or the access ACL differs.
    pub permissions: bool,
    /// Another extended attribute differs.
    pub xattrs: bool,
    /// The modification time differs.
    pub mtime: bool,
}

impl Difference {
    /// The entry in the second tree, or in the first if it was removed.
    pub fn entry(&self) -> &TreeEntry {
        self.after.as_ref().or(self.before.as_ref()).expect("a difference has at least one side")
    }
}

/// The differences between two trees, and whether they can be incomplete.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Comparison {
    /// Ordered by path.
    pub differences: Vec<Difference>,
    /// The number of clients that did not flush in time. The present tree may lack their latest changes.
    pub late: u32,
}

impl Dfs {
    /// Compares two files or trees, each in a snapshot or in the present, and returns the differences by path.
    ///
    /// Every name below a created or removed directory has its own difference. A file that another one has replaced is
    /// removed and created. All renames take effect at once, so they can form cycles. `/.trash` is left out, and so are
    /// the old versions of S3 buckets unless the caller is root.
    ///
    /// For two states of one directory, the time depends on the number of changes in the cluster and not on the size of
    /// the tree. A comparison with a present tree that is changing is not atomic.
    ///
    /// # Errors
    /// `AccessDenied` if the caller may not list a directory that the comparison needs.
    pub async fn diff(&self, caller: &Caller, before: InodeId, after: InodeId) -> Result<Vec<Difference>> {
        Ok(self.compare(caller, before, after).await?.differences)
    }

    /// Like [`Dfs::diff`], and also reports the clients that did not flush.
    pub async fn compare(&self, caller: &Caller, before: InodeId, after: InodeId) -> Result<Comparison> {
        let late = self.flush_for(caller, Some(before), after).await?;
        let is_root = self.scope().await?.users.map(caller).uid == 0;
        let purpose = if is_root { Purpose::CompareAsRoot } else { Purpose::Compare };
        let sides = self.load_sides(caller, purpose, Some(before), after).await?;
        Ok(Comparison { differences: self.differences(caller, purpose, &sides).await?, late })
    }

    /// Makes all mounts flush if a side is in the present tree. Returns the number of those that did not.
    pub(super) async fn flush_for(&self, caller: &Caller, before: Option<InodeId>, after: InodeId) -> Result<u32> {
        let (mut groups, mut late) = (BTreeSet::new(), 0);
        for side in [before, Some(after)] {
            let Some(side) = side.filter(|side| side.snapshot().is_none()) else { continue };
            groups.insert(self.at(side).await?.group_id());
            match self.junctions_below(caller, side).await {
                Err(error) if matches!(error.kind, ErrorKind::NotADirectory | ErrorKind::Stale) => {}
                junctions => groups.extend(junctions?.iter().map(|junction| junction.id.group())),
            }
        }
        for group in groups {
            late += self.in_group(group).await?.flush_group(caller).await?;
        }
        Ok(late)
    }

    pub(super) async fn flush_group(&self, caller: &Caller) -> Result<u32> {
        let reply = self.client.history(caller, HistoryRequest::Flush).await?;
        expect_reply!(reply, HistoryReply::Flushed { late } => late, "Flush")
    }

    pub(super) fn load_sides<'a>(
        &'a self,
        caller: &'a Caller,
        purpose: Purpose,
        before: Option<InodeId>,
        after: InodeId,
    ) -> Boxed<'a, Result<[Side; 2]>> {
        Box::pin(async move {
            let (mut sides, mut directories) = (<[Side; 2]>::default(), Vec::new());
            for (side, top) in sides.iter_mut().zip([before, Some(after)]) {
                let Some(top) = top else { continue };
                let attr = self.getattr(caller, top).await?;
                directories.extend((attr.kind == FileKind::Directory).then_some(attr.inode));
                side.add(TreeEntry { path: Vec::new(), parent: OUTSIDE, attr });
            }
            if let [old, new] = directories[..] {
                if present(old) != present(new) {
                    // The tops count as one directory. The first may also occur inside the second tree, as another one.
                    sides[1].aliases.extend([(present(new), present(old)), (present(old), listing_of(present(old)))]);
                } else if self.load_changed(caller, purpose, [old, new], &mut sides).await? {
                    return Ok(sides);
                }
            }
            for side in &mut sides {
                let top = side.entries.first_key_value().map(|(_, top)| top.clone());
                side.entries = top.iter().map(|top| (Vec::new(), top.clone())).collect();
                self.load_below(caller, purpose, side, Vec::from_iter(top)).await?;
            }
            Ok(sides)
        })
    }

    /// Returns false if both trees must be listed in full.
    async fn load_changed(
        &self,
        caller: &Caller,
        purpose: Purpose,
        tops: [InodeId; 2],
        sides: &mut [Side; 2],
    ) -> Result<bool> {
        let Some(parts) = Box::pin(self.parts(caller, tops)).await? else { return Ok(false) };
        for part in parts {
            let mut pages = part.pages();
            let mut page = Some(part.junction.clone().map(|own| own.map(|entry| vec![entry])).unwrap_or_default());
            while let Some(found) = page {
                for (at, entries) in found.into_iter().enumerate() {
                    for entry in entries {
                        self.add_entry(caller, purpose, tops[at], &mut sides[at], entry).await?;
                    }
                }
                page = match Box::pin(pages.next(self, caller)).await {
                    Err(error) if error.kind == ErrorKind::NotSupported => return Ok(false),
                    page => page?,
                };
            }
        }
        let others = [sides[1].identities(), sides[0].identities()];
        for (side, other) in sides.iter_mut().zip(others) {
            let one_sided =
                side.entries.values().filter(|entry| !other.contains(&side.identity(entry))).cloned().collect();
            // An unchanged file that crossed the boundary with its directory may have other names in the tree.
            if self.load_below(caller, purpose, side, one_sided).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn add_entry(
        &self,
        caller: &Caller,
        purpose: Purpose,
        top: InodeId,
        side: &mut Side,
        entry: TreeEntry,
    ) -> Result<()> {
        match left_out((self, caller), purpose, top, &entry).await? {
            None => side.add(entry),
            Some((reserved, true)) => _ = side.left_out.insert(entry.path.clone(), (reserved, entry)),
            Some((_, false)) => {}
        }
        Ok(())
    }

    /// Adds the entries that the side lacks, with their trees. Returns whether one is a file with several names.
    pub(super) fn load_below<'a>(
        &'a self,
        caller: &'a Caller,
        purpose: Purpose,
        side: &'a mut Side,
        mut open: Vec<TreeEntry>,
    ) -> Boxed<'a, Result<bool>> {
        Box::pin(async move {
            let mut has_links = false;
            open.retain(|entry| entry.attr.kind == FileKind::Directory);
            while let Some(TreeEntry { path: above, attr: directory, .. }) = open.pop() {
                let (parent, mut entries) =
                    (present(directory.inode), Entries::scan(self, caller, directory.inode, purpose));
                let failed = |error: Error| error.context(shown(&above));
                while let Some(page) = entries.next().await.map_err(failed)? {
                    for (reserved, entry) in entries.left_out() {
                        let (path, Some(attr)) = (path_below(&above, &entry.name), entry.attr.clone()) else {
                            continue;
                        };
                        side.left_out.insert(path.clone(), (*reserved, TreeEntry { path, parent, attr }));
                    }
                    for entry in page {
                        let path = path_below(&above, &entry.name);
                        if side.entries.contains_key(&path) {
                            continue;
                        }
                        let attr = entry
                            .attr
                            .ok_or_else(|| failed(Error::new(ErrorKind::AccessDenied, "permission denied")))?;
                        let entry = TreeEntry { path, parent, attr };
                        match entry.attr.kind {
                            FileKind::Directory => open.push(entry.clone()),
                            _ => has_links |= entry.attr.nlink > 1,
                        }
                        side.add(entry);
                    }
                }
            }
            Ok(has_links)
        })
    }

    pub(super) async fn differences(
        &self,
        caller: &Caller,
        purpose: Purpose,
        sides: &[Side; 2],
    ) -> Result<Vec<Difference>> {
        let mut found = Vec::new();
        for [before, after] in pairs(sides) {
            let kind = match (before, after) {
                (Some(old), Some(new)) if sides[0].place(old) == sides[1].place(new) => DiffKind::Changed,
                (Some(_), Some(_)) => DiffKind::Renamed,
                (Some(_), None) => DiffKind::Removed,
                (None, _) => DiffKind::Created,
            };
            let aspects = match before.zip(after) {
                Some((old, new)) => self
                    .aspects(caller, purpose, &old.attr, &new.attr)
                    .await
                    .map_err(|error| error.context(shown(&new.path)))?,
                None => Aspects::default(),
            };
            if kind != DiffKind::Changed || aspects != Aspects::default() {
                let Aspects { data, permissions, xattrs, mtime } = aspects;
                found.push(Difference {
                    kind,
                    before: before.cloned(),
                    after: after.cloned(),
                    data,
                    permissions,
                    xattrs,
                    mtime,
                });
            }
        }
        found.sort_by(|a, b| (&a.entry().path, a.kind).cmp(&(&b.entry().path, b.kind)));
        Ok(found)
    }

    pub(super) async fn aspects(&self, caller: &Caller, purpose: Purpose, old: &Attr, new: &Attr) -> Result<Aspects> {
        let mut aspects = Aspects {
            data: old.kind != FileKind::Directory && !self.is_same_content(caller, old, new).await?,
            permissions: (old.uid, old.gid, old.mode) != (new.uid, new.gid, new.mode),
            xattrs: false,
            mtime: old.mtime != new.mtime,
        };
        if (present(old.inode), old.ctime) != (present(new.inode), new.ctime) {
            aspects.xattrs = purpose == Purpose::RestoreAsRoot && self.lacks_versioning(caller, old, new).await?;
            let (attr, old) = (new, self.comparable_xattrs(caller, old, purpose).await?);
            let mut new = self.comparable_xattrs(caller, attr, purpose).await?;
            new.retain(|name, _| old.contains_key(name) || !is_withheld(purpose, attr, name));
            for name in old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)) {
                aspects.permissions |= grants_access(name);
                aspects.xattrs |= !grants_access(name);
            }
        }
        if aspects.permissions
            && matches!(purpose, Purpose::Change | Purpose::RestoreAsRoot)
            && let Some(wanted) = Box::pin(self.restored_access(caller, old, new)).await?
        {
            let found = Box::pin(Access::read(self, caller, old)).await?;
            aspects.permissions = Access { default: None, ..found } != Access { default: None, ..wanted };
        }
        Ok(aspects)
    }

    /// The attributes that a copy gets as they are. The gateways' secrets are not among them, and `buckets` carries the rest.
    pub(super) async fn readable_xattrs(&self, caller: &Caller, attr: &Attr) -> Result<Xattrs> {
        self.xattrs_where(caller, attr, |name| !is_secret_xattr(name.as_bytes()) && !is_record(attr, name)).await
    }

    /// Leaves out those that the caller may not read.
    pub(super) async fn xattrs_where(
        &self,
        caller: &Caller,
        attr: &Attr,
        is_wanted: impl Fn(&XattrName) -> bool,
    ) -> Result<Xattrs> {
        let mut names = if attr.xattrs.is_empty() { Vec::new() } else { self.list_xattrs(caller, attr.inode).await? };
        names.retain(is_wanted);
        let mut all = Xattrs::new();
        for name in names {
            match self.get_xattr(caller, attr.inode, &name).await {
                Err(error) if matches!(error.kind, ErrorKind::AccessDenied | ErrorKind::NoAttribute) => {}
                value => _ = all.insert(name, value?),
            }
        }
        Ok(all)
    }
}

/// The flags of a [`Difference`].
#[derive(PartialEq, Default)]
pub(super) struct Aspects {
    pub data: bool,
    pub permissions: bool,
    xattrs: bool,
    mtime: bool,
}
