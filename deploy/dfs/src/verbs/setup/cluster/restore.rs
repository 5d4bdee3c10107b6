//! `dfs cluster restore`: the administrator's part of a restore. `JOIN.md`, section 5, has the rules.

mod old_keys;
mod outcome;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::layout::{Layout, Member};
use dfs_cli::node_names::{NOWHERE, NodeNames};
use dfs_cli::{certificates, groups};
use dfs_client::api::groups::group_of;
use dfs_client::{ClusterConfig, Dfs, Options};
use dfs_proto::msg::backup::SafeMode;
use dfs_proto::{NodeId, Role};
use dfs_rpc::pki::joining::certified_key;
use serde::{Deserialize, Serialize};

use self::outcome::Outcome;
use self::source::{Part, Source};
use super::keys::own_key;
use crate::backup_file::keyring::{KeyFile, Keyring};
use crate::invitation::holders::{self, Holder};
use crate::invitation::messages::{Files, Restore};
use crate::invitation::server::{Flags, Invitation, Issuer, Known};
use crate::verbs::recovery::backup::full::restore::warn_of_keys;
use crate::verbs::recovery::safe_mode;
use crate::{durable, machines};

#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs cluster restore /var/backups/dfs             all namenodes are lost
  dfs cluster restore offsite.toml -i backup.key   all machines are lost",
    after_help = "\
Run the printed commands on the machines at the same time. After an
interruption, repeat this command and theirs. Nothing is deleted: the cluster
stays read-only until you run `dfs safe-mode leave`."
)]
pub struct Args {
    /// A metadata backup, or a directory whose newest one to use; with -i, the file that describes a repository of full
    /// backups
    #[arg(value_name = "BACKUP")]
    backup: PathBuf,
    /// Restore a full backup with the secret key in this file; also fetches the cluster's directory if it is absent
    #[arg(short = 'i', long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// The full backup [default: the newest]
    #[arg(long, value_name = "NAME", requires = "identity")]
    from: Option<String>,
    /// Machines that are gone and will never start again; the others take their data from a full backup
    #[arg(long, value_name = "MACHINE", value_delimiter = ',')]
    without: Vec<String>,
    /// Machines without a namenode that have lost their system disk but kept their data disks; they get tokens too
    #[arg(long, value_name = "MACHINE", value_delimiter = ',', conflicts_with = "identity")]
    reinstalled: Vec<String>,
    /// Restore only the first remaining namenode, and retire the others, which you must disable
    #[arg(long)]
    alone: bool,
    /// Do not fail because the metadata backup predates a full restore or another recovery
    #[arg(long, conflicts_with = "identity")]
    before_full_restore: bool,
    #[command(flatten)]
    key: KeyFile,
    #[command(flatten)]
    flags: Flags,
}

/// After this time the command stops waiting for the datanodes that have not reported.
const REPORT_WAIT: Duration = Duration::from_secs(120);
const RECORD: &str = "restore.json";

/// Lets a repeated command continue the same restore.
#[derive(Serialize, Deserialize)]
struct Record {
    restore: Restore,
    namenodes: Vec<NodeId>,
    finished: BTreeSet<String>,
    /// The nodes that have lost their keys and got new ones.
    rekeyed: BTreeSet<String>,
}

struct Restoring<'a> {
    known: Known<'a>,
    record: Record,
}

impl Restoring<'_> {
    fn save(&self) -> Result {
        durable::save(&self.known.layout.dir.join(RECORD), &self.record)
    }
}

