//! Fills the empty data directory of a stopped namenode from a backup.

use std::collections::BTreeMap;
use std::fs;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use dfs_meta::machine::backup::confirmation::{CONFIRMATION_RULES, disable_keys};
use dfs_meta::machine::backup::full::{Homes, Stage};
use dfs_meta::machine::backup::{self, Restore};
use dfs_meta::machine::groups::group_of;
use dfs_meta::state::rows::confirmation::confirmed_keys;
use dfs_meta::state::rows::groups;
use dfs_proto::NodeId;
use dfs_proto::msg::backup::BackupManifest;
use dfs_proto::msg::confirmation::{ConfirmedKeys, NodeKeys};
use dfs_proto::msg::groups::GroupId;
use dfs_rpc::Tls;
use dfs_rpc::node_keys::certified_ms;

use super::file::Reader;
use crate::config::Config;
use crate::raft::{self, Member};
use crate::recover::{create_or_open_directory, own_identity};
use crate::store::files::{remove_dir, sync_dir};
use crate::store::state::StateStore;

/// The directory in which the stores are built, so that a failed restore leaves no state.
const STAGING: &str = "restoring";

pub struct Restored {
    pub manifest: BackupManifest,
    pub others: Vec<String>,
    pub keys: KeyState,
}

/// How a full restore disables keys.
#[derive(Clone, Copy)]
pub struct KeyPolicy {
    /// The only key of a client or an administrator that works until it confirms others.
    pub admin: NodeId,
    /// Without this, the keys of a backup from before [`CONFIRMATION_RULES`] stay valid.
    pub may_finalize: bool,
    /// The restore certifies the keys of all its nodes at this time or later. With `None`, they use their saved keys.
    pub cutoff_ms: Option<u64>,
}

/// What a restore has done with the keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum KeyState {
    Unchanged,
    Disabled,
    /// The restore had to finalize the upgrade to disable them.
    DisabledByFinalizing,
}

impl KeyPolicy {
    /// The keys that work, as far as that is known without the metadata.
    pub fn enabled(self) -> ConfirmedKeys {
        ConfirmedKeys { nodes: NodeKeys::since(self.cutoff_ms.unwrap_or(0)), ..ConfirmedKeys::only([self.admin]) }
    }

    fn apply(self, state: &StateStore, wanted: &Restore<'_>, homes: &Homes, mark: &[u8]) -> anyhow::Result<KeyState> {
        let KeyPolicy { admin, may_finalize, cutoff_ms } = self;
        let has_rules = state.read(|view| dfs_meta::machine::rules::hold(view, CONFIRMATION_RULES))?;
        if !has_rules && !may_finalize {
            return Ok(KeyState::Unchanged);
        }
        ensure!(
            !state.read(dfs_meta::state::rows::revoked)?.contains(&admin),
            "the administrator's key {admin} was revoked before the backup; give the ID of a valid one with --admin-key"
        );
        let mut enabled = self.enabled();
        if cutoff_ms.is_none() {
            enabled.nodes = saved_keys(state, wanted, homes)?;
        }
        let changes = state.read(|view| disable_keys(view, wanted, &enabled))?;
        state.latest().write(&changes, mark, None)?;
        Ok(if has_rules { KeyState::Disabled } else { KeyState::DisabledByFinalizing })
    }
}

/// Keeps the saved keys of the restored nodes only. Group 0 decides, and the other groups copy its list.
fn saved_keys(state: &StateStore, wanted: &Restore<'_>, homes: &Homes) -> anyhow::Result<NodeKeys> {
    let earlier = state.read(confirmed_keys)?.nodes;
    if !group_of(&state.read(dfs_meta::state::rows::totals)?).is_first() {
        return Ok(earlier);
    }
    let listed = state.read(groups::list)?.into_iter().flat_map(|group| group.namenodes).map(|contact| contact.node);
    let of_other_groups = listed.filter(|node| !GroupId::of_namenode(*node).is_first());
    let restored = wanted.namenodes.iter().chain(&homes.datanodes).copied().chain(of_other_groups);
    let time = wanted.now.max(wanted.taken);
    Ok(earlier.keeping(restored, time.secs.max(0) as u64 * 1000 + u64::from(time.nanos) / 1_000_000))
}

