//! `dfs prepare-service`: the step of a node's unit that runs as root.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::role;
use dfs_rpc::encryption::Encryption;

use crate::service;

/// Give a node's files to the user that runs its service, unless that user owns the node's directory
#[derive(clap::Args, Debug)]
pub struct Args {
    role: Role,
    /// Configuration file of the node, in a directory of its own
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// User that runs the service
    #[arg(long, value_name = "NAME")]
    user: String,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug)]
enum Role {
    Namenode,
    Datanode,
}

pub fn run(context: &Context, args: &Args) -> Result {
    let Ok(Some(user)) = nix::unistd::User::from_name(&args.user) else {
        return Err(Failure::usage(format!("there is no user `{}`", args.user)).hint("run `systemd-sysusers`"));
    };
    let (uid, gid) = (user.uid.as_raw(), user.gid.as_raw());
    let config = std::path::absolute(&args.config).map_err(|error| Failure::local(&args.config, &error))?;
    let home = config.parent().unwrap_or(&config);
    // Once the service owns the directory it can edit the configuration, so root must not act on that any more.
    if fs::metadata(home).map_err(|error| Failure::local(home, &error))?.uid() == uid {
        return Ok(());
    }
    let (directories, tls, encryption) =
        files(args.role, &config).map_err(|error| role::bad_config(&config, &error))?;
    // A directory with foreign content is a mistake in the configuration, which the node reports.
    let is_used = |dir: &&PathBuf| dir.join("IDENTITY").exists() || fs::read_dir(dir).is_ok_and(is_empty);
    // The kernel changes the owner of an encrypted file only while it has the key.
    for error in directories.iter().filter_map(|dir| encryption.unlock(dir).err()) {
        context.out.warning(error.to_string());
    }
    for path in directories.iter().filter(is_used).chain([&tls.ca, &tls.cert, &tls.key]) {
        service::change_owner(path, uid, gid)?;
    }
    // Copying a machine's directory may have given its private mode to the parent of the nodes' directories.
    if let Some(parent) = home.parent() {
        let failed = |error: std::io::Error| Failure::local(parent, &error);
        let mode = fs::metadata(parent).map_err(failed)?.mode();
        if mode & 0o001 == 0 {
            fs::set_permissions(parent, Permissions::from_mode(mode | 0o011)).map_err(failed)?;
        }
    }
    // Last, so that the next start continues an interrupted change.
    service::change_owner(home, uid, gid)?;
    context.out.note(format!("the files of {} now belong to {}", home.display(), args.user));
    Ok(())
}

fn is_empty(mut entries: fs::ReadDir) -> bool {
    entries.all(|entry| entry.is_ok_and(|entry| entry.file_name() == "lost+found"))
}

/// The directories in which a node stores data, its valid certificate files, and its key commands.
fn files(role: Role, config: &Path) -> anyhow::Result<(Vec<PathBuf>, dfs_rpc::TlsFiles, Encryption)> {
    let (directories, tls, encryption) = match role {
        Role::Namenode => {
            let config = dfs_namenode::Config::load(config)?;
            (vec![config.data_dir], config.tls, config.encryption)
        }
        Role::Datanode => {
            let config = dfs_datanode::Config::load(config)?;
            (dfs_datanode::directories(&config)?, config.tls, config.encryption)
        }
    };
    dfs_rpc::Tls::load(&tls)?;
    Ok((directories, tls, encryption))
}
