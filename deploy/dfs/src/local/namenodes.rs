//! Adds and removes the namenodes of a local cluster: their directories, their processes, and the files that list them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Kind, Layout, Member};
use dfs_client::api::groups::group_of;
use dfs_client::{ClusterConfig, NodeAddr};
use dfs_proto::NodeId;
use dfs_proto::msg::group::{GroupStatus, MemberRole, NamenodeAddr};
use dfs_rpc::pki::Authority;
use dfs_rpc::{config_file, small_file};
use rustix::process::Signal;
use toml_edit::{ArrayOfTables, DocumentMut, Item, Table, TomlError};

use super::process::{self, Process};
use super::settings::Settings;
use super::{images, ports, scaffold};

/// Time for an orderly stop.
const GRACE: Duration = Duration::from_secs(20);

/// The ID of the next namenode, which is higher than every ID that was ever used.
pub fn next_id(group: &GroupStatus) -> u64 {
    let members = group.members.iter().map(|member| member.node);
    group.used.iter().copied().chain(members).map(|node| node.0).max().unwrap_or(0) + 1
}

/// Creates and starts another namenode, which is empty and not a member yet. It reuses one that an earlier attempt has
/// left.
pub fn start_new(
    layout: &Layout,
    config: &ClusterConfig,
    group: &GroupStatus,
    log: Option<&str>,
) -> Result<NamenodeAddr> {
    let settings = Settings::load(layout)?;
    let left = |id: u64| layout.config(Member { kind: Kind::Namenode, index: id as usize }).exists();
    let learner = group.members.iter().find(|member| member.role == MemberRole::Learner);
    let id = learner.map(|member| member.node.0).filter(|id| left(*id)).unwrap_or_else(|| next_id(group));
    let member = Member { kind: Kind::Namenode, index: id as usize };
    let path = layout.config(member);
    if !path.exists() {
        make(layout, config, group, &settings, member)?;
    }
    let made = dfs_namenode::Config::load(&path).map_err(|error| Failure::failed(format!("{error:#}")))?;
    if settings.fs.is_some() {
        images::mount(layout, member)?;
    }
    if Process::find(layout, member).is_none() {
        scaffold::write_start_script(layout, &settings, config, member, log)?;
        process::start(layout, member)?;
    }
    Ok(NamenodeAddr { node: NodeId(id), name: made.name, addr: made.listen, raft_addr: made.raft_listen })
}

fn make(layout: &Layout, config: &ClusterConfig, group: &GroupStatus, settings: &Settings, member: Member) -> Result {
    let taken = group.members.iter().flat_map(|member| [Some(member.addr), member.raft_addr]).flatten().collect();
    let (addr, raft_addr) = match group_of(config).is_first() {
        true => ports::pick_for_namenode(config, &taken)?,
        false => ports::pick_for_group(config, &super::groups::addresses(layout)?)?,
    };
    match settings.fs {
        Some(fs) => images::make(layout, member, fs)?,
        None if !layout.folder(member).is_dir() => scaffold::make_private_dir(&layout.folder(member))?,
        None => {}
    }
    let own = NamenodeAddr { node: member.id(), name: member.name(), addr, raft_addr };
    configure(layout, &Authority::load(&layout.pki())?, config, group, &own, false)
}

/// Writes the files that a new namenode needs into its existing directory.
pub fn configure(
    layout: &Layout,
    authority: &Authority,
    config: &ClusterConfig,
    group: &GroupStatus,
    own: &NamenodeAddr,
    public_http: bool,
) -> Result {
    let member = Member::namenode(own.node);
    scaffold::give_certificate(layout, authority, member)?;
    let mut peers = known(group);
    peers.push(own.clone());
    let text = scaffold::namenode_toml(config, own, &peers, public_http);
    let path = layout.config(member);
    // Write this file atomically, because its presence shows that the others exist.
    small_file::replace(&path, text, 0o666).map_err(|error| Failure::local(&path, &error))
}

/// The members whose Raft address is known.
fn known(group: &GroupStatus) -> Vec<NamenodeAddr> {
    let one = |member: &dfs_proto::msg::group::GroupMember| {
        Some(NamenodeAddr {
            node: member.node,
            name: member.name.clone(),
            addr: member.addr,
            raft_addr: member.raft_addr?,
        })
    };
    group.members.iter().filter_map(one).collect()
}

/// The members, as cluster files name them.
pub fn addresses(group: &GroupStatus) -> Vec<NodeAddr> {
    let members = group.members.iter();
    members.map(|member| NodeAddr { id: member.node, name: member.name.clone(), addr: member.addr }).collect()
}

