use std::sync::Arc;

use dfs_client::files::entries::Entries;
use dfs_proto::{Attr, FileKind};

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::junctions::attr_or_report;
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};
use crate::text::plural;
use crate::walk::{Kind, Step, Steps, Walk};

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

#[derive(Clone)]
struct Node {
    path: DfsPath,
    attr: Attr,
    /// For each level below the operand, whether this entry or its ancestor is the last in its directory.
    is_last: Vec<bool>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    let args = Arc::new(args);
    context
        .with_remote(async |remote| {
            let (mut tally, mut tops) = (Tally::default(), Vec::new());
            let paths = operands::expand_all(context, remote, &args.paths, Effect::Reads, &mut tally).await?;
            let mut operands = Walk::new(paths.into_iter().map(|path| {
                let remote = remote.clone();
                Step::asking(Kind::Request, move || async move {
                    let attr = remote.stat(&path).await;
                    attr.map(|attr| Node { path, attr, is_last: Vec::new() })
                })
            }));
            while let Some(top) = operands.next_reporting(&context.out, &mut tally).await? {
                tops.push(top);
            }
            let lister = Arc::new(Lister { remote: remote.clone(), args: Arc::clone(&args), json: context.out.json });
            let mut walk = Walk::new(tops.into_iter().flat_map(|top| lister.steps(top)));
            let (mut directories, mut files) = (0_u64, 0_u64);
            while let Some((node, target)) = walk.next_reporting(&context.out, &mut tally).await? {
                *(if node.attr.kind == FileKind::Directory { &mut directories } else { &mut files }) += 1;
                let done = target.and_then(|target| print(context, &args, &node, target));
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

/// A node, with its target if it is a symbolic link whose target is printed.
type Line = (Node, Result<Option<Vec<u8>>>);

struct Lister {
    remote: Remote,
    args: Arc<Args>,
    json: bool,
}

/// A directory that is being listed, and its entries so far.
struct Directory {
    node: Node,
    entries: Entries,
    found: Vec<(DfsPath, Attr)>,
}

impl Lister {
    /// The steps for a node and everything below it.
    fn steps(self: &Arc<Self>, node: Node) -> Steps<Line> {
        if node.attr.kind == FileKind::Symlink && !self.json {
            let remote = self.remote.clone();
            return vec![Step::asking(Kind::Request, move || async move {
                let target = remote.dfs.readlink(&remote.caller, node.attr.inode).await;
                Ok((node, target.map(Some).map_err(Failure::from)))
            })];
        }
        let mut below = Vec::new();
        if node.attr.kind == FileKind::Directory
            && self.args.level.is_none_or(|level| node.is_last.len() < level as usize)
        {
            let entries = self.remote.list_for(Purpose::Show, node.attr.inode, true);
            below.push(self.page(Kind::Listing, Directory { node: node.clone(), entries, found: Vec::new() }));
        }
        Step::ready(Ok((node, Ok(None)))).then(below)
    }

    fn page(self: &Arc<Self>, kind: Kind, mut directory: Directory) -> Step<Line> {
        let lister = Arc::clone(self);
        Step::expanding(kind, move || async move {
            let mut steps = Vec::new();
            match lister.read_page(&mut directory, &mut steps).await {
                Err(failure) => steps.push(Step::ready(Err(failure.at(&directory.node.path)))),
                // Sorting needs the whole directory in memory, so large ones are read one at a time.
                Ok(()) if !directory.entries.is_at_end() => steps.push(lister.page(Kind::InTurn, directory)),
                Ok(()) => {
                    let count = directory.found.len();
                    directory.found.sort_by(|a, b| a.0.cmp(&b.0));
                    for (at, (path, attr)) in directory.found.into_iter().enumerate() {
                        let is_last = [&directory.node.is_last[..], &[at + 1 == count]].concat();
                        steps.extend(lister.steps(Node { path, attr, is_last }));
                    }
                }
            }
            steps
        })
    }

    async fn read_page(&self, directory: &mut Directory, steps: &mut Steps<Line>) -> Result {
        let page = directory.entries.next().await?;
        for entry in page.unwrap_or_default() {
            let is_hidden = !self.args.all && entry.name.as_bytes().starts_with(b".");
            if is_hidden || self.args.directories && entry.kind != FileKind::Directory {
                continue;
            }
            let path = directory.node.path.join(&entry.name);
            let attr = attr_or_report(&self.remote, (directory.node.attr.inode, &entry), &path, steps).await?;
            directory.found.extend(attr.map(|attr| (path, attr)));
        }
        Ok(())
    }
}

fn print(context: &Context, args: &Args, node: &Node, target: Option<Vec<u8>>) -> Result {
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
    if let Some(target) = target {
        line.extend_from_slice(b" -> ");
        line.extend_from_slice(&out.name(&target));
    }
    out.line(line)
}
