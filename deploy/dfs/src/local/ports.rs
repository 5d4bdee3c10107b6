//! The ports of a local cluster. They start at UDP port 8020, a number that HDFS users know. Each node's HTTP port is
//! derived from its UDP port (`dfs_metrics::default_addr`).

use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixListener};

use dfs_cli::error::{Failure, Result};
use dfs_client::ClusterConfig;

pub const DEFAULT_BASE: u16 = 8020;

/// If each node has its own address, all use the same ports: the numbers that HDFS uses for the same purposes, but for
/// UDP, and one more for Raft.
pub const META: u16 = 8020;
pub const RAFT: u16 = 8030;
pub const DATA: u16 = 9866;

/// Offsets from the base: namenodes at 0, their Raft plane at 10, datanodes at 20.
const RAFT_OFFSET: usize = 10;
const DATA_OFFSET: usize = 20;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Ports {
    pub meta: Vec<SocketAddr>,
    pub raft: Vec<SocketAddr>,
    pub data: Vec<SocketAddr>,
}

/// The size of the block of ports that one cluster uses.
const BLOCK: u16 = 100;

/// Above this port, the kernel picks ephemeral ports for outgoing sockets. One of them could take a node's port while
/// the node restarts.
const END: u16 = 32_000;

/// Reserves a block of ports against clusters that start at the same time. The ports look free until the nodes have
/// bound them.
pub struct Claim {
    /// A socket in the abstract namespace, which has the same scope as the ports and leaves no file behind.
    _name: UnixListener,
}

impl Claim {
    fn new(base: u16) -> Result<Claim> {
        let taken = |error| Failure::io(format!("another cluster is being started on the ports from {base}"), &error);
        let name = UnixAddr::from_abstract_name(format!("dfs up {base}")).map_err(taken)?;
        Ok(Claim { _name: UnixListener::bind_addr(&name).map_err(taken)? })
    }
}

/// Picks the ports of all nodes. With an explicit base, a taken port is an error. Without one, this uses the next block
/// whose ports are all free. The caller holds the claim until the nodes run.
pub fn pick(base: Option<u16>, namenodes: usize, datanodes: usize) -> Result<(Ports, Claim)> {
    let pick_at = |base| Claim::new(base).and_then(|claim| Ok((pick_from(base, namenodes, datanodes)?, claim)));
    if let Some(base) = base {
        return pick_at(base).map_err(|failure| failure.hint("choose other ports with `--base-port N`"));
    }
    let mut picked = pick_at(DEFAULT_BASE);
    for base in (DEFAULT_BASE..END).step_by(BLOCK.into()).skip(1) {
        if picked.is_ok() {
            break;
        }
        picked = pick_at(base);
    }
    picked
}

fn pick_from(base: u16, namenodes: usize, datanodes: usize) -> Result<Ports> {
    let choose = |offset: usize, count: usize| -> Result<Vec<SocketAddr>> {
        let ports = offset..offset + count;
        ports.map(|offset| choose_one(usize::from(base) + offset)).collect()
    };
    Ok(Ports {
        meta: choose(0, namenodes)?,
        raft: choose(RAFT_OFFSET, namenodes)?,
        data: choose(DATA_OFFSET, datanodes)?,
    })
}

/// The address, if a new node would get this UDP port and the HTTP port that goes with it.
fn choose_one(port: usize) -> Result<SocketAddr> {
    let port = u16::try_from(port)
        .map_err(|_| Failure::usage("--base-port is too high: the cluster also needs the ports above it"))?;
    let addr = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    check_free(addr)?;
    check_http_free(dfs_metrics::default_addr(addr))?;
    Ok(addr)
}

/// A free port for one more node, above those of its kind.
pub fn pick_above(port: u16) -> Result<SocketAddr> {
    let found = (port + 1..END).find_map(|port| choose_one(port.into()).ok());
    found.ok_or_else(|| Failure::failed(format!("no UDP port from {port} to {END} is free")))
}

