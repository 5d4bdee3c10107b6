//! Ports for tests: blocks for clusters, and single TCP ports for other servers.
//!
//! `dfs up` takes the first ports that are free, which may belong to a node that another test has stopped and will
//! restart. So each test cluster reserves a block for as long as it exists.

use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, UdpSocket};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixListener};

use anyhow::{Context, Result};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType};

/// First ports of the blocks: far above those that `dfs up` tries first, and below the kernel's ephemeral ports.
const BASES: Range<u16> = 20_020..30_000;

/// A cluster's UDP ports lie within this many of its first one.
const BLOCK: u16 = 100;

/// Distance from a node's UDP port to its HTTP port.
const HTTP_OFFSET: u16 = 1850;

/// The namenodes' ports and those of the first datanodes, from the first port on.
const USED: u16 = 40;

/// A block that no other test cluster on this machine uses until this is dropped.
pub(crate) struct PortBlock {
    pub base: u16,
    /// An abstract socket, so that a killed test leaves nothing behind.
    _reservation: UnixListener,
}

impl PortBlock {
    pub fn reserve() -> Result<PortBlock> {
        BASES.step_by(BLOCK.into()).find_map(PortBlock::at).context("no block of ports is free for a test cluster")
    }

    fn at(base: u16) -> Option<PortBlock> {
        let name = SocketAddr::from_abstract_name(format!("dfs test cluster {base}")).ok()?;
        let reservation = UnixListener::bind_addr(&name).ok()?;
        // The nodes of a killed test may still be running.
        let is_free = |port| {
            UdpSocket::bind(("127.0.0.1", port)).is_ok() && TcpListener::bind(("127.0.0.1", port + HTTP_OFFSET)).is_ok()
        };
        (base..base + USED).all(is_free).then_some(PortBlock { base, _reservation: reservation })
    }
}

/// A TCP port on loopback for a server that another process starts.
///
/// The socket is bound but does not listen. So the kernel does not choose the port for another socket, connections are
/// refused until the server listens, and the server can bind it if it sets `SO_REUSEADDR`, as Rust and Java do.
pub struct ReservedPort {
    pub addr: std::net::SocketAddr,
    _socket: OwnedFd,
}

impl ReservedPort {
    pub fn reserve() -> Result<ReservedPort> {
        let socket = net::socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
        net::sockopt::set_socket_reuseaddr(&socket, true)?;
        net::bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0)).context("no TCP port is free")?;
        Ok(ReservedPort { addr: net::getsockname(&socket)?.try_into()?, _socket: socket })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_block_is_not_given_out_although_its_ports_are_free() {
        let first = PortBlock::reserve().unwrap();
        assert!(PortBlock::at(first.base).is_none());
        assert_ne!(PortBlock::reserve().unwrap().base, first.base);
    }

    #[test]
    fn a_reserved_port_refuses_connections_until_its_server_listens() {
        let port = ReservedPort::reserve().unwrap();
        assert!(std::net::TcpStream::connect(port.addr).is_err());
        let _server = TcpListener::bind(port.addr).unwrap();
        std::net::TcpStream::connect(port.addr).unwrap();
    }
}
