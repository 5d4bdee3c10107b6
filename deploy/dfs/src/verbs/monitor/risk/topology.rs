//! Which nodes fail together, and what a failure means for the namenode majority.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use dfs_proto::NodeId;
use dfs_proto::msg::admin::Status;
use dfs_proto::msg::group::{GroupStatus, MemberRole};

/// Something that can fail as a whole.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Domain {
    Namenode(NodeId),
    Datanode(NodeId),
    Disk(NodeId, String),
    Machine(IpAddr),
    Rack(String),
}

struct Site {
    machine: Option<IpAddr>,
    rack: Option<String>,
}

pub struct Topology {
    datanodes: BTreeMap<NodeId, Site>,
    /// The voting namenodes, and whether each is up.
    voters: BTreeMap<NodeId, (Site, bool)>,
}

/// As in replica placement, each node on a loopback address counts as a machine of its own.
fn machine(addr: SocketAddr) -> Option<IpAddr> {
    Some(addr.ip().to_canonical()).filter(|ip| !ip.is_loopback())
}

impl Site {
    fn domains(&self) -> impl Iterator<Item = Domain> {
        self.machine.map(Domain::Machine).into_iter().chain(self.rack.clone().map(Domain::Rack))
    }
}

impl Topology {
    pub fn of(status: &Status, group: &GroupStatus) -> Topology {
        let voters = group.members.iter().filter(|member| member.role != MemberRole::Learner);
        Topology::new(
            status.datanodes.iter().map(|node| (node.node, node.addr, node.rack.as_str())),
            voters.map(|member| (member.node, member.addr, member.reachable)),
        )
    }

    /// A namenode has no rack setting, so it is in the rack of a datanode on its machine, if there is one.
    fn new<'a>(
        datanodes: impl Iterator<Item = (NodeId, SocketAddr, &'a str)>,
        voters: impl Iterator<Item = (NodeId, SocketAddr, bool)>,
    ) -> Topology {
        let site =
            |addr, rack: &str| Site { machine: machine(addr), rack: (!rack.is_empty()).then(|| rack.to_owned()) };
        let datanodes: BTreeMap<_, _> = datanodes.map(|(node, addr, rack)| (node, site(addr, rack))).collect();
        let voter = |(node, addr, is_up)| {
            let machine = machine(addr);
            let beside = datanodes.values().filter(|site| machine.is_some() && site.machine == machine);
            (node, (Site { machine, rack: beside.filter_map(|site| site.rack.clone()).next() }, is_up))
        };
        Topology { voters: voters.map(voter).collect(), datanodes }
    }

    /// The datanode, machine and rack whose failure would take all of `holders`. A machine with a single datanode is
    /// left out unless the majority depends on it too: it would only repeat the datanode.
    pub fn shared_by(&self, holders: &[NodeId], listed: &BTreeSet<Domain>) -> Vec<Domain> {
        let Some(first) = holders.first() else { return Vec::new() };
        let contains_all = |domain: &Domain| {
            holders
                .iter()
                .all(|node| self.datanodes.get(node).is_some_and(|site| site.domains().any(|own| own == *domain)))
        };
        let wider = self.datanodes.get(first).into_iter().flat_map(Site::domains);
        let wider = wider.filter(|domain| listed.contains(domain) && contains_all(domain));
        (holders.len() == 1).then_some(Domain::Datanode(*first)).into_iter().chain(wider).collect()
    }

    /// The machines and racks that are worth a line of their own.
    pub fn listed(&self) -> BTreeSet<Domain> {
        let mut seen = BTreeSet::new();
        let all = self.datanodes.values().flat_map(Site::domains);
        let shared = all.filter(|domain| matches!(domain, Domain::Rack(_)) || !seen.insert(domain.clone()));
        shared.chain(self.majority_depends_on()).collect()
    }

    /// The domains whose failure would cost the namenodes their majority.
    pub fn majority_depends_on(&self) -> BTreeSet<Domain> {
        let own = |(node, (site, _)): (&NodeId, &(Site, bool))| -> Vec<Domain> {
            site.domains().chain([Domain::Namenode(*node)]).collect()
        };
        let is_critical = |domain: &Domain| {
            let nodes = self.nodes_in(domain);
            let repeats_a_node = matches!(domain, Domain::Machine(_)) && nodes.len() == 1;
            !repeats_a_node && !self.has_majority_without(&nodes)
        };
        self.voters.iter().flat_map(own).filter(is_critical).collect()
    }

    /// Namenodes and datanodes.
    pub fn nodes_in(&self, domain: &Domain) -> BTreeSet<NodeId> {
        if let Domain::Namenode(node) | Domain::Datanode(node) = domain {
            return [*node].into();
        }
        let sites = self.datanodes.iter().chain(self.voters.iter().map(|(node, (site, _))| (node, site)));
        sites.filter(|(_, site)| site.domains().any(|own| own == *domain)).map(|(node, _)| *node).collect()
    }

    /// The voters that would be up, and all voters.
    pub fn voters_without(&self, failed: &BTreeSet<NodeId>) -> (usize, usize) {
        (self.voters.iter().filter(|(node, (_, is_up))| *is_up && !failed.contains(node)).count(), self.voters.len())
    }

    pub fn has_majority_without(&self, failed: &BTreeSet<NodeId>) -> bool {
        let (up, all) = self.voters_without(failed);
        2 * up > all
    }

    pub fn has_racks(&self) -> bool {
        self.datanodes.values().any(|site| site.rack.is_some())
    }

    pub fn is_on_loopback(&self) -> bool {
        self.datanodes.values().all(|site| site.machine.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(machine: u8) -> SocketAddr {
        ([10, 0, 0, machine], 1).into()
    }

    /// Rack a has machine 1 with two datanodes, and machine 2. Rack b has machine 3. Each machine has a namenode.
    fn topology(third_is_up: bool) -> Topology {
        let datanodes = [(101, 1, "a"), (102, 1, "a"), (103, 2, "a"), (104, 3, "b")];
        let voters = [(1, true), (2, true), (3, third_is_up)];
        Topology::new(
            datanodes.into_iter().map(|(node, machine, rack)| (NodeId(node), at(machine), rack)),
            voters.into_iter().map(|(node, is_up)| (NodeId(node.into()), at(node), is_up)),
        )
    }

    #[test]
    fn replicas_share_the_domains_that_hold_all_of_them() {
        let topology = topology(true);
        let shared = |holders: &[u64]| {
            topology.shared_by(&holders.iter().copied().map(NodeId).collect::<Vec<_>>(), &topology.listed())
        };
        let rack = || Domain::Rack("a".into());
        assert_eq!(shared(&[101, 102]), [Domain::Machine(at(1).ip()), rack()]);
        assert_eq!(shared(&[101, 103]), [rack()]);
        assert_eq!(shared(&[103]), [Domain::Datanode(NodeId(103)), rack()]);
        assert_eq!(shared(&[103, 104]), []);
    }

    #[test]
    fn the_majority_depends_on_a_rack_with_two_of_three_namenodes_and_on_each_survivor() {
        assert_eq!(topology(true).majority_depends_on(), [Domain::Rack("a".into())].into());
        let degraded = topology(false).majority_depends_on();
        let expected =
            [1, 2].into_iter().flat_map(|n| [Domain::Namenode(NodeId(n.into())), Domain::Machine(at(n).ip())]);
        assert_eq!(degraded, expected.chain([Domain::Rack("a".into())]).collect());
    }
}
