mod contents;
mod directories;
mod groups;
mod moved;
mod needed;
mod restore;
mod scan;
mod span;

use dfs_client::{Dfs, Options};
use dfs_proto::msg::admin::Trash;
use dfs_proto::msg::meta::DirEntry;
use dfs_proto::trash::Removed;
use dfs_proto::trash::records::Record;
use dfs_proto::{Attr, ErrorKind, FileKind, InodeId, Timestamp, trash};
use futures::{StreamExt, stream};
use serde_json::json;

use self::contents::{Contents, Kept};
use self::directories::{Directories, visible};
use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::{plural, quote};
use crate::units::{self, TypedDuration};
use crate::verbs::change::rm;
use crate::{cluster_status, operands, users};

/// `list` names this many of the other directories that have lost entries.
const OTHERS_MAX: usize = 20;

/// List and restore removed files, or configure how long the trash keeps them
#[derive(clap::Args, Debug)]
#[command(before_help = "\
Examples:
  dfs trash                      show the retention period and the trash size
  dfs trash list /docs           list what was removed from /docs
  dfs trash restore /docs/2019   restore a removed directory and its contents
  dfs trash restore /docs        if /docs still exists, restore the entry last
                                 removed from it and any from the hour before
  dfs trash restore /a.txt --to /b.txt
  dfs trash keep 7d              keep removed files for a week
  dfs trash keep 0               disable and empty the trash
  dfs trash empty                permanently delete the contents of the trash")]
pub struct Args {
    #[command(subcommand)]
    task: Option<Task>,
}

#[derive(clap::Subcommand, Debug)]
enum Task {
    /// List what was removed from a directory, oldest first; subdirectories that still exist are not searched
    List {
        /// Directory in the cluster, or a file whose removed versions to list
        #[arg(default_value = "/")]
        directory: DfsPath,
    },
    /// Restore removed files and directories to their original paths
    Restore(restore::Args),
    /// Set how long the trash keeps removed files
    Keep {
        /// Retention period, such as 7d, 12h or 90m; 0 or off disables and empties the trash
        #[arg(value_parser = parse_time)]
        time: TypedDuration,
        /// Files younger than this bypass the trash, so that temporary files do not fill it, unless they are removed
        /// with their tree or after a listing
        #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "10s")]
        min_age: TypedDuration,
    },
    /// Permanently delete your files in the trash, or every user's if run as root
    Empty,
}

fn parse_time(text: &str) -> std::result::Result<TypedDuration, String> {
    let is_off = text == "0" || text.eq_ignore_ascii_case("off");
    (if is_off { "0s" } else { text }).parse()
}

pub async fn run(context: &Context, args: Args) -> Result {
    match args.task {
        None => show(context).await,
        Some(Task::Keep { time, min_age }) => {
            let (time, min_age) = (context.out.checked(&time), context.out.checked(&min_age));
            let wanted = Trash { keep_s: time.as_secs(), min_age_s: min_age.as_secs() };
            Dfs::connect(&context.config()?, Options::default()).await?.admin().set_trash(wanted).await?;
            match context.out.json {
                true => context.out.object(setting(Some(wanted))),
                false => context.out.say(sentence(Some(wanted))),
            }
        }
        Some(Task::List { mut directory }) => {
            operands::locate_to_read(context, [&mut directory]).await?;
            context.with_remote(async |remote| list(context, remote, &directory).await).await
        }
        Some(Task::Restore(mut args)) => {
            operands::locate(context, args.paths.iter_mut().chain(&mut args.to)).await?;
            operands::require_writable_entries(args.to.as_ref().map_or(&args.paths[..], std::slice::from_ref)).await?;
            context.with_remote(async |remote| restore::run(context, remote, &args).await).await
        }
        Some(Task::Empty) => context.with_remote(async |remote| empty(context, remote).await).await,
    }
}

async fn show(context: &Context) -> Result {
    let dfs = Dfs::connect(&context.config()?, Options::default()).await?;
    let status = cluster_status::ask_leader(&dfs).await?;
    let (wanted, is_short) = (status.trash, status.trash_is_short);
    let (count, bytes) = context.with_remote(async |remote| totals(remote).await).await?;
    if context.out.json {
        let mut object = setting(wanted);
        object["entries"] = count.into();
        object["room_is_scarce"] = is_short.into();
        object["bytes"] = bytes.into();
        return context.out.object(object);
    }
    context.out.say(sentence(wanted))?;
    if is_short && wanted.is_some_and(|wanted| wanted.keep_s > 0) {
        context.out.warning(
            "free space is low, so the oldest entries are deleted early; `dfs status` shows which disks are full",
        );
    }
    if count == 0 {
        return Ok(());
    }
    let whose = if users::caller().uid == 0 { "" } else { " that you own" };
    context.out.line(format!("the trash holds {}{whose}, {}", plural(count, "entry"), units::human(bytes)))
}

