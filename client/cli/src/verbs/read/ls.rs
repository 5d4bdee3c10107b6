use std::cmp::Reverse;
use std::sync::Arc;

use dfs_client::files::entries::Entries;
use dfs_proto::{Attr, FileKind, InodeId};
use futures::future::try_join_all;
use serde_json::Value;

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::junctions::attr_or_report;
use crate::operands::{self, Effect};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};
use crate::units;
use crate::users;
use crate::walk::{Kind, Step, Steps};

/// List directories and files
#[derive(clap::Args, Debug)]
#[command(
    after_help = "Output to a pipe or a file is unsorted, unless you pass -t, -S or -r, and its columns are not \
                        aligned. This lets a large directory be printed as it is read."
)]
#[command(before_help = "Examples:\n  dfs ls -lh /docs\n  dfs ls -lRt /docs\n  dfs --json ls /docs")]
pub struct Args {
    /// Use the long format: type, permissions, link count, replication factor, owner, group, size and time
    #[arg(short = 'l')]
    long: bool,
    /// List subdirectories recursively
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Print sizes in KiB, MiB or GiB
    #[arg(short = 'h', long)]
    human_readable: bool,
    /// List directories themselves, not their contents
    #[arg(short = 'd', long)]
    directory: bool,
    /// Sort by modification time, newest first
    #[arg(short = 't', overrides_with = "by_size")]
    by_time: bool,
    /// Sort by size, largest first
    #[arg(short = 'S')]
    by_size: bool,
    /// Reverse the sort order
    #[arg(short = 'r', long)]
    reverse: bool,
    /// Print one name per line (the default when the output is not a terminal)
    #[arg(short = '1')]
    one_per_line: bool,
    /// Include names that start with a dot
    #[arg(short = 'a', long)]
    all: bool,
    #[arg(default_value = "/")]
    paths: Vec<DfsPath>,
}

struct Shown {
    /// As it is printed: a name in its directory, or the path that was typed.
    name: Vec<u8>,
    path: DfsPath,
    attr: Attr,
    target: Option<Vec<u8>>,
}

enum Found {
    /// An operand that is shown itself.
    Operand(Shown),
    /// The start of a directory's entries.
    Directory {
        path: DfsPath,
        is_operand: bool,
    },
    Entry(Shown),
    /// The end of a directory that was listed without a failure.
    End,
}

/// The symbolic links of one directory that are read at once.
const LINKS_AT_ONCE: usize = 32;

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    // Entries come in the directory's own order. Unless they must be sorted or aligned, print them as they arrive,
    // because a directory may have millions.
    let streams = !context.out.stdout_is_terminal && !args.by_time && !args.by_size && !args.reverse;
    let args = Arc::new(args);
    context
        .with_remote(async |remote| {
            let mut tally = Tally::default();
            let paths = operands::expand_all(context, remote, &args.paths, Effect::Reads, &mut tally).await?;
            let heading = paths.len().max(args.paths.len()) > 1 || args.recursive;
            // Consecutive operands that are shown themselves are aligned and sorted together.
            let (mut files, mut gathered) = (Vec::<Shown>::new(), Vec::<Shown>::new());
            let show = async |found: Found| -> Result {
                match found {
                    Found::Operand(file) => files.push(file),
                    Found::Directory { path, is_operand } => {
                        gathered.clear();
                        print_operands(context, &args, &mut files)?;
                        if heading && !context.out.json {
                            let gap = if is_operand { "" } else { "\n" };
                            context.out.line([gap.as_bytes(), &context.out.name(&path.to_bytes()), b":"].concat())?;
                        }
                    }
                    Found::Entry(entry) if streams => print(context, &args, &[entry])?,
                    Found::Entry(entry) => gathered.push(entry),
                    Found::End => {
                        sort(&mut gathered, &args);
                        print(context, &args, &gathered)?;
                    }
                }
                Ok(())
            };
            let lister = Arc::new(Lister { remote: remote.clone(), args: Arc::clone(&args), streams });
            let start = |path: DfsPath| {
                let lister = Arc::clone(&lister);
                Step::expanding(Kind::Request, move || async move {
                    lister.operand(path).await.unwrap_or_else(|failure| vec![Step::ready(Err(failure))])
                })
            };
            operands::for_each_of(context, remote, &paths, Effect::Reads, &mut tally, start, show).await?;
            print_operands(context, &args, &mut files)?;
            tally.end()
        })
        .await
}

