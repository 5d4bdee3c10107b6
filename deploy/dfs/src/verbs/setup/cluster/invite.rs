//! `dfs cluster invite`: chooses the nodes or the client key that `dfs join` sets up.

use std::collections::BTreeSet;
use std::time::Duration;

use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::Layout;
use dfs_cli::node_names::NOWHERE;
use dfs_cli::{certificates, cluster_status, groups};
use dfs_client::api::groups::group_of;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::keys::KeyInfo;
use dfs_proto::{NodeId, PeerIdentity};
use tokio::time::timeout;

use super::keys::{self, Access};
use crate::invitation::holders::{self, Holder};
use crate::invitation::messages::{Files, Offered};
use crate::invitation::server::{Flags, Invitation, Issuer, Known};
use crate::machines;

#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs cluster invite                   every machine that has not joined yet
  dfs cluster invite 10.0.0.5          one machine, after `dfs cluster add`
  dfs cluster invite --client laptop --read-only --subtree /pub",
    after_help = "\
Keep the command running until the machines have joined: it signs their
certificates. Anyone who has a token can use it, so pass it on privately."
)]
pub struct Args {
    /// Machines as `dfs cluster new` or `add` named them; default: all with a node that has not joined
    #[arg(value_name = "MACHINE", conflicts_with = "client")]
    machines: Vec<String>,
    #[command(flatten)]
    flags: Flags,
    /// Do not require a leader to confirm that the nodes are new; two machines must never run the same node
    #[arg(long, conflicts_with = "client")]
    assume_new: bool,
    /// Invite a client instead, and give its key this name
    #[arg(long, value_name = "NAME", value_parser = keys::parse_name)]
    client: Option<String>,
    #[command(flatten, next_help_heading = "Options for --client")]
    access: Access,
}

/// The first machines are invited before the cluster runs.
const SURVEY_DEADLINE: Duration = Duration::from_secs(3);
/// Long enough for an election.
const LEADER_DEADLINE: Duration = Duration::from_secs(15);
const POLL: Duration = Duration::from_millis(200);

pub async fn run(context: &Context, args: Args) -> Result {
    match &args.client {
        Some(name) => client(context, name, &args).await,
        None if args.access.is_given() => Err(Failure::usage("the options of a key need --client NAME")),
        None => nodes(context, &args).await,
    }
}

async fn nodes(context: &Context, args: &Args) -> Result {
    let layout = super::of_machines(context)?;
    let config = load_config(&layout.cluster_toml())?;
    let mut holders = holders::nodes(&layout, &config);
    if let Some(name) = args.machines.iter().find(|name| holders.iter().all(|node| node.machine != **name)) {
        return Err(Failure::usage(format!("the cluster's directory has no machine `{name}`"))
            .hint("prepare a machine with `dfs cluster add`, or invite a client with --client NAME"));
    }
    holders.retain(|node| args.machines.is_empty() || args.machines.contains(&node.machine));
    let Survey { members, retired } = Box::pin(Survey::take(&layout, &config, &holders, args.assume_new)).await?;
    // A second key for a node that has run would let two machines be that node.
    let is_new = |node: &Holder| !node.has_joined() && !members.contains(&node.id());
    holders.retain(|node| !retired.contains(&node.id()) && (is_new(node) || !args.machines.is_empty()));
    if holders.is_empty() {
        return Err(Failure::usage("there is no node to invite: all have joined or were removed")
            .hint("prepare a machine with `dfs cluster add`, or name one whose `dfs join` was interrupted"));
    }
    let mut invitation = Invitation::default();
    holders.iter().try_for_each(|node| invitation.add(node, is_new(node)))?;
    invitation.serve(context, &layout, &config, &args.flags, Known { layout: &layout, holders }).await?;
    if members.is_empty() {
        context.out.note("Next, for a new cluster: `dfs cluster form`");
    }
    context.out.note("back up the cluster's directory again: renewals need the certificates in it");
    Ok(())
}

/// What the cluster knows about its nodes, as far as it answers.
#[derive(Default)]
struct Survey {
    members: BTreeSet<NodeId>,
    retired: BTreeSet<NodeId>,
}

