//! Further metadata groups.

use anyhow::{Context, Result};
use dfs_client::{ClusterConfig, Dfs, NodeAddr, Options};
use dfs_proto::Role;
use dfs_proto::msg::admin::{Liveness, Member};
use dfs_proto::msg::groups::GroupId;

use super::{Bed, Config, Node, addr, certificate, ip};
use crate::groups::until;

pub struct Group {
    pub nodes: Vec<Node>,
    pub config: ClusterConfig,
    pub admin: Dfs,
}

impl Group {
    pub fn start(&mut self) {
        self.nodes.iter_mut().for_each(Node::start);
    }

    pub async fn stop(&mut self) -> Result<()> {
        for node in &mut self.nodes {
            node.stop().await?;
        }
        Ok(())
    }

    pub async fn form(&self) -> Result<()> {
        let members = self.config.namenodes.iter().map(|node| Member { node: node.id, addr: node.addr }).collect();
        Ok(self.admin.admin().initialize(members, 3, 2).await?)
    }

    /// Stops the namenodes and gives them empty directories. Returns the configuration of the first.
    pub async fn wipe(&mut self) -> Result<dfs_namenode::Config> {
        self.stop().await?;
        let mut configs = Vec::new();
        for node in &mut self.nodes {
            let Config::Namenode(config) = &mut node.config else { continue };
            config.data_dir.as_mut_os_string().push("+");
            configs.push(config.clone());
        }
        Ok(*configs.remove(0))
    }
}

impl Bed {
    pub fn admin(&self, group: usize) -> &Dfs {
        if group == 0 { &self.observer } else { &self.groups[group - 1].admin }
    }

    pub async fn leader_of(&mut self, group: usize) -> Result<&mut Node> {
        let answers = self.admin(group).admin().each_namenode().await.into_iter();
        let leader = answers.filter(|answer| answer.leader == Some(answer.from)).max_by_key(|answer| answer.term);
        let leader = leader.context("the group has no leader")?.from;
        let mut nodes = self.nodes.iter_mut().chain(self.groups.iter_mut().flat_map(|group| &mut group.nodes));
        nodes.find(|node| node.id == leader).context("the leader is unknown")
    }

    /// Adds a group, and returns its administrator's client once all datanodes serve it.
    pub async fn add_group(&mut self, namenodes: u64) -> Result<Dfs> {
        let id = GroupId::new(self.groups.len() as u64 + 1).expect("a free number");
        let subnet = 10 + id.index() as u8;
        let peer = |number| dfs_namenode::Peer {
            id: id.namenode(number).0,
            name: format!("nn{number}-g{id}"),
            addr: addr(subnet, number, 7000),
            raft_addr: addr(subnet, number, 7001),
        };
        let peers: Vec<_> = (1..=namenodes).map(peer).collect();
        let (mut nodes, mut config) = (Vec::new(), ClusterConfig { namenodes: Vec::new(), ..self.config.clone() });
        for own in &peers {
            let mut node = Node { ip: own.addr.ip(), ..self.namenode(own.id)? };
            if let Config::Namenode(config) = &mut node.config {
                (config.listen, config.raft_listen) = (own.addr, own.raft_addr);
                (config.peers, config.network) = (peers.clone(), self.fabric.host(node.ip));
            }
            config.namenodes.push(NodeAddr { id: node.id, name: own.name.clone(), addr: own.addr });
            nodes.push(node);
        }
        let admin =
            Dfs::connect(&config, Options { network: self.fabric.host(ip(4, 1)), ..Options::default() }).await?;
        let mut group = Group { nodes, config, admin: admin.clone() };
        group.start();
        group.form().await?;
        self.observer.admin().add_metadata_group(&group.config).await?;
        self.groups.push(group);
        until("the datanodes serve the group", async || {
            let datanodes = admin.admin().status_any().await?.datanodes;
            Ok(datanodes.iter().filter(|node| node.liveness == Liveness::Live).count() == self.datanodes().len())
        })
        .await?;
        Ok(admin)
    }

    /// A client of group 1 with this key.
    pub async fn group_client(&self, key: u64, options: Options) -> Result<Dfs> {
        let tls = certificate(&self.authority, self.dir.path(), Role::Client, key)?;
        let config = ClusterConfig { tls, ..self.groups[0].config.clone() };
        Ok(Dfs::connect(&config, Options { network: self.fabric.host(ip(3, 9)), ..options }).await?)
    }
}
