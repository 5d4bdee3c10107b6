//! Network faults, for both network layouts of the soak test.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use dfs_cluster::Fault;
use dfs_cluster::fault::network::{Network, between};

use super::bed::Bed;

pub enum Links<'a> {
    /// Each node and mount has its own network namespace, and faults select packets by address.
    Namespaces(Network),
    /// All processes share the test's private network namespace, and faults select packets by UDP port.
    Loopback(&'a Bed),
}

impl<'a> Links<'a> {
    pub fn of(bed: &'a Bed) -> Result<Self> {
        if !bed.size.needs_loopback() {
            return Network::of(&bed.cluster).map(Links::Namespaces);
        }
        nft(bed, "add table inet soak; add chain inet soak faults { type filter hook input priority 0; }")?;
        Ok(Links::Loopback(bed))
    }

    pub fn isolate(&self, node: &str) -> Result<Fault<'_>> {
        match self {
            Links::Namespaces(network) => network.cut(&between(&[node.to_owned()], &network.names())),
            Links::Loopback(bed) => {
                let sockets = bed.run(Command::new("ss").args(["--udp", "--all", "--numeric", "--processes"]))?;
                let ports = ports_of(&sockets, bed.pid(node)?.as_raw_nonzero().get());
                ensure!(!ports.is_empty(), "ss lists no UDP socket of {node}:\n{sockets}");
                drop_packets(bed, &["sport", "dport"].map(|field| format!("udp {field} {{ {ports} }}")))
            }
        }
    }

    pub fn lose(&self, percent: u64) -> Result<Fault<'_>> {
        match self {
            Links::Namespaces(network) => network.lose(percent),
            Links::Loopback(bed) => drop_packets(bed, &[format!("meta l4proto udp numgen random mod 100 < {percent}")]),
        }
    }
}

/// The local ports of a process in the output of `ss`, separated by commas.
fn ports_of(sockets: &str, pid: i32) -> String {
    let owner = format!("pid={pid},");
    let lines = sockets.lines().filter(|line| line.contains(&owner));
    let addresses = lines.filter_map(|line| line.split_whitespace().find_map(|word| word.rsplit_once(':')));
    let ports: BTreeSet<_> = addresses.map(|(_, port)| port).collect();
    Vec::from_iter(ports).join(", ")
}

fn drop_packets<'a>(bed: &'a Bed, filters: &[String]) -> Result<Fault<'a>> {
    let rules: Vec<_> = filters.iter().map(|filter| format!("add rule inet soak faults {filter} drop")).collect();
    nft(bed, &rules.join("; "))?;
    Ok(Fault::new("dropping packets", move || nft(bed, "flush chain inet soak faults")))
}

fn nft(bed: &Bed, commands: &str) -> Result<()> {
    bed.run(Command::new("/usr/sbin/nft").arg(commands)).map(drop).with_context(|| format!("nft {commands}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_local_ports_of_the_process_are_selected() {
        let sockets = r#"UNCONN 0 0 127.0.0.1:20020 0.0.0.0:* users:(("dfs",pid=12,fd=9))
            UNCONN 0 0 127.0.0.1:20021 0.0.0.0:* users:(("dfs",pid=123,fd=9))
            ESTAB 0 0 [::1]:40000 [::1]:20021 users:(("dfs",pid=12,fd=10))"#;
        assert_eq!(ports_of(sockets, 12), "20020, 40000");
    }
}
