//! Gives the target cluster the source's names for the IDs of `--hdfs-id-range` that mirrored files use. Its gateways could
//! otherwise give those IDs, and so the files, to other users.

use std::collections::BTreeSet;

use dfs_meta::internal::{PosixAcl, Who};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use parking_lot::Mutex;

use super::delta::{Change, Delta, NEW};
use super::paths::entry;
use super::records::{Record, refusal};
use super::{Mirror, ROOT};
use crate::MakeOptions;
use crate::api::dfs::Dfs;
use crate::api::history::shown;
use crate::error::Result;
use crate::files::acl::is_acl;
use crate::files::reserved::HDFS_NAMES;

/// A range lies above this.
const LOCAL_ID_MAX: u32 = 65535;

impl Mirror<'_> {
    /// Runs before a pass changes the target, so that a refusal leaves nothing to undo.
    pub(super) async fn carry_hdfs_names(&self, sent: &Record) -> Result<()> {
        let (source, target) = (&self.source.dfs, &self.target.dfs);
        if source.scope().await?.subtree.is_some()
            || target.scope().await?.subtree.is_some()
            || registry(source, InodeId::ROOT).await?.is_none()
            // The pass itself copies the names then.
            || self.target.directory == InodeId::ROOT && registry(source, sent.root()).await?.is_some()
        {
            return Ok(());
        }
        let base = match self.target.records().await?.newest_copy() {
            // A pass of version 0.3.0 has carried no names.
            Some(copy) if self.has_settings_of(Some(copy), copy).await? => {
                self.source.records().await?.require(copy.pass).ok().map(Record::root)
            }
            _ => None,
        };
        for id in used_ids(&Delta::load(source, base, Some(sent.root())).await?).await? {
            self.carry_name(id).await?;
        }
        Ok(())
    }

    async fn carry_name(&self, id: u32) -> Result<()> {
        let (source, target) = (&self.source.dfs, &self.target.dfs);
        let Some(name) = name_of(source, id).await? else { return Ok(()) };
        if name_of(target, id).await?.is_none() {
            if self.target.directory == InodeId::ROOT {
                return Err(refusal(&format!("a copy in the root cannot record the Hadoop name `{}`", shown(&name)))
                    .with_hint("mirror into a directory below the root"));
            }
            // A gateway stops at the first free ID, so it finds the name only behind the IDs that the source's has skipped.
            for skipped in (0..id).rev() {
                let Some(other) = name_of(source, skipped).await? else { break };
                record(target, skipped, other).await?;
            }
            record(target, id, name.clone()).await?;
        }
        let Some(other) = name_of(target, id).await?.filter(|other| *other != name) else { return Ok(()) };
        let (name, other) = (shown(&name), shown(&other));
        Err(refusal(&format!("the ID {id} means `{name}` at the source and `{other}` at the target"))
            .with_hint(format!("give `{name}` an account with an unused ID at both sites, and that ID to its files")))
    }
}

/// The owners, groups and ACL entries of the new side.
async fn used_ids(delta: &Delta<'_>) -> Result<BTreeSet<u32>> {
    let used = Mutex::new(BTreeSet::new());
    let note = async |change: &Change| {
        let Some(new) = change.first(NEW) else { return Ok(()) };
        let mut ids = vec![new.attr.uid, new.attr.gid];
        for (name, value) in delta.dfs.readable_xattrs(&ROOT, &new.attr).await? {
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

async fn name_of(dfs: &Dfs, id: u32) -> Result<Option<Vec<u8>>> {
    let Some(registry) = registry(dfs, InodeId::ROOT).await? else { return Ok(None) };
    let Some(link) = entry(dfs, registry, &Name::new(id.to_string())?).await? else { return Ok(None) };
    dfs.readlink(&ROOT, link.inode).await.map(Some)
}

/// Leaves an ID that is taken as it is.
async fn record(dfs: &Dfs, id: u32, name: Vec<u8>) -> Result<()> {
    let registry = dfs.mkdir_all(&ROOT, format!("/{HDFS_NAMES}"), 0o755).await?.inode;
    let (id, link) = (Name::new(id.to_string())?, NewNode::Symlink(name));
    match dfs.make(&ROOT, registry, &id, link, 0o755, MakeOptions::default()).await {
        Err(error) if error.kind == ErrorKind::Exists => Ok(()),
        made => made.map(drop),
    }
}
