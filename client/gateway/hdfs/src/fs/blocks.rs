//! Virtual blocks. Readers see a file on a fixed grid, and any gateway can serve any block.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::net::IpAddr;
use std::ops::Range;

use dfs_client::{Attr, Caller, ErrorKind, RangeLocation};

use super::Fs;
use crate::config::Endpoint;
use crate::exception::{Class, Result};
use crate::server::Peer;

/// Bounds a reply to about 10 MiB. With the default block size, this is 2 TiB of a file.
const BLOCKS_MAX: u64 = 16_384;
const HOSTS_MAX: usize = 3;

/// One block of a file, and the gateways to read it from, best first.
pub struct Span {
    pub offset: u64,
    pub len: u64,
    pub hosts: Vec<Host>,
}

pub struct Host {
    pub endpoint: Endpoint,
    /// As a path in Hadoop's topology.
    pub rack: String,
}

impl Host {
    pub fn new(endpoint: &Endpoint, rack: &str) -> Host {
        let rack = if rack.is_empty() { "default-rack".to_owned() } else { rack.replace('/', "-") };
        Host { endpoint: endpoint.clone(), rack: format!("/{rack}") }
    }
}

/// For each machine, how many bytes of a block its live datanodes hold, and its rack.
type Shares<'a> = HashMap<IpAddr, (u64, &'a str)>;

impl Fs {
    /// The blocks that overlap a range of a file.
    pub async fn spans(&self, caller: &Caller, peer: &Peer, file: &Attr, offset: u64, len: u64) -> Result<Vec<Span>> {
        let block_bytes = self.config.block_bytes;
        let blocks = grid(file.size_bytes, block_bytes, offset, len);
        if blocks.end - blocks.start > BLOCKS_MAX {
            return Err(Class::Io.with(format!("the range has more than {BLOCKS_MAX} blocks; ask for a shorter one")));
        }
        let mut stored = Vec::new();
        if !self.config.peers.is_empty() && !blocks.is_empty() {
            let (start, end) = (blocks.start * block_bytes, file.size_bytes.min(blocks.end * block_bytes));
            stored = match self.dfs.locations(caller, file.inode, start, end - start).await {
                // A listing includes files that the caller cannot read, and files that have just been removed.
                Err(error) if matches!(error.kind, ErrorKind::AccessDenied | ErrorKind::Stale) => Vec::new(),
                located => located?,
            };
        }
        Ok(blocks.map(|index| self.span(peer, file, index, &stored)).collect())
    }

    /// The last block. Clients read by it only while a file is under construction, which the gateway never reports.
    pub fn last_span(&self, peer: &Peer, file: &Attr) -> Option<Span> {
        Some(self.span(peer, file, file.size_bytes.checked_sub(1)? / self.config.block_bytes, &[]))
    }

    fn span(&self, peer: &Peer, file: &Attr, index: u64, stored: &[RangeLocation]) -> Span {
        let offset = index * self.config.block_bytes;
        let end = file.size_bytes.min(offset + self.config.block_bytes);
        let mut shares = Shares::new();
        let first = stored.partition_point(|range| range.offset + range.len <= offset);
        for range in stored[first..].iter().take_while(|range| range.offset < end) {
            let overlap = end.min(range.offset + range.len) - offset.max(range.offset);
            for replica in range.replicas.iter().filter(|replica| replica.live) {
                shares.entry(replica.addr.ip().to_canonical()).or_insert((0, replica.rack.as_str())).0 += overlap;
            }
        }
        Span { offset, len: end - offset, hosts: read_hosts(peer, &self.config.peers, &shares) }
    }
}

/// The numbers of the blocks that overlap a range. An empty range has the block at its offset, as in HDFS.
fn grid(size: u64, block_bytes: u64, offset: u64, len: u64) -> Range<u64> {
    if offset >= size {
        return 0..0;
    }
    offset / block_bytes..offset.saturating_add(len.max(1)).min(size).div_ceil(block_bytes)
}

fn gateways<'a>(peer: &'a Peer, others: &'a [Endpoint]) -> impl Iterator<Item = &'a Endpoint> {
    std::iter::once(&peer.gateway).chain(others.iter().filter(|other| other.addr != peer.gateway.addr))
}

