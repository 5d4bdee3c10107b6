//! The files of the metadata groups other than group 0.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

use dfs_cli::context::load_config;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Layout, Member};
use dfs_client::{ClusterConfig, NodeAddr};
use dfs_proto::msg::group::NamenodeAddr;
use dfs_proto::msg::groups::GroupId;
use dfs_rpc::pki::Authority;

use super::settings::Filesystem;
use super::{images, namenodes, ports, scaffold};

/// The groups that have a cluster file in the directory.
pub fn configs(layout: &Layout) -> Result<Vec<ClusterConfig>> {
    let files = GroupId::all().skip(1).map(|group| layout.group_toml(group));
    files.filter(|file| file.exists()).map(|file| load_config(&file)).collect()
}

/// The client addresses of their namenodes.
pub fn addresses(layout: &Layout) -> Result<BTreeSet<SocketAddr>> {
    Ok(configs(layout)?.iter().flat_map(|config| &config.namenodes).map(|node| node.addr).collect())
}

/// A group whose files are being written.
pub struct NewGroup {
    pub config: ClusterConfig,
    pub peers: Vec<NamenodeAddr>,
}

impl NewGroup {
    /// `addrs` has the client address and the Raft address of each namenode.
    pub fn new(first: &ClusterConfig, group: GroupId, addrs: Vec<(SocketAddr, SocketAddr)>) -> NewGroup {
        let peer = |(number, (addr, raft_addr))| {
            let node = group.namenode(number);
            NamenodeAddr { node, name: Member::namenode(node).name(), addr, raft_addr }
        };
        let peers: Vec<_> = (1..).zip(addrs).map(peer).collect();
        let namenodes =
            peers.iter().map(|peer| NodeAddr { id: peer.node, name: peer.name.clone(), addr: peer.addr }).collect();
        NewGroup { config: ClusterConfig { namenodes, mounts: Vec::new(), ..first.clone() }, peers }
    }

    /// Writes the certificate and the configuration of one namenode. Fails if its directory exists.
    pub fn write_node(&self, place: &Layout, authority: &Authority, own: &NamenodeAddr, public_http: bool) -> Result {
        let member = Member::namenode(own.node);
        scaffold::make_private_dir(&place.folder(member))
            .map_err(|failure| failure.hint("if an interrupted command has left this directory, remove it"))?;
        self.configure(place, authority, own, public_http)
    }

    fn configure(&self, place: &Layout, authority: &Authority, own: &NamenodeAddr, public_http: bool) -> Result {
        let member = Member::namenode(own.node);
        scaffold::give_certificate(place, authority, member)?;
        let (path, text) =
            (place.config(member), scaffold::namenode_toml(&self.config, own, &self.peers, member, public_http));
        fs::write(&path, text).map_err(|error| Failure::local(&path, &error))
    }
}

/// Creates a group in a local cluster, with as many namenodes as group 0. Its cluster file comes last.
pub fn create(layout: &Layout, first: &ClusterConfig, group: GroupId, image: Option<Filesystem>) -> Result {
    let (mut taken, mut addrs) = (addresses(layout)?, Vec::new());
    for _ in &first.namenodes {
        let pair = ports::pick_for_group(first, &taken)?;
        taken.insert(pair.0);
        addrs.push(pair);
    }
    let (new, authority) = (NewGroup::new(first, group, addrs), Authority::load(&layout.pki())?);
    for own in &new.peers {
        let member = Member::namenode(own.node);
        match image {
            Some(image) => {
                images::make(layout, member, image)?;
                new.configure(layout, &authority, own, false)?;
                scaffold::sync(&layout.folder(member))?;
            }
            None => new.write_node(layout, &authority, own, false)?,
        }
    }
    Ok(new.config.save(&layout.group_toml(group))?)
}

/// The namenodes of all groups other than group 0.
pub fn members(layout: &Layout) -> Result<Vec<Member>> {
    Ok(configs(layout)?.iter().flat_map(scaffold::namenodes).collect())
}

/// Stops the local namenodes of a removed group, and sets its cluster file aside. Their directories stay.
pub async fn retire(layout: &Layout, group: GroupId) -> Result {
    let file = layout.group_toml(group);
    if !file.exists() {
        return Ok(());
    }
    if layout.up_toml().exists() {
        for member in scaffold::namenodes(&load_config(&file)?) {
            namenodes::stop_old(layout, member.id()).await?;
            if layout.image(member).exists() {
                images::unmount(layout, member)?;
            }
        }
    }
    fs::rename(&file, file.with_extension("toml.removed")).map_err(|error| Failure::local(&file, &error))
}
