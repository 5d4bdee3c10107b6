//! Cuts links in one or both directions, and makes links lose packets. The cluster must have been started with
//! `--netns`, which gives every process its own network namespace and address.
//!
//! The receiver's namespace drops the packets, so the sender gets no error, as on a real network.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::Fault;
use crate::launcher::Launcher;
use crate::local::{Cluster, names_in};

/// The network of a cluster, and a table of rules in each of its namespaces.
pub struct Network {
    /// Where each node and mount is.
    places: BTreeMap<String, Place>,
    /// The number of the cluster's network.
    number: u16,
    /// The cluster file. `dfs down` removes the namespaces of the nodes that it lists.
    config: PathBuf,
    launcher: Arc<Launcher>,
}

struct Place {
    namespace: String,
    addr: String,
}

/// The first value that `dfs up --netns` assigns to the last byte of a namenode's address.
const NAMENODES: usize = 10;

/// The firewall table: a set of blocked senders, a counter of fragments, and a rate of packet loss.
const TABLE: &str = "add table inet torture; \
     add set inet torture unheard { type ipv4_addr; }; \
     add chain inet torture arriving { type filter hook input priority 0; policy accept; }; \
     add rule inet torture arriving ip saddr @unheard drop; \
     add counter inet torture fragments; \
     add rule inet torture arriving meta l4proto udp @th,64,8 0x1f counter name fragments; \
     add chain inet torture losing { type filter hook input priority 1; policy accept; }";

impl Network {
    /// The network of a running cluster.
    pub fn of(cluster: &Cluster) -> Result<Network> {
        let (number, names) = (number_of(cluster)?, everybody(cluster));
        let mut network =
            Network { places: BTreeMap::new(), number, config: cluster.config(), launcher: cluster.launcher() };
        names.into_iter().try_for_each(|name| network.know(name))?;
        Ok(network)
    }

    /// Registers a node or mount, so that its links can be cut.
    fn know(&mut self, name: String) -> Result<()> {
        let namespace = self.namespace(&name);
        let place = Place { addr: address(&namespace)?, namespace };
        self.nft(&place, TABLE)?;
        self.places.insert(name, place);
        Ok(())
    }

    fn namespace(&self, name: &str) -> String {
        format!("dfs{:04x}-{name}", self.number)
    }

    /// Connects a new namenode to the network, as `dfs up` does for the initial ones, and returns its address. `dfs
    /// namenode add` does not do this: it knows only existing machines and this machine's own address.
    pub fn wire_namenode(&mut self, name: &str) -> Result<String> {
        let known = self.places.values().next().context("a network has places")?;
        let (subnet, _) = known.addr.rsplit_once('.').context("an address has dots")?;
        let number: usize = name.strip_prefix("nn").context("namenodes are numbered")?.parse()?;
        let addr = format!("{subnet}.{}", NAMENODES + number);
        let (namespace, bridge) = (self.namespace(name), format!("dfs{:04x}", self.number));
        let outer = format!("d{:04x}-{name}", self.number);
        self.ip(&format!("netns add {namespace}"))?;
        self.ip(&format!("link add {outer} type veth peer name eth0 netns {namespace}"))?;
        self.ip(&format!("link set {outer} master {bridge} up"))?;
        self.ip(&format!("-n {namespace} addr add {addr}/24 dev eth0"))?;
        self.ip(&format!("-n {namespace} link set eth0 up"))?;
        self.ip(&format!("-n {namespace} link set lo up"))?;
        self.know(name.to_owned())?;
        Ok(addr)
    }

    /// Disconnects a namenode that has been removed permanently, because `dfs down` no longer knows about it.
    pub fn unwire(&mut self, name: &str) -> Result<()> {
        let place = self.places.remove(name).with_context(|| format!("there is no {name}"))?;
        self.ip(&format!("netns delete {}", place.namespace))
    }

    fn ip(&self, arguments: &str) -> Result<()> {
        let words: Vec<&str> = ["ip"].into_iter().chain(arguments.split(' ')).collect();
        self.launcher.run(&words)
    }

    /// The names of all nodes and mounts in the network.
    pub fn names(&self) -> Vec<String> {
        self.places.keys().cloned().collect()
    }