/// The gateways on the machines with most of the block. The client's own machine is first if it has any of it.
fn read_hosts(peer: &Peer, others: &[Endpoint], shares: &Shares<'_>) -> Vec<Host> {
    let share = |gateway: &Endpoint| shares.get(&gateway.addr.ip()).copied().unwrap_or_default();
    let mut ranked: Vec<&Endpoint> = gateways(peer, others).collect();
    ranked.sort_by_key(|gateway| {
        let (bytes, _) = share(gateway);
        Reverse((bytes > 0 && gateway.addr.ip() == peer.client, bytes))
    });
    ranked.into_iter().take(HOSTS_MAX).map(|gateway| Host::new(gateway, share(gateway).1)).collect()
}

/// A writer's locations: the gateway that receives the block, and then those on which the client can continue. Gateways
/// repeat if there are fewer than `len`.
///
/// The first is the one with the lowest `suspicion`: on the client's machine if possible, or else this one. This gateway
/// is known to be running, so it is at least second. `spread` varies the order of the others.
pub fn write_hosts(
    peer: &Peer,
    others: &[Endpoint],
    spread: u64,
    len: usize,
    suspicion: impl Fn(&Endpoint) -> usize,
) -> Vec<Host> {
    let mut ranked: Vec<&Endpoint> = gateways(peer, others).collect();
    let turn = spread.checked_rem(ranked.len() as u64 - 1).unwrap_or(0);
    ranked[1..].rotate_left(turn as usize);
    ranked.sort_by_key(|gateway| (suspicion(gateway), gateway.addr.ip() != peer.client));
    ranked[1..].sort_by_key(|gateway| gateway.addr != peer.gateway.addr);
    ranked.into_iter().cycle().take(len).map(|gateway| Host::new(gateway, "")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(machine: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, machine])
    }

    fn on(machine: u8) -> Endpoint {
        Endpoint { host: format!("m{machine}"), addr: (ip(machine), 9001).into() }
    }

    #[test]
    fn the_grid_covers_the_range_and_ends_with_the_file() {
        assert_eq!(grid(250, 100, 0, u64::MAX), 0..3);
        assert_eq!(grid(250, 100, 99, 2), 0..2);
        assert_eq!(grid(250, 100, 100, 100), 1..2);
        assert_eq!(grid(250, 100, 200, 0), 2..3);
        assert!(grid(250, 100, 250, 1).is_empty() && grid(0, 100, 0, 1).is_empty());
    }

    #[test]
    fn readers_get_the_gateways_beside_the_data() {
        let others: Vec<Endpoint> = (1..=5).map(on).collect();
        let shares = Shares::from([(ip(2), (10, "a")), (ip(3), (90, "b/c")), (ip(4), (100, ""))]);
        let hosts = |client: u8, shares: &Shares<'_>| {
            let hosts = read_hosts(&Peer { client: ip(client), gateway: on(5) }, &others, shares);
            hosts.iter().map(|host| format!("{}/{}", host.rack, host.endpoint.host)).collect::<Vec<_>>()
        };
        assert_eq!(hosts(1, &shares), ["/default-rack/m4", "/b-c/m3", "/a/m2"]);
        assert_eq!(hosts(2, &shares), ["/a/m2", "/default-rack/m4", "/b-c/m3"]);
        assert_eq!(hosts(2, &Shares::new())[0], "/default-rack/m5");
    }

    #[test]
    fn writers_get_the_gateway_on_their_machine_unless_it_has_failed_and_then_the_others() {
        let peer = Peer { client: ip(2), gateway: on(3) };
        let chosen = |others: &[u8], spread, failed: &[u8]| {
            let others: Vec<_> = others.iter().copied().map(on).collect();
            let suspicion = |gateway: &Endpoint| failed.iter().filter(|machine| on(**machine) == *gateway).count();
            write_hosts(&peer, &others, spread, 3, suspicion).into_iter().map(|host| host.endpoint).collect::<Vec<_>>()
        };
        assert_eq!(chosen(&[1, 2, 3, 4], 0, &[]), [2, 3, 1].map(on));
        assert_eq!(chosen(&[1, 2, 3, 4], 1, &[]), [2, 3, 4].map(on));
        assert_eq!(chosen(&[1, 2, 3, 4], 0, &[2]), [3, 1, 4].map(on));
        assert_eq!(chosen(&[1, 2, 3, 4], 0, &[2, 3]), [1, 3, 4].map(on));
        assert_eq!(chosen(&[2], 5, &[2]), [3, 2, 3].map(on));
        assert_eq!(chosen(&[], 5, &[3]), [3, 3, 3].map(on));
    }
}