/// A client address and a Raft address for one more namenode: the first free ones in the ranges for namenodes.
pub fn pick_for_namenode(config: &ClusterConfig, taken: &BTreeSet<SocketAddr>) -> Result<(SocketAddr, SocketAddr)> {
    let base = base_of(config);
    let free = |offset: usize| {
        (base + offset..base + offset + RAFT_OFFSET)
            .find_map(|port| choose_one(port).ok().filter(|addr| !taken.contains(addr)))
    };
    let none = || Failure::failed(format!("all UDP ports for namenodes from {base} are in use"));
    Ok((free(0).ok_or_else(none)?, free(RAFT_OFFSET).ok_or_else(none)?))
}

/// Two adjacent addresses for a namenode of a further metadata group, from the end of the cluster's block downwards.
pub fn pick_for_group(config: &ClusterConfig, taken: &BTreeSet<SocketAddr>) -> Result<(SocketAddr, SocketAddr)> {
    let base = base_of(config);
    let ports = (base + DATA_OFFSET + config.datanodes.len()..base + usize::from(BLOCK) - 1).rev().step_by(2);
    let mut pairs = ports.filter_map(|port| choose_one(port).ok().zip(choose_one(port + 1).ok()));
    pairs
        .find(|(addr, _)| !taken.contains(addr))
        .ok_or_else(|| Failure::failed(format!("the {BLOCK} UDP ports from {base} leave no room for another namenode")))
}

/// The first datanode's port says where the block begins; without one the first namenode's does.
fn base_of(config: &ClusterConfig) -> usize {
    let data = config.datanodes.first().map(|node| usize::from(node.addr.port()).saturating_sub(DATA_OFFSET));
    data.or(config.namenodes.first().map(|node| node.addr.port().into())).unwrap_or(DEFAULT_BASE.into())
}

/// Whether a node that is about to start will get its port.
pub fn check_free(addr: SocketAddr) -> Result {
    let port = addr.port();
    UdpSocket::bind(addr).map(drop).map_err(|error| match error.kind() {
        io::ErrorKind::AddrInUse => Failure::failed(format!("UDP port {port} is in use by another program")),
        _ => Failure::io(format!("UDP port {port} cannot be used"), &error),
    })
}

pub fn check_http_free(addr: SocketAddr) -> Result {
    let taken = |error| Failure::io(format!("cannot use TCP port {} for HTTP", addr.port()), &error);
    TcpListener::bind(addr).map(drop).map_err(taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_port_is_given_out_once() {
        let (ports, _claim) = pick(None, 3, 4).unwrap();
        let (others, _other_claim) = pick(None, 3, 4).unwrap();
        assert!(ports.meta.iter().all(|port| !others.meta.contains(port)), "of two who ask at the same time");
        let all: BTreeSet<_> = [&ports.meta, &ports.raft, &ports.data].into_iter().flatten().collect();
        assert_eq!(all.len(), 10);
    }

    #[test]
    fn a_taken_port_is_named_if_it_was_asked_for() {
        let taken = UdpSocket::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let failure = pick(Some(port), 1, 1).err().unwrap();
        assert!(failure.message().contains(&port.to_string()), "{failure}");
        assert!(failure.render(false).contains("--base-port"));
        assert!(check_free(taken.local_addr().unwrap()).is_err());
    }

    #[test]
    fn a_block_with_a_taken_http_port_is_not_used() {
        let (ports, claim) = pick(None, 1, 1).unwrap();
        let http = dfs_metrics::default_addr(ports.data[0]);
        let _taken = TcpListener::bind(http).unwrap();
        let failure = pick_from(ports.meta[0].port(), 1, 1).unwrap_err();
        assert!(failure.message().contains(&format!("TCP port {}", http.port())), "{failure}");
        drop(claim);
        assert_ne!(pick(None, 1, 1).unwrap().0, ports);
    }

    #[test]
    fn a_base_too_high_is_refused() {
        assert_eq!(pick(Some(65_530), 3, 4).err().unwrap().exit, dfs_cli::error::Exit::Usage);
    }
}
