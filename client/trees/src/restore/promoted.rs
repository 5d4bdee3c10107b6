//! The delete of a key's latest S3 version by its ID *promotes* the previous one: its file moves from the bucket's history
//! to the key. A selective undo returns that version to the history before it removes the file.

use dfs_client::files::reserved::Purpose;
use dfs_client::{Dfs, MakeOptions, Result, Tolerate};
use dfs_proto::msg::history::{TreeEntry, present};
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{Caller, ErrorKind, InodeId, Name};

use super::plan::{Action, Step};
use super::steps::Restorer;
use crate::buckets::Carrier;
use crate::pairing::OUTSIDE;

/// Only root can enter a history.
static ROOT: Caller = Caller::ROOT;

pub(super) struct Promoted {
    /// The old version in the snapshot.
    entry: TreeEntry,
    /// The present history, and the version's path in it.
    history: InodeId,
    names: Vec<Name>,
}

impl Promoted {
    /// `bucket` is in the snapshot, and `names` led from it to `file`. `None` if the version cannot return.
    pub async fn find(dfs: &Dfs, bucket: InodeId, names: &[Name], file: InodeId) -> Result<Option<Promoted>> {
        let old = dfs.resolve_from(&ROOT, bucket, names, None).await?;
        let Some(attr) = old.target().filter(|old| present(old.inode) == file).cloned() else { return Ok(None) };
        let history = dfs.lookup(&ROOT, present(bucket), &names[0]).await;
        let Some(history) = history.tolerate(&[ErrorKind::NotFound, ErrorKind::Stale])? else { return Ok(None) };
        let entry = TreeEntry { path: Vec::new(), parent: OUTSIDE, attr };
        Ok((history.uid == 0).then(|| Promoted { entry, history: history.inode, names: names[1..].to_vec() }))
    }

    pub fn file(&self) -> InodeId {
        present(self.entry.attr.inode)
    }

    /// Clones the snapshot's version into the history, unless an interrupted undo has done so.
    pub async fn put_back(&self, dfs: &Dfs) -> Result<()> {
        let Some((name, directories)) = self.names.split_last() else { return Ok(()) };
        let mut parent = self.history;
        for name in directories {
            let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
            parent = match dfs.make(&ROOT, parent, name, NewNode::Directory, 0o700, options).await {
                Err(error) if error.kind == ErrorKind::Exists => dfs.lookup(&ROOT, parent, name).await?.inode,
                made => made?.attr.inode,
            };
        }
        if dfs.lookup(&ROOT, parent, name).await.tolerate(&[ErrorKind::NotFound])?.is_some() {
            return Ok(());
        }
        let carrier = Carrier::new(dfs, dfs, &ROOT, self.entry.attr.inode, Purpose::RestoreAsRoot);
        let mut restorer = Restorer::new(dfs, &ROOT, None, &carrier);
        restorer.keeps_replication = true;
        let action = Action::Create((parent, name.as_bytes().to_vec()));
        restorer.run_all(vec![Step { identity: self.file(), entry: &self.entry, action }]).await
    }
}
