//! Gives each process of a local cluster its own network namespace, so that the links between them can be cut
//! individually.
//!
//! Each namespace has one address. A veth pair connects it to a bridge, on which this machine also has an address, so
//! commands that run here reach every process. No traffic leaves the machine. With `N` as the four hexadecimal digits
//! of the cluster's network number:
//!
//! ```text
//! dfsN         the bridge; this machine is 10.x.y.1 there
//! dfsN-nn1     the namespace of nn1; its only device is eth0     (dn1, m1 alike)
//! dN-nn1       the other end of that device, at the bridge
//! ```

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Member};

use super::ports::{self, Ports};
use super::tools;

/// Where `ip netns` keeps its names.
const NAMESPACES: &str = "/run/netns";

/// The last byte of this machine's address. The following constants give the start of each kind's range.
const HOST: u8 = 1;
const NAMENODES: usize = 10;
const DATANODES: usize = 100;
const MOUNTS: usize = 170;

/// The network of one cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Network {
    pub number: u16,
}

impl Network {
    /// Picks a network that no cluster on this machine uses.
    pub fn pick() -> Result<Network> {
        check_allowed()?;
        // Few numbers are taken, so this many random tries find a free one.
        let networks = (0..64).map(|_| Network { number: rand::random() });
        let mut free = networks.filter(|network| !device(&network.bridge()).exists());
        free.next().ok_or_else(|| Failure::failed("cannot find a free network number"))
    }

    pub fn ports(self, namenodes: usize, datanodes: usize) -> Ports {
        let addrs = |kind, count, port| {
            let members = Member::all(kind, count).into_iter();
            members.map(|member| SocketAddr::new(IpAddr::V4(self.addr(member)), port)).collect()
        };
        Ports {
            meta: addrs(Kind::Namenode, namenodes, ports::META),
            raft: addrs(Kind::Namenode, namenodes, ports::RAFT),
            data: addrs(Kind::Datanode, datanodes, ports::DATA),
        }
    }

    /// The prefix that runs a command in the member's namespace. It uses `nsenter`, because `ip netns exec` would also
    /// hide mounts.
    pub fn prefix(self, member: Member) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net={}", self.namespace_path(member).display())]
    }

    /// Creates whatever is missing of the bridge, the member's namespace and its device. They do not survive a reboot.
    pub fn make(self, member: Member) -> Result {
        check_allowed()?;
        let bridge = self.bridge();
        if !device(&bridge).exists() {
            ip(&format!("link add {bridge} type bridge"))?;
            ip(&format!("addr add {}/24 dev {bridge}", self.last(HOST)))?;
            ip(&format!("link set {bridge} up"))?;
        }
        if self.namespace_path(member).exists() {
            return Ok(());
        }
        let (namespace, outer) = (self.namespace(member), self.outer(member));
        ip(&format!("netns add {namespace}"))?;
        let made = (|| {
            ip(&format!("link add {outer} type veth peer name eth0 netns {namespace}"))?;
            ip(&format!("link set {outer} master {bridge} up"))?;
            ip(&format!("-n {namespace} addr add {}/24 dev eth0", self.addr(member)))?;
            ip(&format!("-n {namespace} link set eth0 up"))?;
            ip(&format!("-n {namespace} link set lo up"))
        })();
        // The next run would take a half-configured namespace for a complete one.
        made.inspect_err(|_| drop(ip(&format!("netns delete {namespace}"))))
    }

    /// Removes the namespaces and the bridge. The processes must have ended.
    pub fn remove(self, members: &[Member]) -> Result {
        for member in members {
            if self.namespace_path(*member).exists() {
                ip(&format!("netns delete {}", self.namespace(*member)))?;
            }
        }
        if device(&self.bridge()).exists() { ip(&format!("link delete {}", self.bridge())) } else { Ok(()) }
    }

    fn bridge(self) -> String {
        format!("dfs{:04x}", self.number)
    }

    fn namespace(self, member: Member) -> String {
        format!("dfs{:04x}-{}", self.number, member.name())
    }

    fn namespace_path(self, member: Member) -> PathBuf {
        Path::new(NAMESPACES).join(self.namespace(member))
    }

    /// The name of the member's device at the bridge. A device name has at most 15 bytes.
    fn outer(self, member: Member) -> String {
        format!("d{:04x}-{}", self.number, member.name())
    }

    fn addr(self, member: Member) -> Ipv4Addr {
        let base = match member.kind {
            Kind::Namenode => NAMENODES,
            Kind::Datanode => DATANODES,
            // A gateway stays in the host's namespace, where its clients are.
            Kind::Mount | Kind::Gateway => MOUNTS,
        };
        self.last(u8::try_from(base + member.index).unwrap_or(u8::MAX))
    }

    /// An address in the second quarter of 10.0.0.0/8, away from the low addresses that most sites use.
    fn last(self, last: u8) -> Ipv4Addr {
        let [high, low] = self.number.to_be_bytes();
        Ipv4Addr::new(10, 64 + high % 64, low, last)
    }
}

fn device(name: &str) -> PathBuf {
    Path::new("/sys/class/net").join(name)
}

fn check_allowed() -> Result {
    tools::require_root("--netns", "it creates network namespaces")
}

/// Runs `ip` from iproute2.
fn ip(arguments: &str) -> Result {
    let output = tools::output(Command::new("ip").args(arguments.split(' ')), ["iproute2", "iproute"])?;
    if output.status.success() {
        return Ok(());
    }
    Err(Failure::failed(format!("ip {arguments} failed"))
        .cause(String::from_utf8_lossy(&output.stderr).trim().to_owned()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::local::settings::DATANODES_MAX;

    #[test]
    fn everybody_has_an_address_and_the_names_of_devices_fit() {
        let network = Network { number: 0xffff };
        let mut members = Member::all(Kind::Namenode, 5);
        members.extend(Member::all(Kind::Datanode, DATANODES_MAX));
        members.extend(Member::all(Kind::Mount, 80));
        let addrs: BTreeSet<Ipv4Addr> = members.iter().map(|member| network.addr(*member)).collect();
        assert_eq!(addrs.len(), members.len());
        assert!(!addrs.contains(&network.last(HOST)) && addrs.iter().all(|addr| addr.octets()[3] < 255));
        assert!(members.iter().all(|member| network.outer(*member).len() <= 15));
    }

    #[test]
    fn networks_with_other_numbers_have_other_names() {
        let (one, other) = (Network { number: 1 }, Network { number: 2 });
        let nn1 = Member { kind: Kind::Namenode, index: 1 };
        assert_eq!(one.prefix(nn1), ["nsenter", "--net=/run/netns/dfs0001-nn1"]);
        assert_ne!((one.bridge(), one.addr(nn1)), (other.bridge(), other.addr(nn1)));
        let ports = one.ports(3, 4);
        assert_eq!(ports.meta[0].to_string(), "10.64.1.11:8020");
        assert_eq!(ports.data[3].to_string(), "10.64.1.104:9866");
    }
}
