//! Putting things back.

use dfs_proto::msg::meta::RenameMode;
use dfs_proto::{ErrorKind, FileKind, InodeId, Name};
use futures::{StreamExt, stream};
use serde_json::json;

use super::contents::{Contents, Kept, Place, not_here};
use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::text::plural;
use crate::units;
use crate::verbs::rm;

/// With a directory comes back what was removed from it in so many seconds before: so long may `rm -r` have taken. What
/// was removed earlier somebody did not want.
const TOGETHER_S: i64 = 3600;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// Original paths of the removed files or directories
    #[arg(required = true)]
    pub paths: Vec<DfsPath>,
    /// Restore to this path instead; it must not exist
    #[arg(long, value_name = "PATH")]
    pub to: Option<DfsPath>,
    /// Restore an older version of the path: 0 is the one removed last, 1 the one before it, and so on
    #[arg(long, value_name = "N", default_value_t = 0)]
    before: usize,
    /// For a directory, restore everything removed from it, not only what was removed within an hour of the last
    /// removal
    #[arg(long)]
    all: bool,
}

/// Something on its way back.
struct Return<'a> {
    kept: &'a Kept,
    path: DfsPath,
    parent: InodeId,
    name: Name,
}

pub async fn run(context: &Context, remote: &Remote, args: &Args) -> Result {
    if args.to.is_some() && args.paths.len() > 1 {
        return Err(Failure::usage("--to takes only one path to restore"));
    }
    // A mount tells what it has done to directories of its own when somebody looks at them.
    for path in &args.paths {
        remote.find(path).await?;
    }
    let contents = Contents::load(remote).await?;
    let mut tally = Tally::default();
    for path in &args.paths {
        let restored = restore(context, remote, args, &contents, path, &mut tally).await;
        context.out.keep_going(&mut tally, restored)?;
    }
    tally.end()
}

async fn restore(
    context: &Context,
    remote: &Remote,
    args: &Args,
    contents: &Contents,
    path: &DfsPath,
    tally: &mut Tally,
) -> Result {
    let there = remote.find(path).await?.filter(|attr| attr.kind == FileKind::Directory && args.to.is_none());
    // Of a directory that is there, what was in it.
    let inside =
        there.and_then(|attr| Some((attr.inode, contents.from(attr.inode).map(|kept| kept.removed.at_s).max()?)));
    let mut wave = match inside {
        Some((directory, last_s)) => {
            let wave = below(args, contents, directory, path, last_s);
            let earlier = contents.last_of(directory, i64::MIN).count() - wave.len();
            if earlier > 0 {
                context
                    .out
                    .note(format!("skipped {} removed earlier; --all restores everything", plural(earlier, "entry")));
            }
            wave
        }
        None => vec![last_name(remote, args, contents, path).await?],
    };
    let (mut count, mut bytes) = (0u64, 0);
    while !wave.is_empty() {
        let put_back = |back| async move { back_in_place(remote, &back).await.map(|()| back) };
        let mut under_way = stream::iter(wave).map(put_back).buffer_unordered(rm::PARALLEL);
        let mut next = Vec::new();
        while let Some(done) = under_way.next().await {
            match done {
                Ok(Return { kept, path, .. }) => {
                    count += 1;
                    bytes += kept.attr.mapped_bytes;
                    next.extend(below(args, contents, kept.attr.inode, &path, kept.removed.at_s));
                }
                Err(failure) => context.out.keep_going(tally, Err(failure))?,
            }
        }
        wave = next;
    }
    if context.out.json {
        let mut object = json!({"restored": count, "bytes": bytes});
        put_bytes(&mut object, "path", &path.to_bytes());
        return context.out.object(object);
    }
    context.out.say(format!("{path}: restored {}, {}", plural(count, "entry"), units::human(bytes)))
}

/// What had the path's last name.
async fn last_name<'a>(remote: &Remote, args: &Args, contents: &'a Contents, path: &DfsPath) -> Result<Return<'a>> {
    let (above, name) = path.split().ok_or_else(|| not_here(path))?;
    let from = match remote.find(&above).await? {
        Some(attr) => attr.inode,
        None if args.to.is_some() => contents.directory(remote, &above).await?,
        None => put_back_directories(remote, contents, &above).await?,
    };
    let kept = contents.version(from, name, args.before).ok_or_else(|| not_here(path))?;
    let (path, (parent, name)) = match &args.to {
        None => (path, (from, kept.removed.name.clone())),
        Some(to) => (to, remote.place(to).await?),
    };
    Ok(Return { kept, path: path.clone(), parent, name })
}

/// Puts back the directories of a path that were removed, without what was in them. Answers the last one.
async fn put_back_directories(remote: &Remote, contents: &Contents, path: &DfsPath) -> Result<InodeId> {
    let (mut parent, mut at) = (InodeId::ROOT, DfsPath::root());
    for (place, name) in contents.locate(remote, path).await?.into_iter().zip(path.names()) {
        at = at.join(name);
        parent = match place {
            Place::There(attr) => attr.inode,
            Place::Kept(kept) => {
                back_in_place(remote, &Return { kept, path: at.clone(), parent, name: name.clone() }).await?;
                kept.attr.inode
            }
        };
    }
    Ok(parent)
}

async fn back_in_place(remote: &Remote, back: &Return<'_>) -> Result {
    let Return { kept, path, parent, name } = back;
    let renamed = remote.dfs.rename(&remote.caller, kept.bin, &kept.listed, *parent, name, RenameMode::NoReplace).await;
    match renamed {
        Ok(_) => Ok(()),
        Err(error) if error.kind == ErrorKind::Exists => {
            Err(Failure::of(error.kind, "already exists").at(path).hint("restore it to another path with `--to PATH`"))
        }
        Err(error) => Err(Failure::from(error).at(path)),
    }
}

/// What was removed from a directory together with what went at `last_s`.
fn below<'a>(args: &Args, contents: &'a Contents, directory: InodeId, path: &DfsPath, last_s: i64) -> Vec<Return<'a>> {
    let since_s = if args.all { i64::MIN } else { last_s.saturating_sub(TOGETHER_S) };
    let back = |kept: &'a Kept| {
        let name = kept.removed.name.clone();
        Return { kept, path: path.join(&name), parent: directory, name }
    };
    contents.last_of(directory, since_s).map(back).collect()
}
