//! Compares files, snapshots, the trash, policies and quota usage with the model.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::admin::Usage;
use dfs_client::{Attr, Dfs, Error};
use tokio::time::Instant;

use super::objects;
use crate::model::ROOT;
use crate::model::layout::files_below;
use crate::model::state::{DIRECTORIES, FileId, Objects, State, Tree, Version, file_of, folder, top};
use crate::model::user::User;

/// Returns the current tree, in which no file is uncertain any more.
pub async fn compare(dfs: &Dfs, state: &State) -> Result<Tree> {
    let tree = compare_tree(dfs, "", &state.tree).await.context("check `contents`")?;
    objects::compare(dfs, "", &state.tree).await.context("check `versions`")?;
    let names: Vec<_> = dfs.admin().snapshots().await?.list.iter().map(|snapshot| snapshot.name.to_string()).collect();
    ensure!(names.iter().eq(state.snapshots.keys()), "check `contents`: the snapshots are {names:?}");
    for (name, snapshot) in &state.snapshots {
        let root = format!("/.snapshots/{name}");
        compare_tree(dfs, &root, &snapshot.tree).await.with_context(|| format!("check `contents` of {root}"))?;
        objects::compare(dfs, &root, &snapshot.tree).await.with_context(|| format!("check `versions` of {root}"))?;
    }
    crate::model::history::compare_directory_snapshot(dfs, state).await?;
    state.volumes.compare(dfs).await.context("check `volumes`")?;
    state.settings.compare(dfs).await.context("check `settings`")?;
    compare_trash(dfs, state).await.context("check `trash`")?;
    Ok(tree)
}

async fn compare_tree(dfs: &Dfs, root: &str, tree: &Tree) -> Result<Tree> {
    let mut files = BTreeMap::new();
    for directory in 0..DIRECTORIES {
        let found = files_below(dfs, &format!("{root}{}", folder(directory))).await?;
        for (path, read) in found.keys().zip(read_all(dfs, found.values()).await) {
            let file = file_of(path).with_context(|| format!("no operation has created {path}"))?;
            let bytes = read.with_context(|| format!("read {path}"))?;
            ensure!(files.insert(file, Version { directory, bytes }).is_none(), "{path} has a second name");
        }
    }
    for file in files.keys().chain(tree.files.keys()).chain(tree.uncertain.keys()) {
        let [found, expected] =
            [&files, &tree.files].map(|files| files.get(file).map(|it| (it.directory, it.bytes.len())));
        ensure!(
            tree.allows(*file, files.get(file)),
            "file {file} differs; its directory and size are {found:?}, and {expected:?} in the model"
        );
    }
    Ok(Tree { files, buckets: tree.buckets.clone(), ..Tree::default() })
}

/// Opens the files with one request, and reads each of them.
pub async fn read_all(dfs: &Dfs, files: impl Iterator<Item = &Attr>) -> Vec<Result<Bytes, Error>> {
    let (inodes, sizes): (Vec<_>, Vec<_>) = files.map(|attr| (attr.inode, attr.size_bytes as usize)).unzip();
    let mut contents = Vec::new();
    for (file, size) in dfs.open_all(&ROOT, &inodes).await.into_iter().zip(sizes) {
        contents.push(async { file?.read(0, size + 1).await }.await);
    }
    contents
}

/// A removal that failed after its replacement has left an older entry.
pub fn newest_in_trash(entries: &BTreeMap<String, Attr>, file: FileId) -> Option<&String> {
    let of_file = entries.iter().filter(|(path, _)| file_of(path) == Some(file));
    of_file.max_by_key(|(_, attr)| attr.crtime).map(|(path, _)| path)
}

pub async fn compare_trash(dfs: &Dfs, state: &State) -> Result<()> {
    let entries = files_below(dfs, "/.trash").await?;
    for (file, expected) in &state.trash {
        let read = async {
            let path = newest_in_trash(&entries, *file).context("it was purged early")?;
            anyhow::Ok(dfs.read_file(&ROOT, path).await?)
        };
        let is_replaced = |bytes: &[u8]| state.replaced.contains(&(*file, blake3::hash(bytes).into()));
        match read.await {
            // Full disks can purge this entry, and spare that of a replaced version whose chunks a backup holds.
            Ok(bytes) if Instant::now() >= expected.expires && is_replaced(&bytes) => {}
            Ok(bytes) => ensure!(bytes == expected.bytes, "file {file} differs from the model"),
            Err(error) => ensure!(Instant::now() >= expected.expires, "file {file}: {error}"),
        }
    }
    Ok(())
}

impl User {
    /// Returns the usage of a directory that has a quota or a policy.
    pub async fn check_usage(&self, directory: usize) -> Result<Option<Usage>> {
        let inode = self.admin.resolve(&ROOT, top(directory)).await?.inode;
        let effective_policy = self.admin.effective_policy(inode).await?;
        ensure!(effective_policy.policy == self.state.policies[directory], "check `contents`: {effective_policy:?}");
        let Some(own) = effective_policy.own(inode) else { return Ok(None) };
        let files = self.state.tree.files.values().filter(|version| version.directory == directory);
        let objects = self.state.tree.buckets.get(&directory).into_iter().flat_map(Objects::versions);
        let sizes: Vec<_> =
            files.map(|file| file.bytes.len() as u64).chain(objects.map(|object| object.size)).collect();
        let expected = (sizes.len() as u64, sizes.iter().sum());
        let found = (own.usage.files - own.usage.directories, own.usage.size_bytes);
        ensure!(!own.counting && found == expected, "check `quota`: {own:?}, but files and bytes are {expected:?}");
        Ok(Some(own.usage))
    }
}