/// The number of entries that the caller may see, and the bytes of their data.
async fn totals(remote: &Remote) -> Result<(u64, u64)> {
    let contents = Contents::without_entries(remote, &[DfsPath::root()]).await?;
    contents.require_complete()?;
    let (mut scan, mut count, mut bytes) = (contents.scan(remote).await?, 0, 0);
    while let Some(page) = scan.next().await? {
        for (bin, entry) in page {
            // The record of a long name is a part of another entry.
            let is_entry = Removed::parse(&entry.name)
                .is_some_and(|removed| !matches!(Record::parse(&removed), Some((Record::Name(_), _))));
            if is_entry && let Some(attr) = remote.attr_of(bin, &entry).await? {
                count += 1;
                bytes += attr.mapped_bytes;
            }
        }
    }
    Ok((count, bytes))
}

fn setting(wanted: Option<Trash>) -> serde_json::Value {
    let Trash { keep_s, min_age_s } = wanted.unwrap_or_default();
    json!({"keep_s": keep_s, "min_age_s": min_age_s})
}

pub fn sentence(wanted: Option<Trash>) -> String {
    let Trash { keep_s, min_age_s } = wanted.unwrap_or_default();
    if keep_s == 0 {
        return "the trash is off; `dfs trash keep 7d` keeps removed files for a week".into();
    }
    let young = match min_age_s {
        0 => String::new(),
        age => format!("; files younger than {} may bypass it", units::span(age)),
    };
    format!("the trash keeps removed files for {}{young}", units::span(keep_s))
}

async fn list(context: &Context, remote: &Remote, directory: &DfsPath) -> Result {
    // This look-up recalls a mount's delegation, so that it sends its pending removals.
    remote.find(directory).await?;
    let contents = Contents::load(remote, std::slice::from_ref(directory)).await?;
    let (mut inodes, mut found) = match contents.directories(remote, directory).await {
        Ok(inodes) => (inodes, Vec::new()),
        Err(failure) if names_no_directory(&failure) => {
            (Vec::new(), file_versions(remote, &contents, directory).await?.ok_or(failure)?)
        }
        Err(failure) => return Err(failure),
    };
    // Include the entries of directories that have been removed too.
    let mut open = Vec::from_iter(inodes.iter().map(|inode| (directory.clone(), *inode)));
    while let Some((path, inode)) = open.pop() {
        for junction in contents.junctions.iter().filter(|junction| junction.parent == inode) {
            if !inodes.contains(&junction.target) {
                inodes.push(junction.target);
                open.push((path.join(&junction.name), junction.target));
            }
        }
        for kept in contents.from(inode) {
            let path = path.join(&kept.removed.name);
            if kept.attr.kind == FileKind::Directory {
                open.push((path.clone(), kept.attr.inode));
            }
            found.push((path, kept));
        }
    }
    found.sort_by(|(a, x), (b, y)| (x.removed.at_s, a).cmp(&(y.removed.at_s, b)));
    for (path, kept) in &found {
        let attr = match kept.is_link {
            true => visible(remote.dfs.getattr(&remote.caller, kept.removed.inode).await.map_err(Failure::from))?,
            false => Some(kept.attr.clone()),
        };
        // A link cannot return if its file has been deleted since.
        attr.map_or(Ok(()), |attr| print(context, path, kept, &attr))?;
    }
    let others = contents.all().count() - found.len();
    if others > 0 && !inodes.is_empty() {
        name_others(context, remote, &contents, &inodes, others).await?;
    }
    contents.require_complete()
}

/// Whether a lookup showed that no directory has or had its path. After any other failure, that is unknown.
fn names_no_directory(failure: &Failure) -> bool {
    matches!(failure.wire_kind(), Some(ErrorKind::NotFound | ErrorKind::NotADirectory))
}

/// The removed files that had this path, oldest first. `None` if there are none.
async fn file_versions<'a>(
    remote: &Remote,
    contents: &'a Contents,
    path: &DfsPath,
) -> Result<Option<Vec<(DfsPath, &'a Kept)>>> {
    let Some((parent, name)) = path.split() else { return Ok(None) };
    let mut versions = match contents.directories(remote, &parent).await {
        Err(failure) if names_no_directory(&failure) => return Ok(None),
        parents => contents.versions(&parents?, name),
    };
    versions.retain(|kept| kept.attr.kind != FileKind::Directory);
    Ok((!versions.is_empty()).then(|| versions.into_iter().rev().map(|kept| (path.clone(), kept)).collect()))
}

