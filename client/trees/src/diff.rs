//! Compares two states of a tree. See CONSISTENCY.md, section 15.3.

use dfs_client::boxed::Boxed;
use dfs_client::files::entries::Entries;
use dfs_client::files::keep::Access;
use dfs_client::files::reserved::{Purpose, is_secret_xattr};
use dfs_client::{Dfs, Error, Result, Tolerate};
use dfs_proto::msg::history::{TreeEntry, listing_of, present};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, InodeId, XattrName};

use super::buckets::{Xattrs, grants_access, is_record, is_withheld};
use super::pairing::{OUTSIDE, Side, pairs};
use crate::buckets::grants::restored_access;
use crate::buckets::{comparable_xattrs, lacks_versioning};
use crate::ranges::is_same_content;
use crate::walk::{depth, left_out, path_below, shown};
use crate::{LEVELS_MAX, parts};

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
    /// The file's data may differ. [`changed_ranges`](crate::ranges::changed_ranges) tells where.
    pub data: bool,
    /// The owner, the group, the mode or the access ACL differs.
    pub permissions: bool,
    /// Another extended attribute differs.
    pub xattrs: bool,
    /// The modification time differs.
    pub mtime: bool,
}

impl Difference {
    pub(crate) fn new(kind: DiffKind, [before, after]: [Option<&TreeEntry>; 2], aspects: Aspects) -> Difference {
        let Aspects { data, permissions, xattrs, mtime } = aspects;
        Difference { kind, before: before.cloned(), after: after.cloned(), data, permissions, xattrs, mtime }
    }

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
pub async fn diff(dfs: &Dfs, caller: &Caller, before: InodeId, after: InodeId) -> Result<Vec<Difference>> {
    Ok(compare(dfs, caller, before, after).await?.differences)
}

/// Like [`diff`](crate::diff::diff), and also reports the clients that did not flush.
pub async fn compare(dfs: &Dfs, caller: &Caller, before: InodeId, after: InodeId) -> Result<Comparison> {
    let late = dfs.flush_mounts_for(caller, Some(before), after).await?;
    let is_root = dfs.scope().await?.users.map(caller).uid == 0;
    let purpose = if is_root { Purpose::CompareAsRoot } else { Purpose::Compare };
    let sides = load_sides(dfs, caller, purpose, Some(before), after).await?;
    Ok(Comparison { differences: differences(dfs, caller, purpose, &sides).await?, late })
}

pub(crate) fn load_sides<'a>(
    dfs: &'a Dfs,
    caller: &'a Caller,
    purpose: Purpose,
    before: Option<InodeId>,
    after: InodeId,
) -> Boxed<'a, Result<[Side; 2]>> {
    Box::pin(async move {
        let (mut sides, mut directories) = (<[Side; 2]>::default(), Vec::new());
        for (side, top) in sides.iter_mut().zip([before, Some(after)]) {
            let Some(top) = top else { continue };
            let attr = dfs.getattr(caller, top).await?;
            directories.extend((attr.kind == FileKind::Directory).then_some(attr.inode));
            side.add(TreeEntry { path: Vec::new(), parent: OUTSIDE, attr });
        }
        if let [old, new] = directories[..] {
            if present(old) != present(new) {
                // The tops count as one directory. The first may also occur inside the second tree, as another one.
                sides[1].aliases.extend([(present(new), present(old)), (present(old), listing_of(present(old)))]);
            } else if load_changed(dfs, caller, purpose, [old, new], &mut sides).await? {
                return Ok(sides);
            }
        }
        for side in &mut sides {
            let top = side.entries.first_key_value().map(|(_, top)| top.clone());
            side.entries = top.iter().map(|top| (Vec::new(), top.clone())).collect();
            load_below(dfs, caller, purpose, side, Vec::from_iter(top)).await?;
        }
        Ok(sides)
    })
}

