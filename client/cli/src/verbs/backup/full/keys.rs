//! The backup's own key, and the copy of the cluster's directory in the repository.

use std::fs::{DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::process::Stdio;

use dfs_backup::{Identity, KEYS_BYTES_MAX, Repository};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use crate::context::{Context, load_config};
use crate::error::{Failure, Result};
use crate::text::escape;
use crate::units;

/// What the nodes of `dfs up` write into the cluster's directory.
const EXCLUDED: [&str; 4] = ["./[nd]n[0-9]*/data", "./*.log", "./*.pid", "./*.img"];

pub fn generate(context: &Context, path: &Path) -> Result {
    let (text, recipient) = Identity::generate();
    let write = || {
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        File::open(path.with_file_name("."))?.sync_all()
    };
    write().map_err(|error| Failure::local(path, &error))?;
    context.out.note("keep a copy of this file away from the cluster; no backup can be read without it");
    if context.out.json { context.out.object(json!({"recipient": recipient})) } else { context.out.line(recipient) }
}

pub async fn save(context: &Context, repository: &Repository, dir: &Path) -> Result {
    let cluster = load_config(&dir.join("cluster.toml"))?.cluster;
    if !dir.join("pki").is_dir() {
        return Err(Failure::usage(format!("{} has no `pki`, so it is not the cluster's directory", dir.display())));
    }
    let excluded = EXCLUDED.map(|pattern| format!("--exclude={pattern}"));
    let mut arguments = vec!["--create", "--one-file-system", "--no-wildcards-match-slash"];
    arguments.extend(excluded.iter().map(String::as_str).chain(["."]));
    repository.save_keys(cluster, tar(dir, &arguments, &[]).await?.into()).await?;
    if !dir.join("pki/ca.key").symlink_metadata().is_ok_and(|found| found.is_file()) {
        context.out.warning("the directory lacks pki/ca.key; keep a copy of that key away from the cluster");
    }
    context.out.note(format!("stored {} in the repository", escape(&dir.to_string_lossy())));
    Ok(())
}

pub async fn restore(context: &Context, repository: &Repository, identity: &Identity, dir: &Path) -> Result {
    let archive = repository.load_keys(identity).await?;
    DirBuilder::new().mode(0o700).create(dir).map_err(|error| Failure::local(dir, &error))?;
    tar(dir, &["--extract", "--no-same-owner"], &archive).await?;
    context.out.note(format!("restored {}", escape(&dir.to_string_lossy())));
    Ok(())
}

/// Runs tar in `dir`, and returns its output.
async fn tar(dir: &Path, arguments: &[&str], input: &[u8]) -> Result<Vec<u8>> {
    let failed = |error| Failure::io("cannot run tar", &error);
    let mut command = Command::new("tar");
    command.arg("--file=-").args(arguments).current_dir(dir).env_remove("TAR_OPTIONS").kill_on_drop(true);
    let (mut child, mut output) =
        (command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(failed)?, Vec::new());
    if let Some(mut stdin) = child.stdin.take() {
        stdin.write_all(input).await.map_err(failed)?;
    }
    if let Some(stdout) = &mut child.stdout {
        stdout.take(KEYS_BYTES_MAX).read_to_end(&mut output).await.map_err(failed)?;
    }
    if output.len() as u64 == KEYS_BYTES_MAX {
        return Err(Failure::failed(format!("{} holds more than {}", dir.display(), units::human(KEYS_BYTES_MAX))));
    }
    let status = child.wait().await.map_err(failed)?;
    status
        .success()
        .then_some(output)
        .ok_or_else(|| Failure::failed(format!("tar failed in {}: {status}", dir.display())))
}
