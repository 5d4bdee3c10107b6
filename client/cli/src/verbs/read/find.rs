mod criteria;

use std::ffi::OsString;

use dfs_proto::FileKind;

use self::criteria::{Comparison, parse_days, parse_size, whole_days};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::pattern::{Pattern, Syntax};
use crate::remote::Purpose;
use crate::walk::{Step, Tree, Visit};

/// Find files by name, type, size and age
#[derive(clap::Args, Debug)]
#[command(
    before_help = "Examples:\n  dfs find /docs -name '*.pdf'\n  dfs find / -type f -size +1G\n  dfs find /logs -mtime +30 -print0 | xargs -0r dfs rm\n  dfs --json find / -type d"
)]
pub struct Args {
    #[arg(default_value = "/")]
    paths: Vec<DfsPath>,
    /// Match the base name against a glob pattern, which may use `*`, `?`, `[a-z]` and `[!a]`
    #[arg(long, value_name = "PATTERN")]
    name: Option<OsString>,
    /// As -name, in either case
    #[arg(long, value_name = "PATTERN")]
    iname: Option<OsString>,
    /// Match the whole days since the last modification: +N more than N, -N less than N, N exactly
    #[arg(long, value_name = "DAYS", allow_hyphen_values = true, value_parser = parse_days)]
    mtime: Option<Comparison<i64>>,
    /// End each path with NUL instead of a newline, for `xargs -0`
    #[arg(long)]
    print0: bool,
    /// Ignored; paths are always printed
    #[arg(long, hide = true)]
    print: bool,
    /// Match the type: f file, d directory, l symlink, p FIFO, s socket, c character device, b block device
    #[arg(long = "type", value_name = "LETTER", value_parser = parse_kind)]
    kind: Option<FileKind>,
    /// Match the size in bytes: +N more than N, -N less than N, N exactly; accepts the suffixes K, M and G
    #[arg(long, allow_hyphen_values = true, value_parser = parse_size)]
    size: Option<Comparison<u64>>,
    /// Descend at most this many directory levels
    #[arg(long, value_name = "LEVELS")]
    maxdepth: Option<usize>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    if args.print0 && context.out.json {
        return Err(Failure::usage("-print0 cannot be combined with --json"));
    }
    let mut patterns = Vec::new();
    for (pattern, syntax) in [(&args.name, Syntax::Name), (&args.iname, Syntax::CaselessName)] {
        patterns.extend(pattern.as_ref().map(|pattern| Pattern::new(pattern.as_encoded_bytes(), syntax)).transpose()?);
    }
    let (deepest, now_s) = (args.maxdepth.unwrap_or(usize::MAX), jiff::Timestamp::now().as_second());
    context
        .with_remote(async |remote| {
            let tree = Tree::new(remote, Purpose::Show, move |visit, below| {
                let below = if visit.depth < deepest { below } else { Vec::new() };
                Step::ready(Ok(visit)).then(below)
            });
            let show = async |visit: Visit| {
                if matches(&args, &patterns, &visit, now_s) { print(context, &args, &visit) } else { Ok(()) }
            };
            operands::for_each_in(context, remote, &args.paths, Effect::Reads, |path| tree.start(path, false), show)
                .await
        })
        .await
}

fn matches(args: &Args, patterns: &[Pattern], visit: &Visit, now_s: i64) -> bool {
    let name = visit.path.split().map_or(&b"/"[..], |(_, name)| name.as_bytes());
    patterns.iter().all(|pattern| pattern.matches(name))
        && args.mtime.is_none_or(|days| days.holds(whole_days(now_s.saturating_sub(visit.attr.mtime.secs))))
        && args.kind.is_none_or(|kind| kind == visit.attr.kind)
        && args.size.is_none_or(|size| size.holds(visit.attr.size_bytes))
}

fn print(context: &Context, args: &Args, visit: &Visit) -> Result {
    if args.print0 {
        return context.out.bytes(&[&context.out.name(&visit.path.to_bytes())[..], b"\0"].concat());
    }
    if context.out.json {
        return context.out.object(super::stat::object(&visit.path, &visit.attr));
    }
    context.out.line(context.out.name(&visit.path.to_bytes()))
}

fn parse_kind(text: &str) -> std::result::Result<FileKind, String> {
    Ok(match text {
        "f" => FileKind::File,
        "d" => FileKind::Directory,
        "l" => FileKind::Symlink,
        "p" => FileKind::Fifo,
        "s" => FileKind::Socket,
        "c" => FileKind::CharDevice,
        "b" => FileKind::BlockDevice,
        _ => return Err(format!("`{text}` is not a type: use f, d, l, p, s, c or b")),
    })
}
