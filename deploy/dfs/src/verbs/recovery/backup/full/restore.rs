//! `dfs backup full restore`: fills one stopped node.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use dfs_backup::{Identity, Manifest, Progress, Repository, Seed};
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::layout::ADMIN_ID;
use dfs_cli::text::escape;
use dfs_cli::{role, units};
use dfs_namenode::backup::{KeyPolicy, KeyState, Restored};
use dfs_proto::{NodeId, Timestamp};
use serde_json::json;

use super::{Limit, Repo, Secret, progress};
use crate::{new_keys, service};

/// Restore a backup into a stopped, empty node; run it for every datanode and for one namenode of each
/// metadata group
#[derive(clap::Args, Debug)]
#[command(
    override_usage = "dfs backup full restore -i <FILE> --datanode <FILE> <REPO> <NAME>\n       \
                      dfs backup full restore -i <FILE> --namenode <FILE> <REPO> <NAME>",
    after_help = "Run this on the node's machine, with the same NAME and --without for all nodes. \
                  After an interruption, run it again."
)]
pub struct Args {
    #[command(flatten)]
    repo: Repo,
    /// The backup, as `dfs backup full list` shows it
    name: String,
    #[command(flatten)]
    secret: Secret,
    /// Configuration file of a datanode, which gets its share of the data
    #[arg(long, value_name = "FILE", required_unless_present = "namenode", conflicts_with_all = ["namenode", "alone"])]
    datanode: Option<PathBuf>,
    /// Configuration file of the namenode that gets the metadata of its group
    #[arg(long, value_name = "FILE")]
    namenode: Option<PathBuf>,
    /// Make this namenode the only one, and retire the other namenodes of the backup
    #[arg(long)]
    alone: bool,
    /// The administrator's key that stays enabled and confirms the others; the default is that of pki/admin.pem
    #[arg(long, value_name = "ID", default_value_t = ADMIN_ID.0)]
    admin_key: u64,
    /// Disable no keys if the backup is from before the upgrade to 0.5.0; keys that were revoked since are then valid again.
    /// The first leader of this version still finalizes that upgrade
    #[arg(long, conflicts_with = "datanode")]
    no_finalize: bool,
    /// Spread the data of these datanodes over the others; an ID is the `node` in datanode.toml
    #[arg(long, value_name = "ID,...", value_delimiter = ',')]
    without: Vec<u64>,
    #[command(flatten)]
    limit: Limit,
}

pub struct Restore {
    pub repository: Repository,
    pub manifest: Manifest,
    pub identity: Identity,
    pub without: Vec<NodeId>,
    pub keys: KeyPolicy,
}

/// `enabled` is the administrator's key, if the restore has disabled the others.
pub fn warn_of_keys(context: &Context, enabled: Option<NodeId>) {
    context.out.warning(match enabled {
        Some(admin) => format!(
            "all keys, except administrator's key {admin} and those of the restored nodes, are disabled until you run \
             `dfs cluster confirm NAME...`"
        ),
        None => "keys that were revoked after the backup are valid again; repeat each `dfs cluster revoke`".to_owned(),
    });
}

/// No record of the revocations since the backup survives, so only new keys are safe. The command is released, so it
/// refuses only if a person can answer.
async fn confirm_saved_keys(context: &Context) -> Result {
    context.out.warning(
        "the restored nodes keep their saved keys, even those revoked after the backup; if one was revoked or stolen, use \
         `dfs cluster restore`, which replaces them",
    );
    if context.out.is_interactive() && !context.out.confirm("Keep the saved keys?").await {
        return Err(Failure::failed("cancelled; nothing was restored"));
    }
    Ok(())
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (identity, repository) =
        (super::load_identity(&args.secret.identity)?, args.repo.open(context, args.limit.bwlimit).await?);
    let manifest = repository.manifest(Some(&args.name)).await?;
    let without = args.without.into_iter().map(NodeId).collect();
    // A datanode gets the cutoff from the leader. One in its own copy would disable keys despite --no-finalize.
    let cutoff_ms = match &args.namenode {
        Some(path) => new_keys::cutoff_ms(path, &manifest.name)?,
        None => None,
    };
    let keys = KeyPolicy { admin: NodeId(args.admin_key), may_finalize: !args.no_finalize, cutoff_ms };
    let restore = Restore { repository, manifest, identity, without, keys };
    match args.namenode {
        Some(path) => restore.namenode(context, &path, args.alone).await,
        None => restore.datanode(context, &args.datanode.unwrap_or_default()).await,
    }
}