/// Restores a backup into this namenode. The other members of the new group are the other voters of the backup, or none
/// with `alone`. They must start with empty data directories. With `homes`, the datanodes have only what the restore of
/// a full backup gives them.
///
/// # Errors
/// A [`BackupError`](super::BackupError) if the backup cannot be read. Also if it belongs to another cluster, or if the
/// namenode is running or has metadata.
pub fn restore(
    config: &Config,
    input: impl Read,
    alone: bool,
    homes: Option<&Homes>,
    policy: Option<KeyPolicy>,
) -> anyhow::Result<Restored> {
    let me = own_identity(config)?;
    let mut reader = Reader::new(input)?;
    let manifest = reader.manifest.clone();
    let name = &config.name;
    ensure!(
        manifest.cluster == me.cluster,
        "the backup belongs to cluster {}, but {name} belongs to cluster {}",
        manifest.cluster,
        me.cluster
    );
    let members = members(config, &manifest, alone)?;
    let data_dir = create_or_open_directory(config, me)?;
    let dir = &data_dir.contents();
    let has_snapshot = fs::read_dir(dir.join("snapshots")).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(
        !has_snapshot && StateStore::open(&dir.join("state"))?.mark()?.is_none(),
        "{name} already has metadata in {}; if it is intact, use `dfs namenode recover`, which loses less; otherwise \
         move that directory away",
        config.data_dir.display()
    );
    let staging = dir.join(STAGING);
    remove_dir(&staging)?;
    let built = build(&staging, &mut reader, config, &members, homes, policy)
        .and_then(|built| install(&staging, dir).map(|()| built));
    let removed = remove_dir(&staging);
    let keys = built?;
    removed?;
    let others = members.into_iter().filter(|(id, _)| *id != config.node).map(|(_, member)| member.name);
    Ok(Restored { manifest, others: others.collect(), keys })
}

fn members(config: &Config, manifest: &BackupManifest, alone: bool) -> anyhow::Result<BTreeMap<u64, Member>> {
    let mut members = BTreeMap::new();
    for node in manifest.namenodes.iter().filter(|_| !alone) {
        let member = Member { addr: node.addr, name: node.name.clone(), raft_addr: Some(node.raft_addr) };
        members.insert(node.node.0, member);
    }
    let names: Vec<_> = manifest.namenodes.iter().map(|node| node.name.as_str()).collect();
    ensure!(
        alone || members.contains_key(&config.node),
        "{} is not among the namenodes of the backup ({}); restore one of those, or pass --alone",
        config.name,
        names.join(", ")
    );
    members.insert(config.node, config.member());
    Ok(members)
}

fn build(
    dir: &Path,
    reader: &mut Reader<impl Read>,
    config: &Config,
    members: &BTreeMap<u64, Member>,
    homes: Option<&Homes>,
    policy: Option<KeyPolicy>,
) -> anyhow::Result<KeyState> {
    let now = raft::machine_time();
    let mark = raft::found_group(config.node, members, &reader.manifest, now.max(reader.manifest.taken), dir)?;
    let state = StateStore::open(&dir.join("state"))?;
    while let Some(rows) = reader.next_rows()? {
        state.latest().write(&rows, &mark, None)?;
    }
    let (group, own) =
        (group_of(&state.read(dfs_meta::state::rows::totals)?), GroupId::of_namenode(NodeId(config.node)));
    ensure!(group == own, "the backup belongs to metadata group {group}, but {} belongs to group {own}", config.name);
    require_current_roots(config, &state)?;
    let namenodes: Vec<_> = members.keys().copied().map(NodeId).collect();
    let BackupManifest { name, taken, .. } = &reader.manifest;
    let wanted = Restore { name, taken: *taken, now, namenodes: &namenodes, secret: rand::random() };
    let mut next = Some(Stage::FIRST);
    while let Some(stage) = next {
        let changes;
        (changes, next) = state.read(|view| match homes {
            Some(homes) => stage.run(view, &wanted, homes),
            None => Ok((backup::restore(view, &wanted)?, None)),
        })?;
        state.latest().write(&changes, &mark, None)?;
    }
    let keys = match policy.zip(homes) {
        Some((policy, homes)) => policy.apply(&state, &wanted, homes, &mark)?,
        None => KeyState::Unchanged,
    };
    require_enabled_key(config, &state)?;
    state.sync()?;
    Ok(keys)
}

/// The other nodes would refuse this namenode, so the group might never elect a leader that could confirm it.
fn require_enabled_key(config: &Config, state: &StateStore) -> anyhow::Result<()> {
    let path = &config.tls.cert;
    let pem = fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    ensure!(
        state.read(confirmed_keys)?.nodes.admits(NodeId(config.node), certified_ms(&pem)),
        "an earlier restore has disabled the key of {}; use the namenode's current files, or move its directory away \
         and run `dfs cluster restore`, which certifies a new key",
        path.display()
    );
    Ok(())
}

/// An outdated copy of a namenode's files would make it trust a retired authority again.
fn require_current_roots(config: &Config, state: &StateStore) -> anyhow::Result<()> {
    let (oldest, _) = Tls::load(&config.tls)?.generations().roots;
    ensure!(
        state.read(dfs_meta::state::rows::rotation::roots)?.is_none_or(|row| row.span.0 <= oldest),
        "{} has a certificate authority that was retired before the backup; use the current copy of the namenode's files, \
         or if that is lost, run `dfs cluster rotate-ca offline --accept-outage` on this copy of the cluster's directory",
        config.tls.ca.display()
    );
    Ok(())
}

/// The state comes last. Until then the namenode refuses to start, because its log begins after its state ends, and the
/// restore can be repeated.
fn install(staging: &Path, dir: &Path) -> anyhow::Result<()> {
    for store in ["log", "state"] {
        let target = dir.join(store);
        remove_dir(&target)?;
        fs::rename(staging.join(store), &target).with_context(|| format!("cannot create {}", target.display()))?;
        sync_dir(dir)?;
    }
    Ok(())
}
