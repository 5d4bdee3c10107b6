//! Follows the revocation list, installs this namenode's new roots and certificate, and replaces the secrets.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::machine::chunk_keys;
use dfs_proto::WireError;

use super::driver::{RunsOn, Step, Worker};
use crate::namenode::Namenode;
use crate::server::{keys, rotation, secrets};

#[derive(Default)]
pub struct Keys;

impl Worker for Keys {
    const INTERVAL: Duration = Duration::from_secs(1);
    const RUNS_ON: RunsOn = RunsOn::EveryNamenode;
    const FAILURE: &'static str = "cannot update the credentials";

    async fn step(&mut self, namenode: &Arc<Namenode>) -> Result<Step, WireError> {
        namenode.follow_revocations()?;
        namenode.follow_confirmed_keys()?;
        let tls = &namenode.process.credentials.tls;
        let updates = rotation::updates(namenode, tls.identity().id, tls.generations(), tls.stored_expiry())?;
        tls.apply_updates(updates.roots, updates.certificate).await;
        if namenode.leading().is_err() {
            return Ok(Step::Idle);
        }
        // A namenode may have been revoked before the upgrade was finalized, or by a leader that then failed.
        secrets::separate(namenode).await?;
        if namenode.read(|view| chunk_keys::rotation_is_due(view, namenode.consensus.now()))? {
            keys::rotate(namenode).await?;
        }
        Ok(Step::Idle)
    }
}
