//! Follows the revocation list, installs this namenode's renewed certificate, and rotates the capability secret.

use std::sync::Arc;
use std::time::Duration;

use dfs_meta::{chunk_keys, rows};
use dfs_proto::{NodeId, WireError};
use tokio_util::sync::CancellationToken;

use crate::namenode::Namenode;
use crate::server::keys;

const TICK: Duration = Duration::from_secs(1);

pub async fn run(namenode: Arc<Namenode>, shutdown: CancellationToken) {
    while shutdown.run_until_cancelled(tokio::time::sleep(TICK)).await.is_some() {
        if let Err(error) = step(&namenode).await {
            super::log_retry("cannot update the credentials", &error);
        }
    }
}

async fn step(namenode: &Namenode) -> Result<(), WireError> {
    namenode.credentials.set_revoked(namenode.read(rows::revoked)?);
    let tls = &namenode.credentials.tls;
    if let Some(pem) = keys::renewed(namenode, NodeId(namenode.config.node), tls.stored_expiry())? {
        tls.install(pem).await;
    }
    if namenode.leading().is_ok()
        && namenode.read(|view| chunk_keys::rotation_is_due(view, namenode.consensus.now()))?
    {
        keys::rotate(namenode).await?;
    }
    Ok(())
}
