//! What is left to do when a majority of the namenodes has lost its disks for good.

use anyhow::{Context, ensure};
use dfs_proto::{NodeId, PeerIdentity, Role, Timestamp};
use dfs_rpc::{Home, Tls};

use crate::config::Config;
use crate::raft;

/// What a namenode that is not running knows of its group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Left {
    /// Names or numbers of the other members.
    pub others: Vec<String>,
    /// Where its log ends.
    pub last_index: u64,
    /// When the last thing was done that it knows of; there may be a few entries behind that.
    pub applied_at: Timestamp,
}

/// Looks who would be given up by `recover`. Changes nothing.
///
/// # Errors
/// When the namenode runs, its folder is damaged or another's, or it never took part in a group.
pub fn look(config: &Config) -> anyhow::Result<Left> {
    let home = own_folder(config)?;
    let raft::Left { others, last_index, applied_at } = raft::look(config.node, &home.contents())?;
    let name = |(id, member): (u64, raft::Member)| match member.name.is_empty() {
        true => format!("namenode {id}"),
        false => member.name,
    };
    Ok(Left { others: others.into_iter().map(name).collect(), last_index, applied_at })
}

/// Makes this namenode a group of its own, which begins when it is started. The others must not come back: two of them
/// would be a majority of the group that they remember, until they hear of this one.
///
/// # Errors
/// As `look`.
pub fn recover(config: &Config) -> anyhow::Result<()> {
    let home = own_folder(config)?;
    raft::go_alone(config.node, &config.member(), &home.contents())?;
    Ok(())
}

/// Unlocks and opens the data directory, or creates it, encrypted if the configuration says so.
pub fn create_or_open_directory(config: &Config, me: PeerIdentity) -> anyhow::Result<Home> {
    let prepared = config.encryption.prepare(&config.data_dir)?;
    prepared.create_or_open(&config.data_dir, me).context("cannot use the data directory")
}

/// The folder, locked: a running namenode has it.
pub fn own_folder(config: &Config) -> anyhow::Result<Home> {
    Home::open(&config.data_dir, own_identity(config)?).context("cannot use the data directory")
}

/// The identity in the namenode's certificate, if it matches the configuration.
pub fn own_identity(config: &Config) -> anyhow::Result<PeerIdentity> {
    config.check()?;
    let me = Tls::load(&config.tls).context("cannot load the TLS certificate")?.identity();
    ensure!(
        me.role == Role::Namenode && me.id == NodeId(config.node),
        "the certificate was issued to {me}, not to this node; check `node` and `tls` in the configuration"
    );
    Ok(me)
}