fn print_operands(context: &Context, args: &Args, files: &mut Vec<Shown>) -> Result {
    if args.by_time || args.by_size || args.reverse {
        sort(files, args);
    }
    print(context, args, &std::mem::take(files))
}

struct Lister {
    remote: Remote,
    args: Arc<Args>,
    streams: bool,
}

/// A directory that is being listed.
struct Directory {
    path: DfsPath,
    inode: InodeId,
    entries: Entries,
    /// The subdirectories so far, which are listed after the last entry.
    below: Vec<(DfsPath, InodeId)>,
}

impl Lister {
    async fn operand(self: Arc<Self>, path: DfsPath) -> Result<Steps<Found>> {
        let mut attr = self.remote.lstat(&path).await?;
        // `ls LINK` lists the directory that the link leads to, and `ls -l LINK` shows the link.
        if attr.kind == FileKind::Symlink && !self.args.long {
            attr = self.remote.find(&path).await?.unwrap_or(attr);
        }
        if attr.kind == FileKind::Directory && !self.args.directory {
            return Ok(vec![self.directory(path, attr.inode, true)]);
        }
        let target = target(&self.remote, &attr, &self.args).await?;
        Ok(vec![Step::ready(Ok(Found::Operand(Shown { name: path.to_bytes(), path, target, attr })))])
    }

    fn directory(self: Arc<Self>, path: DfsPath, inode: InodeId, is_operand: bool) -> Step<Found> {
        Step::expanding(Kind::Listing, move || async move {
            let heading = Step::ready(Ok(Found::Directory { path: path.clone(), is_operand }));
            let entries = self.remote.list_for(Purpose::Show, inode, true);
            heading.then(self.page(Directory { path, inode, entries, below: Vec::new() }).await)
        })
    }

    fn next_page(self: Arc<Self>, directory: Directory) -> Step<Found> {
        Step::expanding(Kind::Listing, move || self.page(directory))
    }

    /// The steps for the next page, and for everything after it.
    async fn page(self: Arc<Self>, mut directory: Directory) -> Steps<Found> {
        let mut steps = Vec::new();
        match self.read_page(&mut directory, &mut steps).await {
            Ok(()) if !directory.entries.is_at_end() => {
                steps.push(self.next_page(directory));
                return steps;
            }
            Ok(()) => steps.push(Step::ready(Ok(Found::End))),
            Err(failure) => steps.push(Step::ready(Err(failure.at(&directory.path)))),
        }
        if !self.streams {
            directory.below.sort_by(|a, b| a.0.cmp(&b.0));
        }
        steps.extend(directory.below.into_iter().map(|(path, inode)| Arc::clone(&self).directory(path, inode, false)));
        steps
    }

    async fn read_page(&self, directory: &mut Directory, steps: &mut Steps<Found>) -> Result {
        let (mut shown, page) = (Vec::new(), directory.entries.next().await?);
        for entry in page.unwrap_or_default() {
            if !self.args.all && entry.name.as_bytes().starts_with(b".") {
                continue;
            }
            let path = directory.path.join(&entry.name);
            let attr = attr_or_report(&self.remote, (directory.inode, &entry), &path, steps).await?;
            let Some(attr) = attr else { continue };
            if self.args.recursive && attr.kind == FileKind::Directory {
                directory.below.push((path.clone(), attr.inode));
            }
            shown.push(Shown { name: entry.name.as_bytes().to_vec(), path, attr, target: None });
        }
        let links: Vec<usize> = (0..shown.len()).filter(|at| shown[*at].attr.kind == FileKind::Symlink).collect();
        for some in links.chunks(LINKS_AT_ONCE) {
            let reads: Vec<_> = some.iter().map(|at| target(&self.remote, &shown[*at].attr, &self.args)).collect();
            let targets = try_join_all(reads).await?;
            some.iter().zip(targets).for_each(|(at, target)| shown[*at].target = target);
        }
        steps.extend(shown.into_iter().map(|entry| Step::ready(Ok(Found::Entry(entry)))));
        Ok(())
    }
}

fn sort(shown: &mut [Shown], args: &Args) {
    shown.sort_by(|a, b| a.name.cmp(&b.name));
    if args.by_time {
        shown.sort_by_key(|one| Reverse(one.attr.mtime));
    }
    if args.by_size {
        shown.sort_by_key(|one| Reverse(one.attr.size_bytes));
    }
    if args.reverse {
        shown.reverse();
    }
}