impl Survey {
    async fn take(layout: &Layout, config: &ClusterConfig, nodes: &[Holder], assume_new: bool) -> Result<Survey> {
        let removed = config.datanodes.iter().filter(|node| node.addr == NOWHERE);
        let mut survey = Survey { retired: removed.map(|node| node.id).collect(), ..Survey::default() };
        for group in nodes.iter().map(|node| GroupId::of_namenode(node.id())).collect::<BTreeSet<_>>() {
            let dfs = Dfs::connect(&load_config(&layout.group_toml(group))?, Options::default()).await?;
            // A node that was installed over SSH has left no trace in the directory.
            let doubtful = nodes.iter().filter(|node| GroupId::of_namenode(node.id()) == group && !node.has_joined());
            let doubtful: Vec<_> = doubtful
                .filter(|node| !survey.retired.contains(&node.id()))
                .map(|node| node.stored.name.as_str())
                .collect();
            if assume_new || doubtful.is_empty() || is_unformed(layout, config, group).await {
                let _ = timeout(SURVEY_DEADLINE, survey.ask(&dfs)).await;
                continue;
            }
            let insist = async {
                while survey.ask(&dfs).await.is_err() {
                    tokio::time::sleep(POLL).await;
                }
            };
            timeout(LEADER_DEADLINE, insist).await.map_err(|_| {
                Failure::temporary(format!("no leader can confirm that these nodes are new: {}", doubtful.join(", ")))
                    .hint("check `dfs status`; if these nodes have never run, pass --assume-new")
            })?;
        }
        if !survey.members.is_empty() {
            machines::note_formed(layout)?;
        }
        Ok(survey)
    }

    async fn ask(&mut self, dfs: &Dfs) -> Result {
        let (status, group) = (cluster_status::ask_leader(dfs).await?, dfs.admin().group_members().await?);
        self.members.extend(group.members.iter().map(|member| member.node));
        self.members.extend(status.datanodes.iter().map(|node| node.node));
        self.retired.extend(group.used.iter().filter(|id| !self.members.contains(id)).chain(&status.removed));
        self.retired.extend(dfs.admin().revoked_keys().await?);
        Ok(())
    }
}

/// Whether a metadata group is known never to have had a leader.
async fn is_unformed(layout: &Layout, config: &ClusterConfig, group: GroupId) -> bool {
    if group.is_first() {
        return layout.unformed().exists();
    }
    let listed = timeout(LEADER_DEADLINE, groups::list(config, Options::default())).await;
    matches!(listed, Ok(Ok(others)) if others.iter().all(|other| group_of(other) != group))
}

async fn client(context: &Context, name: &str, args: &Args) -> Result {
    let (layout, config) = keys::with_authority(context)?;
    let mut invitation = Invitation::default();
    if let Some(holder) = stored_key(&layout, &config, name).filter(|key| key.has_joined() && !args.access.is_given()) {
        let dfs = Dfs::connect(&config, Options::default()).await?;
        if let Ok(Ok(revoked)) = timeout(SURVEY_DEADLINE, dfs.admin().revoked_keys()).await
            && revoked.contains(&holder.id())
        {
            return Err(Failure::usage(format!("the key {name} was revoked")).hint("give the new key another name"));
        }
        context.out.note(format!("{name} has joined before, so this token only updates the files of the same key"));
        invitation.add(&holder, false)?;
        let issuer = Known { layout: &layout, holders: vec![holder] };
        return invitation.serve(context, &layout, &config, &args.flags, issuer).await;
    }
    machines::key_folder(&layout, name)?;
    if certificates::find(&layout.dir, config.cluster).iter().any(|stored| stored.name == name) {
        return Err(
            Failure::usage(format!("a node or key is already named {name}")).hint("give the new key another name")
        );
    }
    let info = args.access.describe(context, &config, name).await?;
    keys::warn_if_unrestricted(context, &info);
    let identity = PeerIdentity { cluster: config.cluster, role: info.role, id: info.id };
    let offered = Offered { name: name.to_owned(), identity, required_key: None, place: None };
    invitation.machines.insert(name.to_owned(), vec![offered]);
    let issuer = NewKey { context, layout: &layout, config: &config, access: &args.access, info, certificate: None };
    invitation.serve(context, &layout, &config, &args.flags, issuer).await
}

fn stored_key(layout: &Layout, config: &ClusterConfig, name: &str) -> Option<Holder> {
    let path = layout.dir.join(name).join("client.pem");
    let stored = certificates::find(&layout.dir, config.cluster).into_iter().find(|stored| stored.path == path)?;
    Some(Holder { machine: name.to_owned(), stored })
}

/// Creates the key's record and directory only when the token is used.
struct NewKey<'a> {
    context: &'a Context,
    layout: &'a Layout,
    config: &'a ClusterConfig,
    access: &'a Access,
    info: KeyInfo,
    /// Kept for a second attempt, because the cluster accepts only an identical record again.
    certificate: Option<String>,
}

impl Issuer for NewKey<'_> {
    async fn grant(&mut self, id: NodeId, key: &[u8]) -> Result<Files> {
        let authority = self.access.authority(self.context, self.layout)?;
        if let Some(holder) = stored_key(self.layout, self.config, &self.info.name).filter(|holder| holder.id() == id) {
            return holder.grant(&authority, key, None);
        }
        let folder = machines::key_folder(self.layout, &self.info.name)?;
        let certificate = self.certificate.get_or_insert(authority.certify(self.info.role, id, key)?).clone();
        self.access.register(self.context, self.config, &mut self.info, &certificate).await?;
        machines::save_certificate(&folder, self.config, &authority, &certificate)?;
        Ok(Files { certificate, config: holders::read(&folder.join("cluster.toml"))?, unit: String::new() })
    }
}
