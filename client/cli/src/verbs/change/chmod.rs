mod mode;

use std::sync::Arc;

use dfs_proto::{FileKind, SetAttr};

use self::mode::ModeChange;
use crate::attributes::{self, Scope};
use crate::context::Context;
use crate::error::Result;
use crate::path::DfsPath;
use crate::remote::Purpose;
use crate::{operands, users};

/// Change permissions
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs chmod 640 /docs/report.pdf\n  dfs chmod -R u+rwX,go-w /docs")]
pub struct Args {
    /// Change directories and their contents recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Octal mode such as 640, or symbolic mode such as u=rwX,go-w
    mode: ModeChange,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable(&args.paths).await?;
    let (change, umask) = (Arc::new(args.mode), users::umask());
    // A symlink's own bits mean nothing.
    let scope = Scope { recursive: args.recursive, skips_links: true, follow: true, purpose: Purpose::Change };
    attributes::change_each(context, &args.paths, scope, move |remote, attr| async move {
        let mode = Some(change.apply(attr.mode, attr.kind == FileKind::Directory, umask));
        attributes::set(&remote, attr.inode, SetAttr { mode, ..SetAttr::default() }).await
    })
    .await
}