/// Names the directories that the other entries were removed from, those with the latest removals first.
async fn name_others(
    context: &Context,
    remote: &Remote,
    contents: &Contents,
    listed: &[InodeId],
    count: usize,
) -> Result {
    let mut origins = contents.origins();
    origins.retain(|origin| !listed.contains(origin));
    origins.sort_by_cached_key(|origin| std::cmp::Reverse(contents.from(*origin).map(Kept::removed_at).max()));
    let entries = plural(count, "entry");
    let mut lines =
        vec![format!("the trash also holds {entries} from other directories; see `dfs trash list DIRECTORY`:")];
    let mut directories = Directories::new(remote);
    for origin in origins.iter().take(OTHERS_MAX) {
        let is_junction = contents.is_removed_junction(remote, *origin);
        let path = match is_junction {
            true => contents.junctions.iter().find(|it| it.target == *origin).map(|it| it.path.clone()),
            false => directories.path_below((remote.dfs.root().await?, &DfsPath::root()), *origin).await?,
        };
        let place = match path {
            Some(path) => quote(path.to_bytes()),
            None if is_junction => "a detached or missing junction; see `dfs junction list`".to_owned(),
            None => format!("a deleted or unreadable directory; see /{}/*/*.{}.*", trash::DIRECTORY, origin.0),
        };
        let below = contents.below(*origin);
        // The listed directory may be in the trash itself.
        let shown = below.iter().map(|kept| kept.attr.inode).filter(|inode| listed.contains(inode));
        let count = below.len().saturating_sub(shown.map(|inode| contents.below(inode).len()).sum());
        lines.push(format!("  {} from {place}", plural(count, "entry")));
    }
    if origins.len() > OTHERS_MAX {
        lines.push(format!("  and from {} with older removals", plural(origins.len() - OTHERS_MAX, "directory")));
    }
    context.out.flush()?;
    lines.into_iter().for_each(|line| context.out.note(line));
    Ok(())
}

fn print(context: &Context, path: &DfsPath, kept: &Kept, attr: &Attr) -> Result {
    let at = Timestamp { secs: kept.removed.at_s, nanos: 0 };
    let is_directory = attr.kind == FileKind::Directory;
    if context.out.json {
        let mut object = json!({
            "removed": units::utc_time(at), "directory": is_directory, "size_bytes": attr.size_bytes,
            "inode": attr.inode,
        });
        put_bytes(&mut object, "path", &path.to_bytes());
        return context.out.object(object);
    }
    let size = if is_directory { "-".into() } else { units::human(attr.size_bytes) };
    let mut line = format!("{}  {size:>9}  ", units::local_time(at)).into_bytes();
    line.extend_from_slice(&context.out.name(&path.to_bytes()));
    if is_directory {
        line.push(b'/');
    }
    context.out.line(line)
}

/// Removes each entry by its name, without recursion. An entry may be restored meanwhile, and directories in the trash
/// are empty.
async fn empty(context: &Context, remote: &Remote) -> Result {
    let mut tally = Tally::default();
    if remote.dfs.scope().await?.subtree.is_some() {
        // An entry belongs to the key only while the directory that it was removed from exists, so directories go last.
        let contents = Contents::load(remote, &[DfsPath::root()]).await?;
        context.out.keep_going(&mut tally, contents.require_complete())?;
        for kept in contents.origins().into_iter().flat_map(|origin| contents.below(origin).into_iter().rev()) {
            if let Some(record) = &kept.name_record {
                context.out.keep_going(&mut tally, remote.remove(kept.bin, record, FileKind::Symlink).await)?;
            }
            context.out.keep_going(&mut tally, remote.remove(kept.bin, &kept.listed, kept.attr.kind).await)?;
        }
        return tally.end();
    }
    let trash = DfsPath::root().join(&contents::name(trash::DIRECTORY)?);
    empty_group(context, remote, &trash, scan::restricted_entries(remote, None).await?, &mut tally).await?;
    for (group, own) in groups::concerned(remote, &[DfsPath::root()]).await? {
        let emptied = async {
            crate::groups::promptly(group, own.dfs.admin().leader()).await?;
            let trash = trash.join(&contents::name(&format!("@{group}"))?);
            empty_group(context, &own, &trash, scan::restricted_entries(&own, Some(remote)).await?, &mut tally).await
        };
        let emptied = emptied.await;
        context.out.keep_going(&mut tally, emptied)?;
    }
    tally.end()
}

async fn empty_group(
    context: &Context,
    remote: &Remote,
    trash: &DfsPath,
    restricted: scan::Page,
    tally: &mut Tally,
) -> Result {
    // In the order of their removal, because an entry is the caller's only while its former directory exists.
    for (bin, entry) in restricted {
        context.out.keep_going(tally, remote.remove(bin, &entry.name, entry.kind).await)?;
    }
    for (uid, bin) in scan::bins(remote).await? {
        let path = trash.join(&uid);
        let mut listing = remote.list(bin, false);
        while let Some(page) = listing.next().await? {
            let remove = |entry: DirEntry| {
                let at = path.join(&entry.name);
                async move { remote.remove(bin, &entry.name, entry.kind).await.map_err(|failure| failure.at(at)) }
            };
            let mut removals = stream::iter(page).map(remove).buffer_unordered(rm::PARALLEL);
            while let Some(done) = removals.next().await {
                context.out.keep_going(tally, done)?;
            }
        }
    }
    Ok(())
}
