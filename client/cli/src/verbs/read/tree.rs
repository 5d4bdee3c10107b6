use dfs_proto::{Attr, FileKind};

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::junctions::attr_or_report;
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};
use crate::text::plural;

/// List directories as a tree, sorted by name
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs tree /docs\n  dfs tree -d -L 2 /")]
pub struct Args {
    /// Include names that start with a dot
    #[arg(short = 'a', long)]
    all: bool,
    /// List only directories
    #[arg(short = 'd', long)]
    directories: bool,
    /// Print the full path of each entry
    #[arg(short = 'f', long)]
    full_path: bool,
    /// Descend at most this many directory levels
    #[arg(short = 'L', long, value_name = "LEVELS", value_parser = clap::value_parser!(u32).range(1..))]
    level: Option<u32>,
    #[arg(default_value = "/")]
    paths: Vec<DfsPath>,
}

struct Node {
    path: DfsPath,
    attr: Attr,
    /// For each level below the operand, whether this entry or its ancestor is the last in its directory.
    is_last: Vec<bool>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    context
        .with_remote(async |remote| {
            let (mut tally, mut left) = (Tally::default(), Vec::new());
            for path in operands::expand_all(context, remote, &args.paths, Effect::Reads, &mut tally).await? {
                let found = remote.stat(&path).await.map(|attr| left.push(Node { path, attr, is_last: Vec::new() }));
                context.out.keep_going(&mut tally, found)?;
            }
            left.reverse();
            let (mut directories, mut files) = (0_u64, 0_u64);
            while let Some(node) = left.pop() {
                let is_directory = node.attr.kind == FileKind::Directory;
                *(if is_directory { &mut directories } else { &mut files }) += 1;
                let mut done = print(context, &args, remote, &node).await;
                if done.is_ok() && is_directory && args.level.is_none_or(|level| node.is_last.len() < level as usize) {
                    done =
                        children(context, &args, remote, &node, &mut tally).await.map(|children| left.extend(children));
                }
                context.out.keep_going(&mut tally, done.map_err(|failure| failure.at(&node.path)))?;
            }
            if !context.out.json && directories + files > 0 {
                let files = if args.directories { String::new() } else { format!(", {}", plural(files, "file")) };
                context.out.line(format!("\n{}{files}", plural(directories, "directory")))?;
            }
            tally.end()
        })
        .await
}

/// The entries of a directory, last name first.
async fn children(
    context: &Context,
    args: &Args,
    remote: &Remote,
    parent: &Node,
    tally: &mut Tally,
) -> Result<Vec<Node>> {
    let mut entries: Vec<(DfsPath, Attr)> = Vec::new();
    let mut listing = remote.list_for(Purpose::Show, parent.attr.inode, true);
    while let Some(page) = listing.next().await? {
        for entry in page {
            let is_hidden = !args.all && entry.name.as_bytes().starts_with(b".");
            if is_hidden || args.directories && entry.kind != FileKind::Directory {
                continue;
            }
            let path = parent.path.join(&entry.name);
            let attr = attr_or_report(context, remote, (parent.attr.inode, &entry), &path, tally).await?;
            entries.extend(attr.map(|attr| (path, attr)));
        }
    }
    entries.sort_by(|a, b| b.0.cmp(&a.0));
    let is_last = |at: usize| [&parent.is_last[..], &[at == 0]].concat();
    Ok(entries.into_iter().enumerate().map(|(at, (path, attr))| Node { path, attr, is_last: is_last(at) }).collect())
}

async fn print(context: &Context, args: &Args, remote: &Remote, node: &Node) -> Result {
    let out = &context.out;
    if out.json {
        let mut object = super::stat::object(&node.path, &node.attr);
        object["depth"] = node.is_last.len().into();
        return out.object(object);
    }
    let mut line = Vec::new();
    if let Some((is_last, above)) = node.is_last.split_last() {
        line.extend(above.iter().flat_map(|is_last| if *is_last { "    ".bytes() } else { "│   ".bytes() }));
        line.extend(if *is_last { "└── " } else { "├── " }.bytes());
    }
    match node.path.split().filter(|_| !args.full_path && !node.is_last.is_empty()) {
        Some((_, name)) => line.extend_from_slice(&out.name(name.as_bytes())),
        None => line.extend_from_slice(&out.name(&node.path.to_bytes())),
    }
    if node.attr.kind == FileKind::Symlink {
        let target = remote.dfs.readlink(&remote.caller, node.attr.inode).await.map_err(Failure::from)?;
        line.extend_from_slice(b" -> ");
        line.extend_from_slice(&out.name(&target));
    }
    out.line(line)
}
