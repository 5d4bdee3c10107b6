//! Gives the target cluster the source's names for the IDs of `--hdfs-id-range` that mirrored files use. Its gateways could
//! otherwise give those IDs, and so the files, to other users. See MIRROR.md, section 3.9.

use std::collections::{BTreeMap, BTreeSet};

use dfs_client::files::acl::is_acl;
use dfs_client::files::reserved::{HDFS_NAMES, MIRROR_NAMES};
use dfs_client::{Dfs, Error, MakeOptions, Result, Tolerate};
use dfs_meta::state::acl::Who;
use dfs_meta::state::acl::access::PosixAcl;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use parking_lot::Mutex;

use super::delta::{Change, Delta, NEW};
use super::paths::entry;
use super::records::{Record, refusal};
use super::{Mirror, ROOT};
use crate::diff::readable_xattrs;
use crate::walk::shown;

/// A range lies above this.
const LOCAL_ID_MAX: u32 = 65535;

/// The missing names that one error lists.
const LISTED_MAX: usize = 32;

impl Mirror<'_> {
    /// Runs before a pass changes the target, so that a refusal leaves nothing to undo.
    pub(super) async fn carry_hdfs_names(&self, sent: &Record) -> Result<()> {
        let (source, target) = (&self.source.dfs, &self.target.dfs);
        if self.source.migration.is_some()
            || !has_registry(source).await?
            // The pass itself copies the names then.
            || self.target.directory == InodeId::ROOT && registry(source, sent.root()).await?.is_some()
        {
            return Ok(());
        }
        let (base, mut missing) = (self.checked_base().await?, BTreeMap::new());
        let used = used_ids(&Delta::load(source, base, Some(sent.root())).await?).await?;
        for &id in &used {
            if self.lacks_name(id).await? {
                // A gateway stops at the first free ID, so it finds the name only behind the IDs that the source's has skipped.
                for id in (0..=id).rev() {
                    let Some(name) = name_of(source, id).await? else { break };
                    if name_of(target, id).await?.is_none() && missing.insert(id, name).is_some() {
                        break;
                    }
                }
            }
        }
        if !missing.is_empty() {
            self.require_may_record(&missing).await?;
        }
        for (id, name) in missing {
            record(target, id, name).await?;
            // A gateway of the target may have taken the ID first.
            if used.contains(&id) {
                self.lacks_name(id).await?;
            }
        }
        self.target.note_step(MIRROR_NAMES, sent.pass).await
    }

    /// The base of the pass, if the target has all its names. An earlier version may have skipped them.
    async fn checked_base(&self) -> Result<Option<InodeId>> {
        let records = self.target.records().await?;
        let Some(copy) = records.newest_copy() else { return Ok(None) };
        let is_checked = self.target.has_step(copy, MIRROR_NAMES, copy.pass).await?;
        Ok(self.source.records().await?.require(copy.pass).ok().map(Record::root).filter(|_| is_checked))
    }

    /// Whether only the source has a name for the ID. Fails if the target has another name for it.
    async fn lacks_name(&self, id: u32) -> Result<bool> {
        let Some(name) = name_of(&self.source.dfs, id).await? else { return Ok(false) };
        let Some(other) = name_of(&self.target.dfs, id).await? else { return Ok(true) };
        if other == name {
            return Ok(false);
        }
        let (name, other) = (shown(&name), shown(&other));
        Err(refusal(&format!("the ID {id} means `{name}` at the source and `{other}` at the target"))
            .with_hint(format!("give `{name}` an account with an unused ID at both sites, and that ID to its files")))
    }

    async fn require_may_record(&self, missing: &BTreeMap<u32, Vec<u8>>) -> Result<()> {
        if self.target.directory == InodeId::ROOT {
            return Err(
                cannot_record("a copy in the root", missing).with_hint("mirror into a directory below the root")
            );
        }
        // The names apply to the whole cluster, so the holder of a subtree key must not choose them.
        if has_subtree(&self.target.dfs).await? {
            return Err(cannot_record("the target's subtree key", missing).with_hint(format!(
                "as root with an unrestricted key of the target, run `dfs mkdir -p /{HDFS_NAMES}`, and \
                 `dfs ln -s NAME /{HDFS_NAMES}/ID` for each name"
            )));
        }
        Ok(())
    }
}

fn cannot_record(subject: &str, missing: &BTreeMap<u32, Vec<u8>>) -> Error {
    let mut listed =
        Vec::from_iter(missing.iter().take(LISTED_MAX).map(|(id, name)| format!("`{}` ({id})", shown(name))));
    if missing.len() > LISTED_MAX {
        listed.push(format!("and {} more", missing.len() - LISTED_MAX));
    }
    refusal(&format!("{subject} cannot record the IDs of these Hadoop names: {}", listed.join(", ")))
}

/// The owners, groups and ACL entries of the new side.
async fn used_ids(delta: &Delta<'_>) -> Result<BTreeSet<u32>> {
    let used = Mutex::new(BTreeSet::new());
    let note = async |change: &Change| {
        let Some(new) = change.first(NEW) else { return Ok(()) };
        let mut ids = vec![new.attr.uid, new.attr.gid];
        for (name, value) in readable_xattrs(delta.dfs, &ROOT, &new.attr).await? {
            if is_acl(name.as_bytes())
                && let Some(acl) = PosixAcl::parse(value.as_bytes())?
            {
                ids.extend(acl.entries().filter_map(|(who, _)| match who {
                    Who::User(id) | Who::Group(id) => Some(id),
                    _ => None,
                }));
            }
        }
        used.lock().extend(ids.into_iter().filter(|id| *id > LOCAL_ID_MAX));
        Result::Ok(())
    };
    for change in delta.directories() {
        note(change).await?;
    }
    Box::pin(delta.for_each_file(&[NEW], note)).await?;
    Ok(used.into_inner())
}

/// Gateways trust only a directory of root.
async fn registry(dfs: &Dfs, parent: InodeId) -> Result<Option<InodeId>> {
    let found = entry(dfs, parent, &Name::new(HDFS_NAMES)?).await?;
    Ok(found.filter(|dir| dir.kind == FileKind::Directory && dir.uid == 0).map(|dir| dir.inode))
}

async fn has_subtree(dfs: &Dfs) -> Result<bool> {
    Ok(dfs.scope().await?.subtree.is_some())
}

async fn has_registry(dfs: &Dfs) -> Result<bool> {
    if has_subtree(dfs).await? {
        return Ok(Box::pin(dfs.hdfs_name(0)).await?.0);
    }
    Ok(registry(dfs, InodeId::ROOT).await?.is_some())
}

async fn name_of(dfs: &Dfs, id: u32) -> Result<Option<Vec<u8>>> {
    if has_subtree(dfs).await? {
        return Ok(Box::pin(dfs.hdfs_name(id)).await?.1);
    }
    let Some(registry) = registry(dfs, InodeId::ROOT).await? else { return Ok(None) };
    let Some(link) = entry(dfs, registry, &Name::new(id.to_string())?).await? else { return Ok(None) };
    dfs.readlink(&ROOT, link.inode).await.map(Some)
}

/// Leaves an ID that is taken as it is.
async fn record(dfs: &Dfs, id: u32, name: Vec<u8>) -> Result<()> {
    let registry = dfs.mkdir_all(&ROOT, format!("/{HDFS_NAMES}"), 0o755).await?.inode;
    let (id, link) = (Name::new(id.to_string())?, NewNode::Symlink(name));
    dfs.make(&ROOT, registry, &id, link, 0o755, MakeOptions::default()).await.tolerate(&[ErrorKind::Exists]).map(drop)
}
