//! Offline recovery after a majority of the namenodes has lost its disks for good, and the helpers that open a stopped
//! namenode's data directory.
//!
//! The recovery makes one survivor a group of its own. It holds the directory's lock, so it fails while the namenode
//! runs.

use anyhow::{Context, ensure};
use dfs_proto::{NodeId, PeerIdentity, Role};
use dfs_rpc::{DataDir, Tls};

use crate::config::Config;
use crate::raft::{self, Left};

/// Reports which members `recover` would remove. Changes nothing.
///
/// # Errors
/// If the namenode is running, if its directory is damaged or belongs to another node, or if it has never been in a
/// group.
pub fn look(config: &Config) -> anyhow::Result<Left> {
    let data_dir = own_folder(config)?;
    Ok(raft::look(config.node, &data_dir.contents())?)
}

/// Makes this namenode a group of its own, from its next start on. The other members must not return: two of them would
/// form a majority of the old group until they heard from this one.
///
/// # Errors
/// As `look`.
pub fn recover(config: &Config) -> anyhow::Result<()> {
    let data_dir = own_folder(config)?;
    raft::go_alone(config.node, &config.member(), &data_dir.contents())?;
    Ok(())
}

/// Unlocks and opens the data directory, or creates it, encrypted if the configuration says so.
pub fn create_or_open_directory(config: &Config, me: PeerIdentity) -> anyhow::Result<DataDir> {
    let prepared = config.encryption.prepare(&config.data_dir)?;
    prepared.create_or_open(&config.data_dir, me).context("cannot use the data directory")
}

/// Opens and locks the data directory. Fails if a running namenode holds the lock.
pub fn own_folder(config: &Config) -> anyhow::Result<DataDir> {
    DataDir::open(&config.data_dir, own_identity(config)?).context("cannot use the data directory")
}

/// The identity in the namenode's certificate, if it matches the configuration.
pub fn own_identity(config: &Config) -> anyhow::Result<PeerIdentity> {
    config.check()?;
    Ok(own_tls(config)?.identity())
}

/// Loads the certificate, and refuses one that was issued to another node.
pub fn own_tls(config: &Config) -> anyhow::Result<Tls> {
    let tls = Tls::load(&config.tls).context("cannot load the TLS certificate")?;
    let me = tls.identity();
    ensure!(
        me.role == Role::Namenode && me.id == NodeId(config.node),
        "the certificate was issued to {me}, not to this node; check `node` and `tls` in the configuration"
    );
    Ok(tls)
}
