//! The nodes and keys of a cluster's directory as an invitation offers them, and the signing of their new keys.

use std::fs;
use std::path::{Path, PathBuf};

use dfs_cli::certificates::{self, Stored};
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_cli::role;
use dfs_client::ClusterConfig;
use dfs_proto::Role;
use dfs_rpc::node_keys::certified_ms;
use dfs_rpc::pki::joining::certified_key;
use dfs_rpc::pki::{self, Authority};

use super::messages::{Files, Offered, Place, Restore};

/// A node or key whose certificate is in the cluster's directory.
#[derive(Clone)]
pub struct Holder {
    pub machine: String,
    pub stored: Stored,
}

/// The nodes, in order of their IDs.
pub fn nodes(layout: &Layout, config: &ClusterConfig) -> Vec<Holder> {
    let node = |stored: Stored| {
        let folder = stored.path.ancestors().nth(2).filter(|folder| *folder != layout.dir)?.file_name()?.to_str()?;
        Some(Holder { machine: machine_of(folder, &stored.name).to_owned(), stored })
    };
    let mut nodes: Vec<_> = certificates::find(&layout.dir, config.cluster).into_iter().filter_map(node).collect();
    nodes.sort_by_key(Holder::id);
    nodes
}

/// A namenode that was added later is in `MACHINE-NAME`, and the first ones of group N are in `MACHINE-gN`.
fn machine_of<'a>(folder: &'a str, node: &str) -> &'a str {
    let of_group = || folder.strip_suffix(&node[node.find("-g")?..]);
    folder.strip_suffix(&format!("-{node}")).or_else(of_group).unwrap_or(folder)
}

pub fn config_name(role: Role) -> &'static str {
    match role {
        Role::Namenode => "namenode.toml",
        Role::Datanode => "datanode.toml",
        Role::Client | Role::Admin => "cluster.toml",
    }
}

pub fn read(path: &Path) -> Result<String> {
    dfs_rpc::config_file::read(path).map_err(|error| Failure::local(path, &error))
}

impl Holder {
    pub fn id(&self) -> dfs_proto::NodeId {
        self.stored.certificate.identity.id
    }

    pub fn role(&self) -> Role {
        self.stored.certificate.identity.role
    }

    /// Whether only its machine has its private key.
    pub fn has_joined(&self) -> bool {
        !self.stored.path.with_extension("key").exists()
    }

    pub fn config(&self) -> PathBuf {
        self.stored.path.with_file_name(config_name(self.role()))
    }

    fn unit(&self) -> PathBuf {
        self.stored.path.with_file_name(format!("../dfs-{}.service", self.stored.name))
    }

    pub fn offer(&self, allows_new_key: bool) -> Result<Offered> {
        let required_key = (!allows_new_key).then(|| certified_key(&self.stored.pem).unwrap_or_default());
        let (name, identity) = (self.stored.name.clone(), self.stored.certificate.identity);
        Ok(Offered { name, identity, required_key, place: self.place()? })
    }

    /// The paths come from the unit, because `dfs cluster add` can give each machine its own.
    fn place(&self) -> Result<Option<Place>> {
        let config = self.config();
        let addrs = match self.role() {
            Role::Namenode => dfs_namenode::Config::load(&config)
                .map(|node| (node.listen, node.peers.iter().find(|it| it.id == node.node).map(|it| it.addr))),
            Role::Datanode => dfs_datanode::Config::load(&config).map(|node| (node.listen, node.advertise)),
            Role::Client | Role::Admin => return Ok(None),
        };
        let (listen, advertised) = addrs.map_err(|error| role::bad_config(&config, &error))?;
        let ip = advertised.filter(|_| listen.ip().is_unspecified()).unwrap_or(listen).ip();
        let unit = read(&self.unit())?;
        let place = unit.lines().find_map(|line| {
            let mut words = line.strip_prefix("ExecStart=")?.split_whitespace();
            let (program, file) = (words.next()?.into(), words.find(|word| word.ends_with("node.toml"))?);
            Some(Place { ip, program, home: Path::new(file).ancestors().nth(2)?.into() })
        });
        place.map(Some).ok_or_else(|| Failure::usage("no ExecStart line starts the node").at(self.unit().display()))
    }

    /// Certifies the machine's key. The directory keeps the certificate, from which renewals and rotations sign the next
    /// one. The caller holds the directory's lock.
    pub fn grant(&self, authority: &Authority, key: &[u8], restore: Option<&Restore>) -> Result<Files> {
        let Stored { name, path, .. } = &self.stored;
        let unit = if matches!(self.role(), Role::Client | Role::Admin) { String::new() } else { read(&self.unit())? };
        let mut files = Files { certificate: read(path)?, config: read(&self.config())?, unit };
        let present = certified_key(&files.certificate);
        let is_disabled = restore.is_some_and(|it| certified_ms(&files.certificate) < it.cutoff_ms);
        if present.as_deref() == Some(key) && !is_disabled {
            return Ok(files);
        }
        if present != certified_key(&self.stored.pem) {
            return Err(Failure::failed(format!("{name} has joined with another token meanwhile")));
        }
        if authority.renew(&files.certificate)?.is_none() {
            return Err(Failure::failed(format!("{name} was left out of a rotation of the certificate authority")));
        }
        let old = pki::describe(&files.certificate).unwrap_or(self.stored.certificate);
        let cutoff_ms = certified_ms(&files.certificate).saturating_add(1).max(restore.map_or(0, |it| it.cutoff_ms));
        files.certificate = authority.certify_again(&old, key, cutoff_ms)?;
        pki::replace_certificate(path, &files.certificate)?;
        if !self.has_joined() {
            let unused = path.with_extension("key");
            fs::remove_file(&unused).map_err(|error| Failure::local(&unused, &error))?;
        }
        Ok(files)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_of_folder_names_its_machine() {
        for (folder, node) in [("a-g1", "dn1"), ("a-g1-nn4", "nn4"), ("a-g1-g2", "nn1-g2"), ("a-g1-nn4-g2", "nn4-g2")] {
            assert_eq!(machine_of(folder, node), "a-g1");
        }
    }
}