impl Restore {
    /// Also returns the namenode's name.
    pub async fn fill_namenode(&self, context: &Context, path: &Path, alone: bool) -> Result<(String, Restored)> {
        let config = dfs_namenode::Config::load(path).map_err(|error| role::bad_config(path, &error))?;
        let seed = Seed { config: config.clone(), alone, keys: Some(self.keys) };
        let work = self.repository.restore_group(&self.manifest, &self.identity, &self.without, seed);
        let restored = progress::show(context, &Progress::default(), work).await;
        // Also after a failure: the node must be able to use what root has created.
        service::inherit_owner(path, &config.data_dir)?;
        let restored = restored?;
        if restored.keys == KeyState::DisabledByFinalizing {
            context.out.warning(
                "the restore has finalized the upgrade to 0.5.0, because older releases cannot disable keys; the cluster \
                 refuses nodes and clients that are older than 0.5.0",
            );
        }
        Ok((config.name, restored))
    }

    async fn namenode(&self, context: &Context, path: &Path, alone: bool) -> Result {
        if self.keys.cutoff_ms.is_none() {
            confirm_saved_keys(context).await?;
        }
        let (name, Restored { others, keys, .. }) = self.fill_namenode(context, path, alone).await?;
        let has_disabled_keys = keys != KeyState::Unchanged;
        if let Some(cutoff_ms) = self.keys.cutoff_ms.filter(|_| has_disabled_keys) {
            let time = units::local_time(Timestamp { secs: (cutoff_ms / 1000) as i64, nanos: 0 });
            context.out.note(format!(
                "the keys that nodes had before {time} are disabled; if you revoked a node after that time, start again \
                 with `dfs backup full restore-keys`"
            ));
        }
        super::warn_of_gaps(context, &self.manifest);
        if context.out.json {
            let mut object = super::object(&self.manifest);
            (object["namenode"], object["other_namenodes"]) = (json!(name), json!(others));
            object["keys_disabled"] = json!(has_disabled_keys);
            return context.out.object(object);
        }
        context.out.say(format!(
            "restored the metadata of {} into {}",
            super::contents(&self.manifest),
            escape(&name)
        ))?;
        context.out.say("Every datanode must be restored too, and started.")?;
        let groups: Vec<_> = self.manifest.metadata_groups().iter().map(ToString::to_string).collect();
        if groups.len() > 1 {
            context.out.say(format!("Restore one namenode in each of the metadata groups {}.", groups.join(", ")))?;
        }
        warn_of_keys(context, has_disabled_keys.then_some(self.keys.admin));
        crate::verbs::recovery::backup::explain_start(context, &name, &others)
    }

    /// Returns the datanode's name, the bytes of its share, and the bytes that were downloaded.
    pub async fn fill_datanode(&self, context: &Context, path: &Path) -> Result<(String, [u64; 2])> {
        let config = dfs_datanode::Config::load(path).map_err(|error| role::bad_config(path, &error))?;
        let counts = Progress::default();
        let work =
            self.repository.restore_datanode(&self.manifest, &self.identity, &self.without, config.clone(), &counts);
        let restored = progress::show(context, &counts, work).await;
        let saved = match restored.is_ok() {
            true => dfs_datanode::save_confirmed_keys(&config.data_dir, &self.keys.enabled()).await,
            false => Ok(()),
        };
        for dir in dfs_datanode::directories(&config).unwrap_or_default() {
            service::inherit_owner(path, &dir)?;
        }
        restored?;
        saved.map_err(|error| Failure::local(&config.data_dir, &error))?;
        Ok((config.name, [&counts.total_bytes, &counts.transferred_bytes].map(|count| count.load(Ordering::Relaxed))))
    }

    async fn datanode(&self, context: &Context, path: &Path) -> Result {
        let (name, [bytes, downloaded]) = self.fill_datanode(context, path).await?;
        if context.out.json {
            return context.out.object(json!({"datanode": name, "data_bytes": bytes, "downloaded_bytes": downloaded}));
        }
        context.out.say(format!("restored {} into {}", units::human(bytes), escape(&name)))
    }
}
