//! Copies of a tree in memory: read by a walk, updated by a diff, or rebuilt from the change feed.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use dfs_client::api::history::feed::cursor::TreeCursor;
use dfs_client::api::history::feed::tree::TreeChanges;
use dfs_client::files::reserved::{S3_RECORD, is_secret_xattr};
use dfs_client::history::{Change, ChangeAction, TreeEntry};
use dfs_client::{Attr, Dfs, FileKind, InodeId, OpenMode, Timestamp, XattrName, XattrValue};
use dfs_trees::diff::DiffKind;
use dfs_trees::ranges;

use super::ROOT;

/// By relative path.
pub type Image = BTreeMap<String, Node>;

#[derive(Clone, PartialEq, Debug)]
pub struct Node {
    kind: FileKind,
    permissions: (u32, u32, u16),
    mtime: Timestamp,
    xattrs: Vec<(XattrName, XattrValue)>,
    data: Vec<u8>,
}

pub fn text(path: &[u8]) -> String {
    String::from_utf8_lossy(path).into_owned()
}

/// The rest of `path`, if it is `top` or lies below it.
fn below<'a>(top: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(top).filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Leaves out the trash.
pub async fn list(dfs: &Dfs, top: InodeId) -> Result<BTreeMap<String, Attr>> {
    let (mut walk, mut all) = (dfs.walk(&ROOT, &dfs.getattr(&ROOT, top).await?), BTreeMap::new());
    while let Some(entry) = walk.next().await? {
        if entry.path == b".trash" {
            walk.skip();
        } else {
            all.insert(text(&entry.path), entry.attr);
        }
    }
    Ok(all)
}

/// Leaves out the gateways' own attributes, some of which name inodes. The model compares them through a gateway.
pub async fn read(dfs: &Dfs, top: InodeId) -> Result<Image> {
    let mut image = Image::new();
    for (path, attr) in list(dfs, top).await? {
        let data = match attr.kind {
            FileKind::File => dfs.open(&ROOT, attr.inode, OpenMode::READ).await?.read(0, 8 << 20).await?.to_vec(),
            FileKind::Symlink => dfs.readlink(&ROOT, attr.inode).await?,
            _ => Vec::new(),
        };
        let mut xattrs = Vec::new();
        for name in if attr.xattrs.is_empty() { Vec::new() } else { dfs.list_xattrs(&ROOT, attr.inode).await? } {
            xattrs.push((name.clone(), dfs.get_xattr(&ROOT, attr.inode, &name).await?));
        }
        let is_record = |name: &XattrName| attr.kind == FileKind::File && name.as_bytes() == S3_RECORD.as_bytes();
        xattrs.retain(|(name, _)| !is_secret_xattr(name.as_bytes()) && !is_record(name));
        image.insert(
            path,
            Node { kind: attr.kind, permissions: (attr.uid, attr.gid, attr.mode), mtime: attr.mtime, xattrs, data },
        );
    }
    Ok(image)
}

pub fn require_equal<T: PartialEq + std::fmt::Debug>(
    found: &BTreeMap<String, T>,
    expected: &BTreeMap<String, T>,
) -> Result<()> {
    for path in found.keys().chain(expected.keys()) {
        let (found, expected) = (found.get(path), expected.get(path));
        ensure!(
            found == expected,
            "`{path}` is {:.300} instead of {:.300}",
            format!("{found:?}"),
            format!("{expected:?}")
        );
    }
    Ok(())
}

