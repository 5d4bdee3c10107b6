//! The certificates in a cluster's directory, and their combination with the cluster's records of keys.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use dfs_client::Dfs;
use dfs_proto::msg::calls;
use dfs_proto::msg::confirmation::ConfirmedKeys;
use dfs_proto::msg::keys::{KeyInfo, Scope};
use dfs_proto::{ClusterId, NodeId, Role};
use dfs_rpc::pki::rotation::validity;
use dfs_rpc::pki::{self, Described, PkiError};

use crate::error::{Failure, Result};
use crate::layout::PKI;

/// A certificate file.
#[derive(Clone, Debug)]
pub struct Stored {
    pub name: String,
    pub path: PathBuf,
    pub pem: String,
    pub certificate: Described,
}

impl Stored {
    /// When the authority certified a node's key.
    pub fn certified_ms(&self) -> u64 {
        dfs_rpc::node_keys::certified_ms(&self.pem)
    }

    /// The generation of the authority that signed it.
    pub fn issuer(&self) -> u32 {
        validity(&self.pem).map_or(0, |validity| validity.issuer)
    }
}

/// A node or key of which the cluster has a record, the directory has a certificate, or both.
#[derive(Clone, Debug)]
pub struct Holder {
    /// Without a record, what the certificate says.
    pub info: KeyInfo,
    pub stored: Option<Stored>,
    pub is_revoked: bool,
}

impl Holder {
    pub fn is_node(&self) -> bool {
        matches!(self.info.role, Role::Namenode | Role::Datanode)
    }
}

/// The certificates of this cluster in the places where `dfs up` and `dfs cluster` put them.
pub fn find(dir: &Path, cluster: ClusterId) -> Vec<Stored> {
    let read = |name: &str, path: PathBuf| {
        let pem = fs::read_to_string(&path).ok()?;
        let certificate = pki::describe(&pem).filter(|certificate| certificate.identity.cluster == cluster)?;
        Some(Stored { name: name.to_owned(), path, pem, certificate })
    };
    let of_node = |name: &str, path: &Path| read(name, path.join(format!("{name}.pem")));
    let mut found = Vec::from_iter(read("admin", dir.join(PKI).join("admin.pem")));
    for (name, path) in subdirectories(dir) {
        found.extend(read(&name, path.join("client.pem")).or_else(|| of_node(&name, &path)));
        let nodes = subdirectories(&path).filter(|(name, _)| name.starts_with("nn") || name.starts_with("dn"));
        found.extend(nodes.filter_map(|(name, path)| of_node(&name, &path)));
    }
    found
}

/// A time after the certification of all these nodes' keys, even if the clock is behind.
pub fn cutoff_ms<'a>(nodes: impl IntoIterator<Item = &'a Stored>) -> u64 {
    let now_ms = dfs_rpc::since_1970().as_millis() as u64;
    nodes.into_iter().map(|node| node.certified_ms().saturating_add(1)).fold(now_ms, u64::max)
}

/// The keys that the cluster accepts after a restore.
pub async fn confirmed(dfs: &Dfs) -> Result<ConfirmedKeys> {
    Ok(dfs.ask_leader(calls::ConfirmedKeys).await?)
}

fn subdirectories(dir: &Path) -> impl Iterator<Item = (String, PathBuf)> + use<> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.file_type().is_ok_and(|kind| !kind.is_file()));
    directories.filter_map(|entry| Some((entry.file_name().into_string().ok()?, entry.path())))
}

/// Asks the cluster for its records and revocations, and adds the stored certificates.
pub async fn holders(dfs: &Dfs, stored: Vec<Stored>) -> Result<Vec<Holder>> {
    let (records, revoked) = tokio::try_join!(dfs.admin().keys(), dfs.admin().revoked_keys())?;
    Ok(combine(records, stored, &revoked))
}

/// In order of their names.
pub fn combine(records: Vec<KeyInfo>, stored: Vec<Stored>, revoked: &[NodeId]) -> Vec<Holder> {
    let holder = |info: KeyInfo| Holder { is_revoked: revoked.contains(&info.id), info, stored: None };
    let mut all: BTreeMap<NodeId, Holder> = records.into_iter().map(|info| (info.id, holder(info))).collect();
    for stored in stored {
        let Described { identity, expires } = stored.certificate;
        let unrecorded = KeyInfo {
            id: identity.id,
            name: stored.name.clone(),
            role: identity.role,
            scope: Scope::default(),
            subtree_path: String::new(),
            expires,
            temporary: false,
        };
        all.entry(identity.id).or_insert_with(|| holder(unrecorded)).stored = Some(stored);
    }
    let mut all: Vec<Holder> = all.into_values().collect();
    all.sort_by(|a, b| a.info.name.cmp(&b.info.name));
    all
}

/// The holder with this name or ID. A revoked key gives way to a newer one of the same name.
pub fn named<'a>(holders: &'a [Holder], name: &str) -> Result<Option<&'a Holder>> {
    let fits = |holder: &&Holder| holder.info.name == name || holder.info.id.to_string() == name;
    let (revoked, valid): (Vec<_>, Vec<_>) = holders.iter().filter(fits).partition(|holder| holder.is_revoked);
    if valid.len() > 1 {
        let ids: Vec<_> = valid.iter().map(|holder| holder.info.id.to_string()).collect();
        return Err(Failure::usage(format!("several keys are named {name}: {}", ids.join(", ")))
            .hint("give the ID instead; `dfs cluster keys` lists the keys"));
    }
    Ok(valid.first().or(revoked.first()).copied())
}

impl From<PkiError> for Failure {
    fn from(error: PkiError) -> Failure {
        Failure::failed("cannot create certificates").cause(error.to_string())
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_must_not_be_ambiguous() {
        let key = |id| KeyInfo {
            id: NodeId(id),
            name: "laptop".into(),
            role: Role::Client,
            scope: Scope::default(),
            subtree_path: String::new(),
            expires: None,
            temporary: false,
        };
        let id = |revoked: &[NodeId], name| {
            let holders = combine(vec![key(7), key(8)], Vec::new(), revoked);
            named(&holders, name).map(|holder| holder.map(|holder| holder.info.id.0)).ok()
        };
        assert_eq!(id(&[], "laptop"), None);
        assert_eq!(id(&[], "8"), Some(Some(8)));
        assert_eq!(id(&[NodeId(7)], "laptop"), Some(Some(8)));
        assert_eq!(id(&[], "desktop"), Some(None));
    }
}