/// Call after a membership change, whether or not it succeeded. Writes the current members, including learners, into
/// the cluster's files, and stops those of the `touched` namenodes that are not members. `dfs down` then finds all
/// running processes.
pub async fn settle(
    layout: &Layout,
    config: &mut ClusterConfig,
    group: &GroupStatus,
    touched: impl IntoIterator<Item = NodeId>,
) -> Result {
    write_down(layout, config, group)?;
    for node in touched {
        if !group.members.iter().any(|member| member.node == node) {
            stop_old(layout, node).await?;
        }
    }
    Ok(())
}

/// Stops the process of a namenode that is no longer a member. Its directory stays.
pub(super) async fn stop_old(layout: &Layout, node: NodeId) -> Result {
    let member = Member { kind: Kind::Namenode, index: node.0 as usize };
    if let Some(process) = Process::find(layout, member) {
        process.signal(Signal::TERM)?;
        if !process.ended(GRACE).await {
            process.signal(Signal::KILL)?;
        }
    }
    // A stale PID file could one day name another process.
    let _ = fs::remove_file(layout.pid(member));
    Ok(())
}

/// Writes the current namenodes into every file of the cluster. Each process contacts them first from its next start
/// on.
fn write_down(layout: &Layout, config: &mut ClusterConfig, group: &GroupStatus) -> Result {
    let members = known(group);
    config.namenodes = addresses(group);
    config.save(&layout.group_toml(group_of(config)))?;
    for member in scaffold::namenodes(config) {
        replace_tables(&layout.config(member), "peers", scaffold::peer_tables(&members))?;
    }
    // Datanodes and clients learn the other groups from group 0.
    if !group_of(config).is_first() {
        return Ok(());
    }
    let mut settings = Settings::load(layout)?;
    settings.namenodes = config.namenodes.len();
    settings.save(layout)?;
    for member in scaffold::members(config, Kind::Datanode) {
        replace_tables(&layout.config(member), "namenodes", scaffold::namenode_tables(&config.namenodes))?;
    }
    let gateway = super::gateway::exists(layout).then_some(super::gateway::MEMBER);
    for client in scaffold::members(config, Kind::Mount).into_iter().chain(gateway) {
        let path = layout.config(client);
        let mut own = ClusterConfig::load(&path)?;
        own.namenodes.clone_from(&config.namenodes);
        own.save(&path)?;
    }
    Ok(())
}

/// Replaces the `[[key]]` sections of a file.
fn replace_tables(path: &Path, key: &str, tables: ArrayOfTables) -> Result {
    let text = config_file::read(path).map_err(|error| Failure::local(path, &error))?;
    let new = with_tables(&text, key, tables)
        .map_err(|error| Failure::usage(format!("cannot update {}", path.display())).cause(error.to_string()))?;
    small_file::replace(path, new, 0o666).map_err(|error| Failure::local(path, &error))
}

/// The rest of the file stays as it is. A section whose `id` remains keeps its comments and any other keys.
fn with_tables(text: &str, key: &str, mut tables: ArrayOfTables) -> std::result::Result<String, TomlError> {
    let mut file: DocumentMut = config_file::quote_units(text).parse()?;
    let id = |table: &Table| table.get("id").and_then(Item::as_integer);
    for new in tables.iter_mut() {
        let old =
            file.get(key).and_then(Item::as_array_of_tables).and_then(|old| old.iter().find(|old| id(old) == id(new)));
        let Some(mut kept) = old.cloned() else { continue };
        for (name, item) in new.iter().filter(|(_, item)| item.is_str()) {
            if kept.get(name).and_then(Item::as_str) != item.as_str() {
                kept[name] = item.clone();
            }
        }
        *new = kept;
    }
    file[key] = tables.into();
    Ok(file.to_string())
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A group in which these numbers were used.
    pub fn group(used: &[u64]) -> GroupStatus {
        GroupStatus {
            from: NodeId(1),
            leader: Some(NodeId(1)),
            term: 1,
            members: Vec::new(),
            change: None,
            used: used.iter().copied().map(NodeId).collect(),
            checks: Vec::new(),
        }
    }

    #[test]
    fn tables_are_replaced_among_comments_and_other_sections() {
        let kept = "node = 1 # mine\n\n# first\n[[peers]]\nid = 1\nname = \"nn1\" # old\naddr = \"10.0.0.1:1\"\n";
        let text = format!("{kept}\n[[peers]]\nid = 2\n\n[timers]\nx_ms = 1s\n");
        let node = |id| NodeAddr { id: NodeId(id), name: format!("nn{id}"), addr: ([10, 0, 0, id as u8], 1).into() };
        let new = with_tables(&text, "peers", scaffold::namenode_tables(&[node(1), node(7)])).unwrap();
        let added = "[[peers]]\nid = 7\nname = \"nn7\"\naddr = \"10.0.0.7:1\"\n";
        assert_eq!(new, format!("{kept}\n{added}\n[timers]\nx_ms = \"1s\"\n"));
    }

    #[test]
    fn a_number_that_was_used_is_passed_over() {
        assert_eq!(next_id(&group(&[1, 2, 3, 5])), 6);
    }
}