/// Applies the diff to the first image, taking from the second only what the diff names. The result must be the second.
pub async fn check_diff(dfs: &Dfs, (from, old): (InodeId, &Image), (to, new): (InodeId, &Image)) -> Result<()> {
    let differences = dfs_trees::diff::diff(dfs, &ROOT, from, to).await?;
    let path = |entry: &Option<TreeEntry>| entry.as_ref().map(|entry| text(&entry.path));
    let departed = differences.iter().filter(|it| it.kind != DiffKind::Changed);
    let moves: BTreeMap<_, _> = departed.filter_map(|it| Some((path(&it.before)?, path(&it.after)))).collect();
    let mut image = Image::new();
    for (at, node) in old.iter().filter(|(at, _)| moves.get(*at) != Some(&None)) {
        let moved = moves.iter().rev().find_map(|(from, to)| Some(format!("{}{}", to.as_ref()?, below(from, at)?)));
        ensure!(image.insert(moved.unwrap_or(at.clone()), node.clone()).is_none(), "`{at}` lands on another name");
    }
    for difference in &differences {
        let Some(at) = path(&difference.after) else { continue };
        let source = new.get(&at).with_context(|| format!("{difference:?} has no source"))?;
        let Some(before) = &difference.before else {
            ensure!(image.insert(at, source.clone()).is_none(), "{difference:?} exists");
            continue;
        };
        let node = image.get_mut(&at).with_context(|| format!("{difference:?} has no target"))?;
        if difference.data {
            node.data.resize(source.data.len(), 0);
            for range in ranges::changed_ranges(dfs, &before.attr, &difference.entry().attr).await? {
                let range = range.start as usize..range.end as usize;
                node.data[range.clone()].copy_from_slice(&source.data[range]);
            }
        }
        if difference.permissions || difference.xattrs {
            (node.permissions, node.xattrs) = (source.permissions, source.xattrs.clone());
        }
        if difference.mtime {
            node.mtime = source.mtime;
        }
    }
    require_equal(&image, new).context("check `diff`")
}

/// The namespace according to the change feed.
pub struct Follower {
    cursor: TreeCursor,
    /// Each name's inode, and its attributes at the last check unless an event has outdated them.
    names: BTreeMap<String, (InodeId, Option<Attr>)>,
}

impl Follower {
    pub async fn start(dfs: &Dfs) -> Result<Follower> {
        let names =
            list(dfs, InodeId::ROOT).await?.into_iter().map(|(path, attr)| (path, (attr.inode, Some(attr)))).collect();
        Ok(Follower { cursor: TreeChanges::open(dfs, &ROOT, InodeId::ROOT, None).await?.cursor().clone(), names })
    }

    pub async fn check(&mut self, dfs: &Dfs) -> Result<()> {
        // The walk recalls all delegations, so the feed has everything that it finds.
        let actual = Follower::start(dfs).await?;
        let mut changes = TreeChanges::open(dfs, &ROOT, InodeId::ROOT, Some(self.cursor.clone())).await?;
        while let Some(change) = changes.try_next().await? {
            self.apply(&change).with_context(|| format!("check `feed`: {change:?}"))?;
        }
        let inodes = |of: &Follower| of.names.iter().map(|(path, (inode, _))| (path.clone(), *inode)).collect();
        require_equal::<InodeId>(&inodes(self), &inodes(&actual)).context("check `feed`")?;
        let state = |attr: &Attr| {
            (attr.mode, attr.uid, attr.xattrs, (attr.kind == FileKind::File).then_some((attr.version, attr.mtime)))
        };
        for ((path, (_, old)), (_, new)) in self.names.iter().zip(actual.names.values()) {
            ensure!(
                old.is_none() || old.as_ref().map(state) == new.as_ref().map(state),
                "check `feed`: no event for {path}"
            );
        }
        *self = actual;
        Ok(())
    }

    fn apply(&mut self, change: &Change) -> Result<()> {
        let (path, from) = (text(&change.path), text(change.from.as_deref().unwrap_or_default()));
        let is_new = matches!(change.action, ChangeAction::Created | ChangeAction::Renamed);
        ensure!(self.names.contains_key(&path) != is_new, "the event does not fit `{path}`");
        match change.action {
            ChangeAction::Removed => self.names.retain(|at, _| below(&path, at).is_none()),
            ChangeAction::Renamed | ChangeAction::Exchanged => {
                let moved = |at: &str| {
                    [(&from, &path), (&path, &from)].iter().find_map(|(a, b)| Some(format!("{b}{}", below(a, at)?)))
                };
                self.names = std::mem::take(&mut self.names)
                    .into_iter()
                    .map(|(at, it)| (moved(&at).unwrap_or(at), it))
                    .collect();
            }
            _ => _ = self.names.insert(path, (change.inode, None)),
        }
        Ok(())
    }
}
