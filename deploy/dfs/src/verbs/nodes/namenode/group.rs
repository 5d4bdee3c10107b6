//! Lists and changes the members of the namenode group while it is running.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::{Layout, Member};
use dfs_cli::node_names::{self, NodeNames};
use dfs_cli::table::Table;
use dfs_cli::units;
use dfs_client::{Dfs, Options};
use dfs_proto::msg::group::{GroupMember, GroupReply, GroupRequest, GroupStatus, MemberRole, NamenodeAddr};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ErrorKind, NodeId};
use dfs_rpc::file_lock::FileLock;
use serde_json::json;

use crate::local::{namenodes, process};
use crate::machines;

/// The namenode that is to come. Without addresses it is made and started on this machine, in the folder of `dfs up`.
#[derive(clap::Args, Debug)]
pub struct Newcomer {
    /// Client address and Raft address of a new namenode that is already running; if omitted, the namenode is created
    /// and started in the local cluster of `dfs up`
    #[arg(num_args = 2, value_names = ["ADDR", "RAFT_ADDR"], requires = "id")]
    addrs: Vec<SocketAddr>,
    /// Node ID in the new namenode's certificate
    #[arg(long, value_name = "N", requires = "addrs")]
    id: Option<u64>,
}

pub async fn list(context: &Context) -> Result {
    let dfs = Dfs::connect(&context.config()?, Options::default()).await?;
    print(context, &dfs.admin().group_members().await?)
}

pub async fn add(context: &Context, name: Option<String>, newcomer: Newcomer) -> Result {
    let change = Change::begin(context).await?;
    let voter = |member: &&GroupMember| {
        member.role == MemberRole::Voter && name.as_ref().is_some_and(|name| name.eq_ignore_ascii_case(&member.name))
    };
    if newcomer.addrs.is_empty()
        && let Some(member) = change.group.members.iter().find(voter)
    {
        // An earlier attempt got this far without learning the result, or there was nothing to do.
        let (node, start) = (member.node, Instant::now());
        let said = format!("{} is a member of the Raft group", change.name(node));
        return change.conclude(context, [node], Ok(()), said, start).await;
    }
    let new = change.newcomer(context, name, newcomer)?;
    let name = new.name.clone();
    change.finish(context, GroupRequest::Add(new), None, format!("{name} is a member of the Raft group")).await
}

pub async fn remove(context: &Context, name: &str) -> Result {
    let change = Change::begin(context).await?;
    let node = change.find(name)?;
    let said = format!("{} was removed from the Raft group", change.name(node));
    change.finish(context, GroupRequest::Remove { node }, Some(node), said).await
}

pub async fn replace(context: &Context, old: &str, new: Option<String>, newcomer: Newcomer) -> Result {
    let change = Change::begin(context).await?;
    let node = change.find(old)?;
    let new = change.newcomer(context, new, newcomer)?;
    let said = format!("{} replaced {}", new.name, change.name(node));
    change.finish(context, GroupRequest::Replace { old: node, new }, Some(node), said).await
}

pub async fn transfer_leader(context: &Context, to: Option<&str>) -> Result {
    let change = Change::begin(context).await?;
    let to = match to {
        Some(name) => change.find(name)?,
        None => best_follower(&change.group)?,
    };
    let start = Instant::now();
    let GroupReply::Leads(leader) = change.dfs.admin().change_group(GroupRequest::HandOver { to }).await? else {
        return Err(Failure::failed("unexpected reply from the namenodes"));
    };
    let name = change.name(leader);
    if context.out.json {
        let elapsed_ms = start.elapsed().as_millis() as u64;
        return context.out.object(json!({"leader": leader, "leader_name": name, "elapsed_ms": elapsed_ms}));
    }
    context.out.line(format!("{name} is the leader ({})", units::duration(start.elapsed())))
}

/// The first of the voters with the most complete log.
fn best_follower(group: &GroupStatus) -> Result<NodeId> {
    let followers = group.members.iter().filter(|member| Some(member.node) != group.leader);
    let able = followers.filter(|member| member.role == MemberRole::Voter && member.reachable);
    let best = able.max_by_key(|member| (member.matched_index, std::cmp::Reverse(member.node)));
    best.map(|member| member.node).ok_or_else(|| {
        Failure::failed("no other namenode can become the leader").hint("`dfs namenode list` shows the members")
    })
}

/// How long the command waits for a leader after a change. It is enough for two elections.
const LEADER: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(200);