/// Returns false if both trees must be listed in full.
async fn load_changed(
    dfs: &Dfs,
    caller: &Caller,
    purpose: Purpose,
    tops: [InodeId; 2],
    sides: &mut [Side; 2],
) -> Result<bool> {
    let Some(parts) = Box::pin(parts::parts(dfs, caller, tops)).await? else { return Ok(false) };
    for part in parts {
        let mut pages = part.pages();
        let mut page = Some(part.junction.clone().map(|own| own.map(|entry| vec![entry])).unwrap_or_default());
        while let Some(found) = page {
            for (at, entries) in found.into_iter().enumerate() {
                for entry in entries {
                    add_entry(dfs, caller, purpose, tops[at], &mut sides[at], entry).await?;
                }
            }
            page = match Box::pin(pages.next(dfs, caller)).await {
                Err(error) if error.kind == ErrorKind::NotSupported => return Ok(false),
                page => page?,
            };
        }
    }
    let others = [sides[1].identities(), sides[0].identities()];
    for (side, other) in sides.iter_mut().zip(others) {
        let one_sided = side.entries.values().filter(|entry| !other.contains(&side.identity(entry))).cloned().collect();
        // An unchanged file that crossed the boundary with its directory may have other names in the tree.
        if load_below(dfs, caller, purpose, side, one_sided).await? {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn add_entry(
    dfs: &Dfs,
    caller: &Caller,
    purpose: Purpose,
    top: InodeId,
    side: &mut Side,
    entry: TreeEntry,
) -> Result<()> {
    match left_out((dfs, caller), purpose, top, &entry).await? {
        None => side.add(entry),
        Some((reserved, true)) => _ = side.left_out.insert(entry.path.clone(), (reserved, entry)),
        Some((_, false)) => {}
    }
    Ok(())
}

/// Adds the entries that the side lacks, with their trees. Returns whether one is a file with several names.
pub(crate) fn load_below<'a>(
    dfs: &'a Dfs,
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
                (present(directory.inode), Entries::scan(dfs, caller, directory.inode, purpose));
            let failed = |error: Error| error.context(shown(&above));
            while let Some(page) = entries.next().await.map_err(failed)? {
                if purpose == Purpose::Copy && !page.is_empty() && depth(&above) >= LEVELS_MAX {
                    let message = format!("the tree is more than {LEVELS_MAX} levels deep");
                    let error = Error::new(ErrorKind::NameTooLong, message);
                    return Err(failed(error.with_hint("`dfs cp -a` can copy a deeper tree")));
                }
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
                    let attr =
                        entry.attr.ok_or_else(|| failed(Error::new(ErrorKind::AccessDenied, "permission denied")))?;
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

pub(crate) async fn differences(
    dfs: &Dfs,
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
            Some((old, new)) => aspects(dfs, caller, purpose, &old.attr, &new.attr)
                .await
                .map_err(|error| error.context(shown(&new.path)))?,
            None => Aspects::default(),
        };
        if kind != DiffKind::Changed || aspects != Aspects::default() {
            found.push(Difference::new(kind, [before, after], aspects));
        }
    }
    found.sort_by(|a, b| (&a.entry().path, a.kind).cmp(&(&b.entry().path, b.kind)));
    Ok(found)
}

pub(crate) async fn aspects(dfs: &Dfs, caller: &Caller, purpose: Purpose, old: &Attr, new: &Attr) -> Result<Aspects> {
    let mut aspects = Aspects {
        data: old.kind != FileKind::Directory && !is_same_content(dfs, caller, old, new).await?,
        permissions: (old.uid, old.gid, old.mode) != (new.uid, new.gid, new.mode),
        xattrs: false,
        mtime: old.mtime != new.mtime,
    };
    if (present(old.inode), old.ctime) != (present(new.inode), new.ctime) {
        aspects.xattrs = purpose == Purpose::RestoreAsRoot && lacks_versioning(dfs, caller, old, new).await?;
        let (attr, old) = (new, comparable_xattrs(dfs, caller, old, purpose).await?);
        let mut new = comparable_xattrs(dfs, caller, attr, purpose).await?;
        new.retain(|name, _| old.contains_key(name) || !is_withheld(purpose, attr, name));
        for name in old.keys().chain(new.keys()).filter(|name| old.get(*name) != new.get(*name)) {
            aspects.permissions |= grants_access(name);
            aspects.xattrs |= !grants_access(name);
        }
    }
    if aspects.permissions
        && matches!(purpose, Purpose::Change | Purpose::RestoreAsRoot)
        && let Some(wanted) = Box::pin(restored_access(dfs, caller, old, new)).await?
    {
        let found = Box::pin(Access::read(dfs, caller, old)).await?;
        aspects.permissions = Access { default: None, ..found } != Access { default: None, ..wanted };
    }
    Ok(aspects)
}

/// The attributes that a copy gets as they are. The gateways' secrets are not among them, and `buckets` carries the rest.
pub(crate) async fn readable_xattrs(dfs: &Dfs, caller: &Caller, attr: &Attr) -> Result<Xattrs> {
    xattrs_where(dfs, caller, attr, |name| !is_secret_xattr(name.as_bytes()) && !is_record(attr, name)).await
}

/// Leaves out those that the caller may not read.
pub(crate) async fn xattrs_where(
    dfs: &Dfs,
    caller: &Caller,
    attr: &Attr,
    is_wanted: impl Fn(&XattrName) -> bool,
) -> Result<Xattrs> {
    let mut names = if attr.xattrs.is_empty() { Vec::new() } else { dfs.list_xattrs(caller, attr.inode).await? };
    names.retain(is_wanted);
    let mut all = Xattrs::new();
    for name in names {
        let value = dfs.get_xattr(caller, attr.inode, &name).await;
        all.extend(value.tolerate(&[ErrorKind::AccessDenied, ErrorKind::NoAttribute])?.map(|value| (name, value)));
    }
    Ok(all)
}

/// The flags of a [`Difference`].
#[derive(PartialEq, Default)]
pub(crate) struct Aspects {
    pub data: bool,
    pub permissions: bool,
    pub xattrs: bool,
    pub mtime: bool,
}