    /// A command that runs in a node's network namespace.
    pub fn beside(&self, node: &str, program: &Path) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.place(node)?.namespace)).arg(program).stdin(Stdio::null());
        Ok(command)
    }

    /// The number of bytes that a node's machine has received from other machines.
    pub fn received_bytes(&self, node: &str) -> Result<u64> {
        let shown = shown(&self.place(node)?.namespace, &["-statistics", "link"])?;
        shown[0]["stats64"]["rx"]["bytes"].as_u64().with_context(|| format!("{node} has no statistics: {shown}"))
    }

    /// Drops all packets from `from` to `to`, for each of these links. Undoing the fault restores all of them.
    pub fn cut(&self, links: &[(String, String)]) -> Result<Fault<'_>> {
        let what: Vec<String> = links.iter().map(|(from, to)| format!("{from}>{to}")).collect();
        let healed = links.to_vec();
        let fault = Fault::new(format!("cut {}", what.join(" ")), move || {
            healed.iter().try_for_each(|(from, to)| self.change("delete", from, to))
        });
        links.iter().try_for_each(|(from, to)| self.change("add", from, to))?;
        Ok(fault)
    }

    fn change(&self, verb: &str, from: &str, to: &str) -> Result<()> {
        let addr = &self.place(from)?.addr;
        self.nft(self.place(to)?, &format!("{verb} element inet torture unheard {{ {addr} }}"))
    }

    /// Drops `percent` of the packets that arrive at each machine.
    pub fn lose(&self, percent: u64) -> Result<Fault<'_>> {
        ensure!(percent <= 100, "{percent} of a hundred");
        let which = format!("meta l4proto {{ tcp, udp }} numgen random mod 100 < {percent}");
        self.drop_everywhere(&format!("{percent} % of packets lost"), &which)
    }

    /// Drops all TCP packets, like a firewall that allows only QUIC.
    pub fn drop_tcp(&self) -> Result<Fault<'_>> {
        self.drop_everywhere("no TCP", "meta l4proto tcp")
    }

    /// Drops all datagrams larger than `bytes`, like a tunnel whose MTU the routes do not know.
    pub fn narrow(&self, bytes: u32) -> Result<Fault<'_>> {
        self.drop_everywhere(&format!("datagrams of {bytes} bytes at most"), &format!("udp length > {bytes}"))
    }

    /// Limits the link to a node's machine to `megabits` per second, with a queue of 256 KiB.
    pub fn throttle(&self, node: &str, megabits: u32) -> Result<Fault<'_>> {
        let (outer, rate) = (format!("d{:04x}-{node}", self.number), format!("{megabits}mbit"));
        self.launcher.run(&[
            "tc", "qdisc", "add", "dev", &outer, "root", "tbf", "rate", &rate, "burst", "32k", "limit", "256k",
        ])?;
        Ok(Fault::new(format!("{rate} to {node}"), move || {
            self.launcher.run(&["tc", "qdisc", "delete", "dev", &outer, "root"])
        }))
    }

    fn drop_everywhere(&self, what: &str, which: &str) -> Result<Fault<'_>> {
        let fault = Fault::new(what, move || {
            self.places.values().try_for_each(|place| self.nft(place, "flush chain inet torture losing"))
        });
        let rule = format!("add rule inet torture losing {which} drop");
        self.places.values().try_for_each(|place| self.nft(place, &rule))?;
        Ok(fault)
    }

    /// Makes the datagrams of a GSO batch travel separately, as on a physical link. Virtual devices keep a batch
    /// together, so its datagrams would all be lost together.
    pub fn split_datagram_batches(&self) -> Result<()> {
        self.places
            .values()
            .try_for_each(|place| self.ip(&format!("-n {} link set eth0 gso_max_segs 1", place.namespace)))
    }

    /// The number of bytes that have arrived at a node's machine as fragments of long packets (PROTOCOL.md, section
    /// 1.1), including those that were dropped there.
    pub fn fragment_bytes(&self, node: &str) -> Result<u64> {
        let mut nft = self.beside(node, Path::new("/usr/sbin/nft"))?;
        let output = nft.args(["--json", "list counter inet torture fragments"]).output()?;
        let shown: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{node}: {output:?}"))?;
        shown["nftables"][1]["counter"]["bytes"].as_u64().with_context(|| format!("{node} has no counter: {shown}"))
    }

    /// The numbers of TCP segments and UDP datagrams that a node's machine has sent. A batch that was sent together
    /// counts as one datagram in UDP, whereas TCP counts each of its segments.
    pub fn sent_packets(&self, node: &str) -> Result<(u64, u64)> {
        let output = self.beside(node, Path::new("cat"))?.arg("/proc/net/snmp").output()?;
        let text = String::from_utf8(output.stdout)?;
        let count = |protocol: &str, name: &str| {
            let mut lines = text.lines().filter_map(|line| line.strip_prefix(protocol));
            let (names, values) = (lines.next()?.split_whitespace(), lines.next()?.split_whitespace());
            names.zip(values).find(|(found, _)| *found == name)?.1.parse().ok()
        };
        let sent = (count("Tcp:", "OutSegs"), count("Udp:", "OutDatagrams"));
        Ok((sent.0.context("TCP is not counted")?, sent.1.context("UDP is not counted")?))
    }

    fn nft(&self, place: &Place, commands: &str) -> Result<()> {
        let namespace = format!("--net=/run/netns/{}", place.namespace);
        self.launcher.run(&["nsenter", &namespace, "nft", commands])
    }

    fn place(&self, name: &str) -> Result<&Place> {
        self.places.get(name).with_context(|| format!("there is no {name}"))
    }
}

