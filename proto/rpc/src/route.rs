//! Queries the kernel's route to an address: whether the address is local, and the route's MTU.
//!
//! These queries send no packet.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, UdpSocket};

use rustix::net::sockopt::{ip_mtu, ipv6_mtu};

/// The datagram size that every path which supports QUIC must carry (RFC 9000, section 14).
pub(crate) const DATAGRAM_MIN: usize = 1200;

/// The size of the IP and UDP headers.
const HEADERS_V4: usize = 28;
const HEADERS_V6: usize = 48;

/// Whether an address belongs to this machine. In that case the kernel would use the same address as the source.
pub(crate) fn is_own(ip: IpAddr) -> bool {
    let ip = ip.to_canonical();
    ip.is_loopback() || aimed_at(ip).and_then(|socket| socket.local_addr()).is_ok_and(|source| source.ip() == ip)
}

/// The largest datagram for the route to `ip`, at least [`DATAGRAM_MIN`]. A later link of the path may carry less.
pub(crate) fn datagram_max(ip: IpAddr) -> usize {
    let ip = ip.to_canonical();
    let headers = if ip.is_ipv4() { HEADERS_V4 } else { HEADERS_V6 };
    (mtu(ip).unwrap_or_default() as usize).saturating_sub(headers).max(DATAGRAM_MIN)
}

/// The MTU of the route to a canonical address.
pub(crate) fn mtu(ip: IpAddr) -> io::Result<u32> {
    let socket = aimed_at(ip)?;
    Ok(if ip.is_ipv4() { ip_mtu(&socket)? } else { ipv6_mtu(&socket)? })
}

/// The wildcard address of the same family.
pub(crate) fn wildcard_for(ip: IpAddr) -> IpAddr {
    if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() }
}

fn aimed_at(ip: IpAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind((wildcard_for(ip), 0))?;
    socket.connect((ip, 1))?;
    Ok(socket)
}