impl Issuer for Restoring<'_> {
    async fn grant(&mut self, holder: NodeId, key: &[u8]) -> Result<Files> {
        let stored = self.known.holders.iter().filter(|it| it.id() == holder).map(|it| &it.stored);
        let rekeyed = stored.filter(|stored| certified_key(&stored.pem).as_deref() != Some(key));
        self.record.rekeyed.extend(rekeyed.map(|stored| stored.name.clone()));
        self.save()?;
        self.known.certify(holder, key, Some(&self.record.restore))
    }

    fn finished(&mut self, machine: &str) -> Result {
        self.record.finished.insert(machine.to_owned());
        self.save()
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let mut source = match &args.identity {
        Some(identity) => Source::full(context, &args.backup, identity, args.from.as_deref()).await?,
        None => Source::metadata(context, &args.backup, &Keyring::new(context, &args.key)?).await?,
    };
    let is_local = |layout: Layout| layout.up_toml().exists();
    let layout = super::of_machines(context).map_err(|failure| {
        match Layout::of(None, &context.global.cluster).is_ok_and(is_local) {
            true => {
                failure.hint("run `dfs down`, and restore nn1 with `dfs backup restore` or `dfs backup full restore`")
            }
            false => failure,
        }
    })?;
    machines::note_formed(&layout)?;
    let is_unfinished = durable::load::<Record>(&layout.dir.join(RECORD))?.is_some_and(|it| !it.namenodes.is_empty());
    let (mut restored, mut running) = (Vec::new(), Vec::new());
    let states = futures::future::join_all(source.parts.iter().map(|part| ask_safe_mode(&part.config))).await;
    for (part, state) in std::mem::take(&mut source.parts).into_iter().zip(states) {
        let is_needed = match state {
            Ok(None) => {
                running.push(group_of(&part.config));
                continue;
            }
            Ok(Some(state)) => state.backup != source.name || is_unfinished,
            Err(failure) if failure.exit == Exit::Temporary => true,
            Err(failure) => return Err(failure),
        };
        restored.push(part.config.clone());
        source.parts.extend(is_needed.then_some(part));
    }
    if restored.is_empty() {
        return Err(Failure::failed("the cluster is running, and a restore would discard its newer changes")
            .hint("to go back to the backup anyway, stop all namenodes first"));
    }
    if let Some(group) = running.first().filter(|_| args.identity.is_some() && !source.parts.is_empty()) {
        return Err(Failure::failed(format!(
            "metadata group {group} is running, and a full restore replaces all groups"
        ))
        .hint("restore the lost groups from a metadata backup, or stop all namenodes first"));
    }
    for group in running {
        context.out.warning(format!("metadata group {group} is running, so it is not restored"));
    }
    if !source.parts.is_empty() || !args.reinstalled.is_empty() {
        invite(context, &layout, &args, source).await?;
    }
    let first = load_config(&layout.cluster_toml())?;
    let removed: Vec<_> = first.datanodes.iter().filter(|node| node.addr == NOWHERE).collect();
    let left_out = holders::nodes(&layout, &first).into_iter().filter(|node| args.without.contains(&node.machine));
    let absent: Vec<_> = left_out.map(|node| node.id()).chain(removed.iter().map(|node| node.id)).collect();
    let mut outcomes = Vec::new();
    context.out.note("Waiting for the datanodes' reports ...");
    for config in &restored {
        let outcome = Box::pin(Outcome::of(config, &absent)).await.map_err(|failure| {
            failure.hint("check `journalctl -u 'dfs-*'` on the namenodes' machines, then repeat this command")
        })?;
        for node in removed.iter().filter(|node| outcome.unreported.contains(&node.id)) {
            context.out.warning(format!(
                "{} was removed after the backup, so it will not report; check `dfs fsck`, run \
                 `dfs safe-mode leave --force`, and remove it again",
                node.name
            ));
        }
        outcomes.push(outcome);
        let of_group = context.for_group(config.clone());
        Box::pin(safe_mode::run(&of_group, safe_mode::Args::default())).await?;
        of_group.out.flush()?;
    }
    if args.identity.is_some() {
        let confirmed = certificates::confirmed(&Dfs::connect(&restored[0], Options::default()).await?).await?;
        warn_of_keys(context, confirmed.clients.is_some().then_some(own_key(&restored[0])?));
    }
    context.out.note("S3 access keys stay disabled until you confirm them; see `dfs s3 key list`");
    context.out.note("back up the cluster's directory again: renewals need the certificates in it");
    if !args.before_full_restore && outcomes.iter().any(|outcome| outcome.is_outdated) {
        return Err(safe_mode::outdated("run `dfs safe-mode leave --discard-newer`"));
    }
    let names = NodeNames::new(&first);
    outcomes.iter().try_for_each(|outcome| outcome.require_data(&names, args.identity.is_some()))
}

async fn ask_safe_mode(config: &ClusterConfig) -> Result<Option<SafeMode>> {
    let dfs = Dfs::connect(config, Options::default()).await?;
    // A leader that has lost its majority still reports its safe mode, but does not answer this request.
    groups::promptly(group_of(config), dfs.admin().revoked_keys()).await?;
    groups::promptly(group_of(config), dfs.admin().safe_mode()).await
}

