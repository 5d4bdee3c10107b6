//! Lists the entries of the trash that the caller may see, one page at a time.

use std::collections::VecDeque;

use dfs_client::api::junctions::Paths;
use dfs_client::files::entries::Entries;
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::trash::{DIRECTORY, Removed};
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};

use super::contents::name;
use crate::error::Result;
use crate::remote::Remote;

/// Entries of the trash, each with its bin.
pub type Page = Vec<(InodeId, DirEntry)>;

#[derive(Default)]
pub struct Scan {
    selections: VecDeque<Selection>,
    bins: VecDeque<(InodeId, Entries)>,
}

impl Scan {
    /// Covers the metadata group of `remote` and the `further` groups.
    pub async fn new(remote: &Remote, further: &[Remote]) -> Result<Scan> {
        let (mut scan, is_confined) = (Scan::default(), remote.dfs.scope().await?.is_confined());
        scan.add(remote, None).await?;
        for group in further {
            scan.add(group, (!is_confined).then_some(remote)).await?;
        }
        Ok(scan)
    }

    async fn add(&mut self, group: &Remote, whole: Option<&Remote>) -> Result {
        if group.dfs.scope().await?.subtree.is_some() {
            self.selections.push_back(Selection::of_subtree(group));
            return Ok(());
        }
        self.selections.push_back(Selection::restricted(group, whole).await?);
        for (_, bin) in bins(group).await? {
            self.bins.push_back((bin, group.list(bin, true)));
        }
        Ok(())
    }

    /// Returns the next page, which can be empty, or `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Page>> {
        while let Some(selection) = self.selections.front_mut() {
            if let Some(page) = selection.next().await? {
                return Ok(Some(page));
            }
            self.selections.pop_front();
        }
        while let Some((bin, listing)) = self.bins.front_mut() {
            if let Some(page) = listing.next().await? {
                return Ok(Some(page.into_iter().map(|entry| (*bin, entry)).collect()));
            }
            self.bins.pop_front();
        }
        Ok(None)
    }
}

/// The entries that a leader selects for a caller who may not list their bins.
struct Selection {
    group: Remote,
    is_subtree: bool,
    /// `None` at the end.
    after: Option<(u64, u64)>,
    /// A group cannot check the directories above its junctions, so the client does.
    junctions: Option<Paths>,
}

impl Selection {
    fn of_subtree(group: &Remote) -> Selection {
        Selection { group: group.clone(), is_subtree: true, after: Some((0, 0)), junctions: None }
    }

    /// Root needs no selection, because it can list `/.trash/restricted`.
    async fn restricted(group: &Remote, whole: Option<&Remote>) -> Result<Selection> {
        let after = (group.caller.uid != 0).then_some((0, 0));
        let junctions = match whole.filter(|_| after.is_some()) {
            Some(whole) => Some(Paths::load(&whole.dfs, &whole.caller).await?),
            None => None,
        };
        Ok(Selection { group: group.clone(), is_subtree: false, after, junctions })
    }

    async fn next(&mut self) -> Result<Option<Page>> {
        let Some(after) = self.after else { return Ok(None) };
        let (page, next) = match self.group.dfs.subtree_trash_page(&self.group.caller, after).await {
            // The leader is still indexing names after an upgrade.
            Err(error) if error.kind == ErrorKind::NotSupported && !self.is_subtree => return Ok(None),
            reply => reply?,
        };
        self.after = next;
        let Some(junctions) = &self.junctions else { return Ok(Some(page)) };
        Ok(Some(junctions.reachable(&self.group.dfs, page, former_directory).await?))
    }
}

fn former_directory((bin, entry): &(InodeId, DirEntry)) -> InodeId {
    Removed::parse(&entry.name).map_or(*bin, |removed| removed.parent)
}

/// The caller's entries in a group's `/.trash/restricted`. For a further group, `whole` is the client of the whole cluster.
pub async fn restricted_entries(group: &Remote, whole: Option<&Remote>) -> Result<Page> {
    let (mut selection, mut all) = (Selection::restricted(group, whole).await?, Vec::new());
    while let Some(page) = selection.next().await? {
        all.extend(page);
    }
    Ok(all)
}

/// The directories of the trash that the caller may list. Root may list all, and other users only their own.
pub async fn bins(remote: &Remote) -> Result<Vec<(Name, InodeId)>> {
    let Some(trash) = remote.lookup(InodeId::ROOT, &name(DIRECTORY)?).await? else { return Ok(Vec::new()) };
    if remote.caller.uid != 0 {
        let own = name(&remote.caller.uid.to_string())?;
        return Ok(remote.lookup(trash.inode, &own).await?.map(|attr| (own, attr.inode)).into_iter().collect());
    }
    let (mut listing, mut bins) = (remote.list(trash.inode, false), Vec::new());
    while let Some(page) = listing.next().await? {
        let directories = page.into_iter().filter(|entry| entry.kind == FileKind::Directory);
        bins.extend(directories.map(|entry| (entry.name, entry.inode)));
    }
    Ok(bins)
}
