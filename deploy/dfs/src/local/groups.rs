//! The files of the metadata groups other than group 0.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;

use dfs_cli::context::load_config;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Layout, Member};
use dfs_client::ClusterConfig;
use dfs_proto::msg::groups::GroupId;

use super::scaffold::{self, Founded};
use super::settings::Filesystem;
use super::{images, namenodes, ports};

/// The groups that have a cluster file in the directory.
pub fn configs(layout: &Layout) -> Result<Vec<ClusterConfig>> {
    let files = GroupId::all().skip(1).map(|group| layout.group_toml(group));
    files.filter(|file| file.exists()).map(|file| load_config(&file)).collect()
}

/// The client addresses of their namenodes.
pub fn addresses(layout: &Layout) -> Result<BTreeSet<SocketAddr>> {
    Ok(configs(layout)?.iter().flat_map(|config| &config.namenodes).map(|node| node.addr).collect())
}

/// Creates a group in a local cluster, with as many namenodes as group 0. Its cluster file comes last.
pub fn create(layout: &Layout, first: &ClusterConfig, group: GroupId, image: Option<Filesystem>) -> Result {
    let (mut taken, mut addrs) = (addresses(layout)?, Vec::new());
    for _ in &first.namenodes {
        let pair = ports::pick_for_group(first, &taken)?;
        taken.insert(pair.0);
        addrs.push(pair);
    }
    let new = Founded::group(layout, first, scaffold::first_peers(group, addrs))?;
    for member in scaffold::namenodes(&new.config) {
        scaffold::make_node(layout, image, &new, member, "")?;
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