async fn invite(context: &Context, layout: &Layout, args: &Args, source: Source) -> Result {
    let config = load_config(&layout.cluster_toml())?;
    let mut nodes = holders::nodes(layout, &config);
    let cutoff_ms = certificates::cutoff_ms(nodes.iter().map(|node| &node.stored));
    if let Some(name) =
        args.without.iter().chain(&args.reinstalled).find(|name| nodes.iter().all(|node| node.machine != **name))
    {
        return Err(Failure::usage(format!("the cluster's directory has no machine `{name}`")));
    }
    let is_removed = |id| config.datanodes.iter().any(|node| node.id == id && node.addr == NOWHERE);
    nodes.retain(|node| !args.without.contains(&node.machine) && !is_removed(node.id()));

    let is_full = source.repository.is_some();
    let mut invitation = Invitation {
        repository: source.repository,
        key_service: source.key_service,
        disks: source.disks,
        ..Invitation::default()
    };
    let (mut namenodes, mut seeds) = (Vec::new(), Vec::new());
    for part in source.parts {
        let members = choose_namenodes(&part, &nodes, args.alone)?;
        let mut others: BTreeMap<_, _> = part.config.namenodes.iter().map(|node| (node.id, &node.name)).collect();
        others.extend(part.namenodes.iter().map(|node| (node.node, &node.name)));
        others.retain(|id, _| !members.contains(id));
        for name in others.values() {
            context.out.warning(format!("{name} is not restored, and must never run with its old data"));
        }
        invitation.backups.extend(part.file.map(|file| (members[0], file)));
        seeds.push(members[0]);
        namenodes.extend(members);
    }
    // A datanode loses its key together with the namenode on the same system disk.
    let hosts: Vec<_> = nodes.iter().filter(|it| namenodes.contains(&it.id())).map(|it| it.machine.clone()).collect();
    let taken_ms = u64::try_from(source.taken.as_millis()).unwrap_or(0);
    let has_joined_later = |node: &Holder| node.has_joined() && node.stored.certified_ms() > taken_ms;
    nodes.retain(|node| match node.role() {
        Role::Namenode => namenodes.contains(&node.id()),
        _ if is_full && (source.datanodes.contains(&node.id()) || has_joined_later(node)) => true,
        // The node was revoked or removed, or its machine was only prepared and may not exist.
        _ if is_full => {
            context.out.note(format!("{} is not in the backup; if it is new, invite it afterwards", node.stored.name));
            false
        }
        _ => hosts.contains(&node.machine) || args.reinstalled.contains(&node.machine),
    });
    let without: Vec<_> = source.datanodes.into_iter().filter(|id| nodes.iter().all(|node| node.id() != *id)).collect();
    for node in without.iter().copied().filter_map(Member::of_node) {
        context.out.note(format!("{} is not restored; the other datanodes take its data", node.name()));
    }
    let admin = own_key(&config)?;
    let restore = Restore {
        id: rand::random(),
        backup: source.name,
        is_full,
        seeds,
        alone: args.alone,
        without,
        admin,
        cutoff_ms,
    };

    let path = layout.dir.join(RECORD);
    let is_same = |old: &Record| {
        old.namenodes == namenodes
            && old.restore == Restore { id: old.restore.id, cutoff_ms: old.restore.cutoff_ms, ..restore.clone() }
    };
    let earlier: Option<Record> = durable::load(&path)?;
    let rekeyed = earlier.as_ref().map(|record| record.rekeyed.clone()).unwrap_or_default();
    let record = earlier.filter(is_same).unwrap_or(Record { restore, namenodes, finished: BTreeSet::new(), rekeyed });
    for machine in &record.finished {
        context.out.note(format!("{machine} has finished, according to {RECORD} in the cluster's directory"));
    }
    let invited: Vec<_> = nodes.iter().map(Holder::id).collect();
    nodes.retain(|node| !record.finished.contains(&node.machine));
    nodes.iter().try_for_each(|node| invitation.add(node, true))?;
    invitation.restore = Some(record.restore.clone());
    context.out.note("Run these commands at the same time, because they wait for each other.");
    let started_ms = record.restore.cutoff_ms;
    let issuer = Restoring { known: Known { layout, holders: nodes }, record };
    invitation.serve(context, layout, &config, &args.flags, issuer).await?;
    if !is_full {
        let rekeyed = durable::load::<Record>(&path)?.map(|record| record.rekeyed).unwrap_or_default();
        let (mut nodes, mut left_out) = (holders::nodes(layout, &config), holders::nodes(layout, &config));
        nodes.retain(|node| invited.contains(&node.id()));
        left_out.retain(|node| args.without.contains(&node.machine));
        Box::pin(old_keys::disable(context, &config, &nodes, rekeyed)).await;
        Box::pin(old_keys::disable_left_out(context, &config, &left_out, started_ms)).await;
    }
    fs::remove_file(&path).map_err(|error| Failure::local(&path, &error))
}

/// Never empty. The first one reads the backup.
fn choose_namenodes(part: &Part, nodes: &[Holder], alone: bool) -> Result<Vec<NodeId>> {
    let is_current = |id: &NodeId| part.config.namenodes.iter().any(|node| node.id == *id);
    let is_member = |id: &NodeId| part.namenodes.iter().any(|node| node.node == *id);
    let current = nodes.iter().map(Holder::id).filter(is_current);
    let (chosen, needed): (Vec<_>, _) = match alone {
        true => (current.take(1).collect(), 1),
        false => (current.filter(is_member).collect(), part.namenodes.len() / 2 + 1),
    };
    if chosen.len() < needed {
        let (left, all, group) = (chosen.len(), part.namenodes.len(), group_of(&part.config));
        let absent = part.namenodes.iter().filter(|node| !chosen.contains(&node.node));
        let absent: Vec<_> = absent.map(|node| format!("{} at {}", node.name, node.addr.ip())).collect();
        return Err(Failure::usage(format!(
            "metadata group {group} needs a majority of the backup's namenodes, but has {left} of {all}"
        ))
        .cause(format!("the cluster's directory lacks these, or --without names their machines: {}", absent.join(", ")))
        .hint(match nodes.iter().any(|node| is_current(&node.id())) {
            true => "restore one namenode with --alone, and add others afterwards",
            false => "give another machine the address of one of them, and leave that out of --without",
        }));
    }
    Ok(chosen)
}