/// Sets the MTU of a running cluster. This restarts every node and mount, because a connection determines its packet
/// size when it starts.
pub fn set_mtu(cluster: &Cluster, bytes: u32) -> Result<()> {
    let (number, names, launcher) = (number_of(cluster)?, everybody(cluster), cluster.launcher());
    for name in &names {
        let (mtu, outer, namespace) =
            (bytes.to_string(), format!("d{number:04x}-{name}"), format!("dfs{number:04x}-{name}"));
        launcher.run(&["ip", "link", "set", &outer, "mtu", &mtu])?;
        launcher.run(&["ip", "-n", &namespace, "link", "set", "eth0", "mtu", &mtu])?;
    }
    // Mounts are last in the list, and must stop first.
    names.iter().rev().try_for_each(|name| cluster.stop(name))?;
    cluster.start_all()
}

/// The number of the cluster's network.
fn number_of(cluster: &Cluster) -> Result<u16> {
    let settings = cluster.dir().join("up.toml");
    let text = std::fs::read_to_string(&settings).with_context(|| settings.display().to_string())?;
    let number = text.lines().find_map(|line| line.strip_prefix("network = "));
    Ok(number.context("the cluster was not started with --netns")?.trim().parse()?)
}

/// Every node and mount.
fn everybody(cluster: &Cluster) -> Vec<String> {
    let mounts = (1..=cluster.mounts().len()).map(|number| format!("m{number}"));
    cluster.nodes().into_iter().chain(mounts).collect()
}

impl Drop for Network {
    fn drop(&mut self) {
        let Ok(text) = std::fs::read_to_string(&self.config) else { return };
        let named = names_in(&text, "namenodes");
        // Clean up namenodes that never joined, or that were removed and not disconnected.
        let left: Vec<String> =
            self.places.keys().filter(|name| name.starts_with("nn") && !named.contains(name)).cloned().collect();
        for name in left {
            if let Err(error) = self.unwire(&name) {
                eprintln!("the network of {name}: {error:#}");
            }
        }
    }
}

/// The address of a namespace's only device.
fn address(namespace: &str) -> Result<String> {
    let shown = shown(namespace, &["-4", "addr"])?;
    match shown[0]["addr_info"][0]["local"].as_str() {
        Some(addr) => Ok(addr.to_owned()),
        None => bail!("{namespace} has no address: {shown}"),
    }
}

/// The output of `ip` for a namespace's only device.
fn shown(namespace: &str, what: &[&str]) -> Result<Value> {
    let mut command = Command::new("/usr/sbin/ip");
    command.args(["-n", namespace, "-json"]).args(what).args(["show", "dev", "eth0"]).stdin(Stdio::null());
    let output = command.output().context("ip, of the package iproute2")?;
    serde_json::from_slice(&output.stdout).with_context(|| format!("{namespace}: {output:?}"))
}

/// The links between two groups, both ways.
pub fn between(some: &[String], others: &[String]) -> Vec<(String, String)> {
    let pairs = some.iter().flat_map(|one| others.iter().map(move |other| (one.clone(), other.clone())));
    pairs
        .filter(|(one, other)| one != other)
        .flat_map(|(one, other)| [(one.clone(), other.clone()), (other, one)])
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_between_groups_go_both_ways_and_never_to_oneself() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let links = between(&names(&["a"]), &names(&["a", "b", "c"]));
        let pair = |one: &str, other: &str| (one.to_owned(), other.to_owned());
        assert_eq!(links, [pair("a", "b"), pair("b", "a"), pair("a", "c"), pair("c", "a")]);
    }
}
