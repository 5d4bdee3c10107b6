//! The keys that `dfs backup full restore-keys` makes for the nodes. `client/backup/FORMAT.md`, section 5.1.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dfs_backup::Repository;
use dfs_cli::certificates::{self, Stored, confirmed};
use dfs_cli::context::{Context, load_config};
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::PKI;
use dfs_client::{Dfs, Options};
use dfs_proto::Role;
use dfs_rpc::pki::joining::{new_key, public_key};
use dfs_rpc::pki::{self, Authority};
use serde::{Deserialize, Serialize};

use crate::durable;

const RECORD: &str = "new-key.json";

/// Long enough for an election.
const PROBE_DEADLINE: Duration = Duration::from_secs(2);

/// Stored beside each new key.
#[derive(Serialize, Deserialize)]
struct Record {
    cutoff_ms: u64,
    /// The backups that are older than the key.
    backups: Vec<String>,
}

/// Gives new keys to the nodes in an unpacked copy of the cluster's directory, unless the saved ones must stay.
pub async fn make(context: &Context, repository: &Repository, dir: &Path) -> Result {
    let Ok(authority) = Authority::load(&dir.join(PKI)) else {
        context.out.warning("the copy has no usable pki/ca.key, so the nodes keep their saved keys");
        return Ok(());
    };
    let mut nodes = certificates::find(dir, authority.cluster());
    nodes.retain(|node| matches!(node.certificate.identity.role, Role::Namenode | Role::Datanode));
    // The machines have joined by invitation, so the directory is not meant for a restore by hand.
    if !nodes.iter().any(|node| node.path.with_extension("key").exists()) {
        return Ok(());
    }
    if is_running(dir).await {
        context.out.warning("the cluster is running, so the nodes keep their saved keys; for a restore, stop it first");
        return Ok(());
    }
    let backups = repository.backups().await?.into_iter().map(|(name, _)| name).collect();
    let record = Record { cutoff_ms: certificates::cutoff_ms(&nodes), backups };
    for node in &nodes {
        // A rotation has left it out, because it was revoked or removed.
        if authority.renew(&node.pem)?.is_none() {
            continue;
        }
        let key = new_key()?;
        let certificate = authority.certify_again(&node.certificate, &public_key(&key)?, record.cutoff_ms)?;
        durable::write(&node.path.with_extension("key"), durable::PRIVATE, key)?;
        pki::replace_certificate(&node.path, &certificate)?;
        durable::save(&record_beside(&node.path), &record)?;
    }
    context.out.note(
        "the nodes in this copy have new keys for a full restore; if any node keeps its present files, fetch the \
         directory with --keep-keys instead",
    );
    Ok(())
}

async fn is_running(dir: &Path) -> bool {
    let Ok(config) = load_config(&dir.join("cluster.toml")) else { return false };
    let ask = async { Dfs::connect(&config, Options::default()).await?.admin().revoked_keys().await };
    tokio::time::timeout(PROBE_DEADLINE, Box::pin(ask)).await.is_ok_and(|answer| answer.is_ok())
}

fn record_beside(file: &Path) -> PathBuf {
    file.with_file_name(RECORD)
}

/// The cutoff that disables the earlier keys of all nodes, if the node with this configuration file has got a new key
/// since the backup.
pub fn cutoff_ms(config: &Path, backup: &str) -> Result<Option<u64>> {
    let record = durable::load::<Record>(&record_beside(config))?;
    Ok(record.filter(|record| record.backups.iter().any(|name| name == backup)).map(|record| record.cutoff_ms))
}

/// Fails if the directory has a new key for a node that may still run with its earlier one. That node could not use a
/// renewed certificate, and a confirmation would disable it.
pub async fn require_in_use(dfs: &Dfs, certificates: &[Stored]) -> Result {
    for stored in certificates {
        let path = record_beside(&stored.path);
        let Some(record) = durable::load::<Record>(&path)? else { continue };
        if confirmed(dfs).await?.nodes.cutoff_of(stored.certificate.identity.id) < record.cutoff_ms {
            return Err(Failure::failed(format!("{} may not be using the key in this directory", stored.name))
                .cause("`dfs backup full restore-keys` has made that key, but no restore has disabled the earlier one")
                .hint(format!(
                    "fetch the directory again with --keep-keys; if the node does use the new key, delete {}",
                    path.display()
                )));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cutoff_applies_only_to_the_backups_that_are_older_than_the_key() {
        let dir = tempfile::tempdir().unwrap();
        let config = dir.path().join("namenode.toml");
        assert_eq!(cutoff_ms(&config, "first").unwrap(), None);
        std::fs::write(dir.path().join("new-key.json"), r#"{"cutoff_ms":7,"backups":["first"]}"#).unwrap();
        assert_eq!(cutoff_ms(&config, "first").unwrap(), Some(7));
        assert_eq!(cutoff_ms(&config, "later").unwrap(), None);
    }
}