async fn target(remote: &Remote, attr: &Attr, args: &Args) -> Result<Option<Vec<u8>>> {
    if attr.kind != FileKind::Symlink || !args.long {
        return Ok(None);
    }
    match remote.dfs.readlink(&remote.caller, attr.inode).await {
        Ok(target) => Ok(Some(target)),
        // Removed since the page was read.
        Err(error) if matches!(error.kind, dfs_proto::ErrorKind::NotFound | dfs_proto::ErrorKind::Stale) => Ok(None),
        Err(error) => Err(Failure::from(error)),
    }
}

fn print(context: &Context, args: &Args, shown: &[Shown]) -> Result {
    let out = &context.out;
    if out.json {
        return shown.iter().try_for_each(|one| out.object(object(one)));
    }
    if args.long {
        let rows: Vec<[String; 7]> = shown.iter().map(|one| columns(&one.attr, args)).collect();
        let mut widths = [0; 7];
        if out.stdout_is_terminal {
            for row in &rows {
                for (width, cell) in widths.iter_mut().zip(row) {
                    *width = cell.len().max(*width);
                }
            }
        }
        for (one, row) in shown.iter().zip(&rows) {
            let [mode, links, copies, owner, group, size, time] = row;
            let [m, l, c, o, g, s, t] = widths;
            let start = format!("{mode:m$} {links:>l$} {copies:>c$} {owner:o$} {group:g$} {size:>s$} {time:t$} ");
            let mut line = [start.as_bytes(), &out.name(&one.name)].concat();
            if let Some(target) = &one.target {
                line.extend_from_slice(b" -> ");
                line.extend_from_slice(&out.name(target));
            }
            out.line(line)?;
        }
        return Ok(());
    }
    if out.stdout_is_terminal && !args.one_per_line {
        return print_in_columns(context, shown);
    }
    shown.iter().try_for_each(|one| out.line(out.name(&one.name)))
}

/// Names in columns, read downwards, as wide as the terminal or as `COLUMNS` says.
fn print_in_columns(context: &Context, shown: &[Shown]) -> Result {
    let names: Vec<String> =
        shown.iter().map(|one| String::from_utf8_lossy(&context.out.name(&one.name)).into_owned()).collect();
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0) + 2;
    let terminal =
        std::env::var("COLUMNS").ok().and_then(|text| text.parse().ok()).or(context.out.columns()).unwrap_or(80);
    let columns = (terminal / width).max(1);
    let rows = names.len().div_ceil(columns);
    for row in 0..rows {
        let cells: Vec<_> = names.iter().skip(row).step_by(rows.max(1)).map(|name| format!("{name:width$}")).collect();
        context.out.line(cells.concat().trim_end())?;
    }
    Ok(())
}

fn columns(attr: &Attr, args: &Args) -> [String; 7] {
    [
        format!("{}{}", kind_letter(attr.kind), units::permissions(attr.mode)),
        attr.nlink.to_string(),
        if attr.kind == FileKind::File { attr.replication.to_string() } else { "-".into() },
        users::user_name(attr.uid),
        users::group_name(attr.gid),
        units::size(attr.size_bytes, args.human_readable),
        units::local_time(attr.mtime),
    ]
}

fn object(one: &Shown) -> Value {
    let mut object = super::stat::object(&one.path, &one.attr);
    if let Some(target) = &one.target {
        put_bytes(&mut object, "target", target);
    }
    object
}

/// The first letter of a long line.
pub fn kind_letter(kind: FileKind) -> char {
    match kind {
        FileKind::File => '-',
        FileKind::Directory => 'd',
        FileKind::Symlink => 'l',
        FileKind::Fifo => 'p',
        FileKind::Socket => 's',
        FileKind::CharDevice => 'c',
        FileKind::BlockDevice => 'b',
    }
}

/// The kind in words, in JSON and in `stat`.
pub fn kind_name(kind: FileKind) -> &'static str {
    match kind {
        FileKind::File => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "symlink",
        FileKind::Fifo => "fifo",
        FileKind::Socket => "socket",
        FileKind::CharDevice => "char_device",
        FileKind::BlockDevice => "block_device",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_has_its_letter_and_a_snake_case_name() {
        assert_eq!(kind_letter(FileKind::Symlink), 'l');
        assert_eq!(kind_name(FileKind::CharDevice), "char_device");
    }
}
