//! The check that a share's server will be able to listen, so that a standby fails at its start and not at a takeover.

use std::io::ErrorKind;
use std::net::{IpAddr, UdpSocket};

use dfs_cli::error::{Failure, Result};

pub fn check(configuration: &str) -> Result {
    let is_missing = |address: &IpAddr| {
        UdpSocket::bind((*address, 0)).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
    };
    match configuration.lines().filter_map(listen_address).find(is_missing) {
        Some(address) => {
            Err(Failure::usage(format!("cannot listen on {address}, because this machine does not have that address"))
                .hint(hint(address)))
        }
        None => Ok(()),
    }
}

pub fn hint(address: IpAddr) -> String {
    let family = if address.is_ipv4() { "ipv4" } else { "ipv6" };
    format!("if {address} moves between servers, set net.{family}.ip_nonlocal_bind=1 on each, in /etc/sysctl.d")
}

/// Reads a line that `--listen` has written. Samba also accepts networks and names of interfaces, which need no check.
fn listen_address(line: &str) -> Option<IpAddr> {
    let (key, value) = line.split_once('=')?;
    match key.trim() {
        "Bind_Addr" => value.trim().trim_end_matches(';').parse().ok(),
        "interfaces" => {
            let network: dfs_hdfs::IpNet = value.trim().parse().ok()?;
            [1, network.max_prefix_len()].contains(&network.prefix_len()).then(|| network.addr())
        }
        _ => None,
    }
}