/// A change about to be made.
struct Change {
    dfs: Dfs,
    group: GroupStatus,
    /// The locked directory of `dfs up`, if the cluster file belongs to it.
    local: Option<(FileLock, Layout)>,
}

impl Change {
    async fn begin(context: &Context) -> Result<Change> {
        let config = context.config()?;
        let layout = Layout::of(None, &context.global.cluster)?;
        let local = match layout.up_toml().exists() && layout.exists() {
            true => Some((layout.lock_folder()?, layout)),
            false => None,
        };
        let dfs = Dfs::connect(&config, Options::default()).await?;
        let group = dfs.admin().group_members().await?;
        if group.leader.is_none() {
            return Err(Failure::temporary("there is no leader, so the membership cannot be changed")
                .cause("a majority of the namenodes must be running; `dfs status` shows which are")
                .hint("if the majority is permanently lost, see `dfs namenode recover --help`"));
        }
        Ok(Change { dfs, group, local })
    }

    fn name(&self, node: NodeId) -> String {
        let member = self.group.members.iter().find(|member| member.node == node);
        member.filter(|member| !member.name.is_empty()).map_or(format!("namenode {node}"), |member| member.name.clone())
    }

    /// The members according to the leader. A follower's list may predate the change.
    async fn members_by_now(&self) -> Result<GroupStatus> {
        let end = Instant::now() + LEADER;
        loop {
            let group = self.dfs.admin().group_members().await;
            match group {
                Ok(group) if group.leader == Some(group.from) => return Ok(group),
                Err(error) if Instant::now() >= end => return Err(error.into()),
                Ok(_) if Instant::now() >= end => {
                    return Err(Failure::temporary("no leader has confirmed the new membership")
                        .hint("when a majority of the namenodes is running, repeat the command to resume the change"));
                }
                Ok(_) | Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    }

    /// By name, ID, host name or address.
    fn find(&self, name: &str) -> Result<NodeId> {
        let number = name.parse().ok().map(NodeId);
        let members = self.group.members.iter().map(|member| (member.node, member.name.clone(), Some(member.addr)));
        let found = node_names::find(name, &members.collect::<Vec<_>>())?;
        // A namenode that an earlier attempt has half removed can still be named by its ID.
        let used = number.filter(|node| self.group.used.contains(node));
        found.or(used).ok_or_else(|| {
            let names: Vec<_> = self.group.members.iter().map(|member| self.name(member.node)).collect();
            Failure::of(ErrorKind::NotFound, format!("there is no namenode `{name}`"))
                .hint(format!("the namenodes are {}", names.join(", ")))
        })
    }

    fn newcomer(&self, context: &Context, name: Option<String>, newcomer: Newcomer) -> Result<NamenodeAddr> {
        if let (&[addr, raft_addr], Some(id)) = (&newcomer.addrs[..], newcomer.id) {
            let name = name.ok_or_else(|| Failure::usage("give the new namenode's name before its addresses"))?;
            return Ok(NamenodeAddr { node: NodeId(id), name, addr, raft_addr });
        }
        let Some((_, layout)) = &self.local else {
            return Err(Failure::usage("a namenode can be created here only for a cluster of `dfs up`")
                .hint("to prepare a machine, run `dfs cluster add --namenode MACHINE`"));
        };
        let config = load_config(&layout.group_toml(GroupId::of_namenode(self.group.from)))?;
        let expected = Member::namenode(NodeId(namenodes::next_id(&self.group))).name();
        let is_half = |member: &GroupMember| member.role != MemberRole::Voter;
        let half_added = |name: &String| {
            self.group.members.iter().any(|member| member.name.eq_ignore_ascii_case(name) && is_half(member))
        };
        if let Some(name) = name.filter(|name| !name.eq_ignore_ascii_case(&expected) && !half_added(name)) {
            return Err(Failure::usage(format!("the next namenode must be named {expected}, not {name}"))
                .cause("names follow node IDs, and an ID is never reused")
                .hint(format!("omit the name, or use {expected}")));
        }
        namenodes::start_new(layout, &config, &self.group, context.global.log.as_deref())
    }

    async fn finish(self, context: &Context, request: GroupRequest, gone: Option<NodeId>, said: String) -> Result {
        let start = Instant::now();
        let new = match &request {
            GroupRequest::Add(new) | GroupRequest::Replace { new, .. } => Some(new.node),
            _ => None,
        };
        let mut done = self.dfs.admin().change_group(request).await.map_err(explained);
        if let Some(((_, layout), new)) = self.local.as_ref().zip(new)
            && layout.log(Member::namenode(new)).exists()
        {
            done = done.map_err(|failure| process::with_log(failure, layout, Member::namenode(new)));
        }
        self.conclude(context, gone.into_iter().chain(new), done.map(drop), said, start).await
    }

    /// Writes the current members into the files of a local cluster, and reports the outcome. Stops those of the
    /// `touched` namenodes that are not members.
    async fn conclude(
        self,
        context: &Context,
        touched: impl IntoIterator<Item = NodeId>,
        done: Result,
        said: String,
        start: Instant,
    ) -> Result {
        let group = self.members_by_now().await?;
        if let Some((_, layout)) = &self.local {
            let mut config = load_config(&layout.group_toml(GroupId::of_namenode(self.group.from)))?;
            namenodes::settle(layout, &mut config, &group, touched).await?;
            machines::update_keys(layout, &config)?;
        }
        done?;
        if self.local.is_none() {
            // The change has been made, even if it cannot be recorded in the files.
            if let Err(failure) = note_members(context, &group) {
                context.out.warning(format!("a cluster file still lists the old namenodes: {}", failure.message()));
            }
            context.out.note(
                "running nodes and clients save the new members within seconds; a client that next connects after all \
                 the namenodes that it knows are gone needs a new copy of its cluster file",
            );
        }
        if context.out.json {
            return context.out.object(object(&group));
        }
        context.out.say(format!("{said} ({})", units::duration(start.elapsed())))?;
        let voters = group.members.iter().filter(|member| member.role == MemberRole::Voter).count();
        if voters.is_multiple_of(2) {
            context.out.warning(format!(
                "{voters} namenodes tolerate no more failures than {}: add or remove one",
                voters - 1
            ));
        }
        Ok(())
    }
}

/// Writes the members into the cluster file and into those of the keys beside it.
/// `dfs cluster add` may be at work on the same file.
fn note_members(context: &Context, group: &GroupStatus) -> Result {
    let layout = Layout::of(None, &context.global.cluster)?;
    let _lock = layout.lock_folder()?;
    let mut config = context.config()?;
    config.namenodes = namenodes::addresses(group);
    config.save(&context.global.cluster)?;
    machines::update_keys(&layout, &config)
}

/// Adds a hint to the refusal of a change.
fn explained(error: dfs_client::Error) -> Failure {
    let hint = match error.kind {
        ErrorKind::InvalidArgument => "`dfs namenode list` shows the members and whether they are reachable",
        ErrorKind::Timeout | ErrorKind::Unavailable => "repeat the command to resume the change",
        _ => return error.into(),
    };
    Failure::from(error).hint(hint)
}

fn print(context: &Context, group: &GroupStatus) -> Result {
    if context.out.json {
        return context.out.object(object(group));
    }
    let mut table = Table::default();
    for member in &group.members {
        let name = if member.name.is_empty() { format!("node {}", member.node) } else { member.name.clone() };
        let state = match (group.leader == Some(member.node), member.reachable) {
            (true, _) => "leader",
            (false, true) => "follower",
            (false, false) => "unreachable",
        };
        let matched = member.matched_index.map_or(String::new(), |index| format!("entry {index}"));
        let addr = member.addr.to_string();
        table.row([name.as_str(), role(member.role), state, &addr, &matched]);
    }
    context.out.table(&table)?;
    let names = NodeNames::default().with_members(Some(group));
    match &group.change {
        Some(change) => context.out.say(format!("in progress: {}", names.in_text(change))),
        None => Ok(()),
    }
}

fn role(role: MemberRole) -> &'static str {
    match role {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Leaving => "leaving",
    }
}

/// As `list` and `status` show the group in JSON.
pub fn object(group: &GroupStatus) -> serde_json::Value {
    let members: Vec<_> = group
        .members
        .iter()
        .map(|member| {
            json!({
                "node": member.node, "name": member.name, "addr": member.addr, "raft_addr": member.raft_addr,
                "role": role(member.role), "reachable": member.reachable, "matched_index": member.matched_index,
                "leader": group.leader == Some(member.node),
            })
        })
        .collect();
    json!({
        "leader": group.leader, "term": group.term, "members": members, "change": group.change, "used": group.used,
        "state_check": group.checks.last().map(|check| json!({
            "index": check.index, "hash": check.hash.iter().map(|byte| format!("{byte:02x}")).collect::<String>(),
        })),
    })
}
