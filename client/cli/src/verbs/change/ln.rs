use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use dfs_client::MakeOptions;
use dfs_client::files::replace::rename_over;
use dfs_proto::msg::meta::NewNode;
use dfs_proto::{ErrorKind, FileKind};

use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::{DfsPath, parse_name};
use crate::transfer::temporary_name;

/// Create a hard link or a symbolic link
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs ln /data/a.bin /data/b.bin\n  dfs ln -s ../shared/a.bin /data/link")]
pub struct Args {
    /// Create a symbolic link that stores TARGET exactly as given
    #[arg(short = 's', long)]
    symbolic: bool,
    /// Replace LINK if it exists and is not a directory
    #[arg(short = 'f', long)]
    force: bool,
    target: OsString,
    link: DfsPath,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let mut target = (!args.symbolic).then(|| DfsPath::parse(&args.target)).transpose()?;
    operands::locate(context, target.iter_mut().chain([&mut args.link])).await?;
    operands::require_writable_entries([&args.link]).await?;
    context
        .with_remote(async |remote| {
            if let Some(target) = &mut target {
                *target = operands::expand_one(context, remote, target).await?;
                args.target = OsString::from_vec(target.to_bytes());
            }
            args.link = operands::destination(context, remote, &args.link, 1).await?;
            // A link made in a directory takes the target's last name.
            let link = match remote.find(&args.link).await? {
                Some(attr) if attr.kind == FileKind::Directory => {
                    let typed = args.target.as_encoded_bytes();
                    let last = typed.rsplit(|b| *b == b'/').find(|part| !part.is_empty()).unwrap_or_default();
                    args.link.join(&parse_name(last)?)
                }
                _ => args.link.clone(),
            };
            let (parent, name) = remote.place(&link).await?;
            let at_link = |error| Failure::from(error).at(&link);
            let target = match &target {
                None => None,
                Some(target) => Some(remote.lstat(target).await?),
            };
            if target.as_ref().is_some_and(|target| target.kind == FileKind::Directory) {
                return Err(Failure::of(ErrorKind::NotPermitted, "a directory cannot have hard links")
                    .hint("use `-s` for a symbolic link"));
            }
            let there = if args.force { remote.lookup(parent, &name).await? } else { None };
            let there = there.filter(|there| there.kind != FileKind::Directory);
            if there.as_ref().zip(target.as_ref()).is_some_and(|(there, target)| there.inode == target.inode) {
                return Err(Failure::failed("already a link to the same file").at(&link));
            }
            if let Some(there) = there.as_ref().filter(|there| there.kind != FileKind::Symlink) {
                let text = match &target {
                    None => Some(args.target.as_encoded_bytes().to_vec()),
                    Some(target) if target.kind == FileKind::Symlink => {
                        Some(remote.dfs.readlink(&remote.caller, target.inode).await?)
                    }
                    Some(_) => None,
                };
                if let Some(text) = text
                    && remote.link_leads_to(&link, &text, there.inode).await
                {
                    return Err(Failure::failed("the link would replace the file that it points to").at(&link));
                }
            }
            // Replace the existing entry only when the new link is complete.
            let new = match there {
                Some(_) => parse_name(&temporary_name(name.as_bytes()))?,
                None => name.clone(),
            };
            match &target {
                Some(target) => {
                    _ = remote.dfs.link(&remote.caller, target.inode, parent, &new).await.map_err(at_link)?
                }
                None => {
                    let node = NewNode::Symlink(args.target.clone().into_vec());
                    let options = MakeOptions { exclusive: true, ..MakeOptions::default() };
                    remote.dfs.make(&remote.caller, parent, &new, node, 0o777, options).await.map_err(at_link)?;
                }
            }
            if new != name
                && let Err(error) =
                    rename_over(&remote.dfs, &remote.caller, (parent, &new), (parent, &name), None).await
            {
                // This is best effort: the command reports why the rename failed.
                let _ = remote.dfs.unlink(&remote.caller, parent, &new).await;
                return Err(at_link(error));
            }
            Ok(())
        })
        .await
}
