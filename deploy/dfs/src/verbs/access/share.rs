mod address;
mod config;
mod keys;
mod nfs_versions;
mod serve;

use std::net::IpAddr;

use clap::Subcommand;
use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::operands;
use dfs_cli::path::DfsPath;
use dfs_cli::remote::Remote;
use dfs_cli::text::quote;
use dfs_cli::verbs::recovery::snapshot::warn_if_hidden;
use dfs_hdfs::IpNet;
use dfs_proto::FileKind;
use serde_json::json;

use self::config::{Protocol, Share, SmbOptions, parse_allowed, parse_name};

const EXAMPLES: &str = "\
Examples:
  dfs share smb /team --allow 10.0.0.0/24 >smb.conf
  dfs share nfs /team --allow 10.0.0.0/24 >nfs.conf";

/// Share a directory over SMB with Samba, or over NFS with NFS-Ganesha
#[derive(clap::Args, Debug)]
#[command(before_help = EXAMPLES)]
pub struct Args {
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Debug)]
enum Action {
    /// Print a configuration for Samba
    Smb {
        #[command(flatten)]
        export: Export,
        #[command(flatten)]
        options: SmbOptions,
    },
    /// Print a configuration for NFS-Ganesha
    Nfs {
        #[command(flatten)]
        export: Export,
        /// Look up each user's groups on the server, because NFS sends only 16; refuses users without an account there
        #[arg(long)]
        server_groups: bool,
    },
    /// Wait until no other machine serves a share, then mount it and run its server
    Serve(serve::Args),
}

#[derive(clap::Args, Debug)]
struct Export {
    /// Directory to share
    directory: DfsPath,
    /// Networks or addresses of the clients, separated by commas
    #[arg(long, required = true, value_name = "NETWORKS", value_delimiter = ',', value_parser = parse_allowed)]
    allow: Vec<IpNet>,
    /// Name of the share; default: the name of the directory
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    /// Listen only on this IP address; default: on all
    #[arg(long, value_name = "ADDRESS")]
    listen: Option<IpAddr>,
    /// Refuse all changes
    #[arg(long)]
    read_only: bool,
}

impl Args {
    pub fn is_role(&self) -> bool {
        matches!(self.action, Action::Serve(_))
    }
}

pub async fn run(context: &Context, args: Args) -> Result {
    let (protocol, mut export, options, server_groups) = match args.action {
        Action::Smb { export, options } => (Protocol::Smb, export, options, false),
        Action::Nfs { export, server_groups } => (Protocol::Nfs, export, SmbOptions::default(), server_groups),
        Action::Serve(args) => return serve::run(context, args).await,
    };
    operands::locate(context, [&mut export.directory]).await?;
    let directory = &export.directory;
    let Some((_, last)) = directory.split() else {
        return Err(Failure::usage("the root directory cannot be shared").hint("share a directory below it"));
    };
    let name = export.name.clone().map_or_else(|| parse_name(&String::from_utf8_lossy(last.as_bytes())), Ok);
    let name = name.map_err(|reason| Failure::usage(reason).at(directory).hint("choose a name with --name"))?;
    let inspect = async |remote: &Remote| {
        warn_if_hidden(context, remote, directory).await;
        has_schedule(remote, directory).await
    };
    let is_scheduled = context.with_remote(inspect).await?;
    let share = Share { protocol, name };
    let (text, file) = (share.render(&export, options, server_groups), share.config_file());
    if context.out.json {
        return context.out.object(json!({"name": share.name, "file": file, "configuration": text}));
    }
    context.out.bytes(text.as_bytes())?;
    context.out.flush()?;
    let (path, key) = (quote(directory.to_bytes()), share.key("data"));
    context.out.note(format!("save this as {file}, and a subtree key for {path} as {key}"));
    if let Some(listen) = export.listen {
        context.out.note(address::hint(listen));
    }
    if protocol == Protocol::Smb && !is_scheduled {
        context.out.note(format!("for Previous Versions, run `dfs snapshot schedule {path} --hourly 24 --daily 7`"));
    }
    Ok(())
}

/// Fails unless `path` is a directory.
async fn has_schedule(remote: &Remote, path: &DfsPath) -> Result<bool> {
    let directory = match remote.find(path).await? {
        Some(attr) if attr.kind == FileKind::Directory => attr.inode,
        Some(_) => return Err(Failure::usage("not a directory").at(path)),
        None => return Err(Failure::usage("no such directory").at(path)),
    };
    Ok(remote.dfs.schedules(&remote.caller).await?.iter().any(|schedule| schedule.directory == directory))
}
