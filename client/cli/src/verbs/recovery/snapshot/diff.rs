use dfs_proto::{FileKind, Name};
use dfs_trees::diff::{self, DiffKind, Difference};
use dfs_trees::ranges;
use serde_json::json;

use super::find::{self, below};
use crate::context::Context;
use crate::error::Result;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::verbs::read::ls::kind_name;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// The first snapshot, or `.` for the present tree
    #[arg(value_parser = parse_state)]
    from: State,
    /// The second snapshot, or `.` for the present tree
    #[arg(value_parser = parse_state)]
    to: State,
    /// Directory or file to compare
    #[arg(default_value = "/")]
    pub path: DfsPath,
    /// Also show the byte ranges that may differ in changed files
    #[arg(long)]
    ranges: bool,
}

#[derive(Clone, Debug)]
struct State(Option<Name>);

fn parse_state(text: &str) -> std::result::Result<State, String> {
    (text != ".").then(|| super::parse_name(text)).transpose().map(State)
}

pub async fn run(context: &Context, remote: &Remote, args: &Args) -> Result {
    let path = remote.real(&args.path, false).await?;
    let before = find::in_named(remote, args.from.0.as_ref(), &path).await?;
    let after = find::in_named(remote, args.to.0.as_ref(), &path).await?;
    let compared = diff::compare(&remote.dfs, &remote.caller, before.inode, after.inode).await?;
    super::restore::warn_of_late(context, compared.late);
    print(context, remote, &path, &compared.differences, args.ranges).await
}

/// A directory's time changes with its entries, which have their own lines.
pub fn is_shown(difference: &Difference) -> bool {
    let Difference { kind, permissions, xattrs, .. } = difference;
    *kind != DiffKind::Changed || difference.entry().attr.kind != FileKind::Directory || *permissions || *xattrs
}

pub async fn print(context: &Context, remote: &Remote, top: &DfsPath, all: &[Difference], with_ranges: bool) -> Result {
    for difference in all.iter().filter(|difference| is_shown(difference)) {
        let (entry, Difference { kind, before, data, permissions, xattrs, mtime, .. }) =
            (difference.entry(), difference);
        let (change, path) = (format!("{kind:?}").to_lowercase(), below(top, &entry.path));
        let from = before.as_ref().filter(|_| *kind == DiffKind::Renamed).map(|old| below(top, &old.path));
        let aspects = [(data, "data"), (permissions, "permissions"), (xattrs, "xattrs"), (mtime, "mtime")];
        let mut aspects: Vec<_> =
            aspects.iter().filter(|(differs, _)| **differs).map(|(_, word)| word.to_string()).collect();
        let ranges = match before.as_ref().filter(|_| with_ranges && *data) {
            Some(old) => Some(ranges::changed_ranges(&remote.dfs, &old.attr, &entry.attr).await?),
            None => None,
        };
        if context.out.json {
            let mut object = json!({"change": change, "type": kind_name(entry.attr.kind), "differs": aspects});
            put_bytes(&mut object, "path", &path);
            from.inspect(|from| put_bytes(&mut object, "from", from));
            if let Some(ranges) = ranges {
                object["ranges"] = ranges.iter().map(|range| json!([range.start, range.end])).collect();
            }
            context.out.object(object)?;
            continue;
        }
        let mut line = find::line(context, &change, from.as_deref(), &path, entry.attr.kind);
        aspects.extend(ranges.iter().flatten().map(|range| format!("{range:?}")));
        if !aspects.is_empty() {
            line.extend(format!("  ({})", aspects.join(", ")).bytes());
        }
        context.out.line(line)?;
    }
    Ok(())
}
