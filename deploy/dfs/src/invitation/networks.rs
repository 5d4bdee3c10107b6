//! Gives a joining client the addresses that the namenodes have in its own network.

use std::net::{IpAddr, SocketAddr};

use dfs_cli::context::load_config;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_rpc::config_file;
use dfs_rpc::other_addresses::OtherAddresses;
use serde::Deserialize;

use super::holders;

/// Only one key of a namenode's configuration, because its other host names need not resolve on this machine.
#[derive(Deserialize)]
struct Advertised {
    #[serde(default)]
    also_advertise: OtherAddresses,
}

/// Rewrites the text of a cluster file for a client that has connected from `client`.
pub fn cluster_file_for(layout: &Layout, mut text: String, client: IpAddr) -> Result<String> {
    let config = load_config(&layout.cluster_toml())?;
    for holder in holders::nodes(layout, &config) {
        let Some(main) = config.namenodes.iter().find(|node| node.id == holder.id()) else { continue };
        // The administrator may have moved the file to the node's machine.
        let Ok(own) = holders::read(&holder.config()) else { continue };
        let others = config_file::parse(&own).and_then(|own: Advertised| own.also_advertise.checked());
        let others = others.map_err(|error| Failure::usage(error).at(holder.config().display()))?;
        text = text.replace(&format!("\"{}\"", main.addr), &format!("\"{}\"", nearest(main.addr, &others, client)));
    }
    Ok(text)
}

/// The address that shares the most leading bytes with the client's. `main` wins a tie.
fn nearest(main: SocketAddr, others: &[SocketAddr], client: IpAddr) -> SocketAddr {
    let bits = |ip| match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    };
    let shared_bytes = |addr: &SocketAddr| (bits(addr.ip()) ^ bits(client)).leading_zeros() / 8;
    others.iter().copied().chain([main]).max_by_key(shared_bytes).unwrap_or(main)
}
