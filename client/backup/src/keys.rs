//! The copies of the cluster's directory, without which no node can be restored.

use bytes::Bytes;
use dfs_client::{Error, ErrorKind, Result};
use dfs_proto::{ClusterId, NodeId, Timestamp};

use crate::crypto::Identity;
use crate::failed;
use crate::format::{self, KEYS, Manifest, NODES};
use crate::repository::Repository;
use crate::verify::Depth;

/// For the archive of the cluster's directory, which is one object.
pub const KEYS_BYTES_MAX: u64 = 60 << 20;

pub struct SavedKeys {
    /// The generation of the oldest certificate authority that the copy trusts, if it was recorded.
    pub authority: Option<u32>,
}

impl Repository {
    /// Stores an archive of the cluster's directory, and reads it back. It also records which `nodes` the archive has,
    /// for commands that cannot decrypt it.
    pub async fn save_keys(
        &self,
        cluster: ClusterId,
        authority: Option<u32>,
        nodes: Option<Vec<NodeId>>,
        archive: Bytes,
    ) -> Result<()> {
        self.require_writable(cluster)?;
        let now = dfs_rpc::since_1970();
        let now = Timestamp { secs: now.as_secs() as i64, nanos: now.subsec_nanos() };
        let stem = format::new_name(now, &self.named(KEYS).await?)
            + &authority.map_or(String::new(), |generation| format!("_{generation}"));
        if let Some(nodes) = nodes {
            self.write(NODES, &stem, serde_json::to_vec(&nodes).map_err(failed)?.into()).await?;
        }
        self.read(&self.write_encrypted(KEYS, &stem, vec![archive]).await?).await.map(drop)
    }

    /// Checks the newest archive, if there is one.
    pub async fn verify_keys(&self, depth: &Depth) -> Result<Option<SavedKeys>> {
        let Some((stem, key)) = self.named(KEYS).await?.pop() else { return Ok(None) };
        let checked = match depth {
            Depth::Sizes => format::check_size(&key, self.store.list(KEYS).await?.get(&key).copied()).map(drop),
            Depth::Checksums => self.read(&key).await.map(drop),
            Depth::Contents(identity) => self.read_encrypted(&key, identity).await.map(drop),
        };
        checked.map_err(|error| explain(error, "store it again with `dfs backup full save-keys`"))?;
        Ok(Some(SavedKeys { authority: stem.split_once('_').and_then(|(_, generation)| generation.parse().ok()) }))
    }

    /// The nodes of a backup that the newest archive lacks. `None` if that has no intact list of its nodes.
    pub async fn unsaved_nodes(&self, manifest: &Manifest) -> Result<Option<Vec<NodeId>>> {
        let newest = self.named(KEYS).await?.pop().map(|(stem, _)| stem);
        let list = self.named(NODES).await?.into_iter().find(|(stem, _)| Some(stem) == newest.as_ref());
        let Some((_, key)) = list else { return Ok(None) };
        let saved: Option<Vec<NodeId>> = match self.read(&key).await {
            Err(error) if error.kind == ErrorKind::Corrupt => None,
            bytes => serde_json::from_slice(&bytes?).ok(),
        };
        let needed = manifest.namenodes.iter().chain(&manifest.datanodes).copied();
        Ok(saved.map(|saved| needed.filter(|node| !saved.contains(node)).collect()))
    }

    /// The newest archive. An older one may trust a retired authority, so only the operator can choose it.
    pub async fn load_keys(&self, identity: &Identity) -> Result<Bytes> {
        let absent = || Error::new(ErrorKind::NotFound, "the repository has no copy of the cluster's keys");
        let mut copies = self.named(KEYS).await?;
        let (_, key) = copies.pop().ok_or_else(absent)?;
        let hint = match copies.is_empty() {
            true => "the repository has no other copy",
            false => "to use the previous copy, move this object out of the repository",
        };
        self.read_encrypted(&key, identity).await.map_err(|error| explain(error, hint))
    }
}

fn explain(error: Error, hint: &'static str) -> Error {
    match error.kind {
        ErrorKind::Corrupt => error.context("the copy of the cluster's directory is damaged").with_hint(hint),
        _ => error,
    }
}
