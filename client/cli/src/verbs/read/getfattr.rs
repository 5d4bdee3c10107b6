use std::ffi::OsString;
use std::sync::Arc;

use dfs_proto::{Attr, ErrorKind, XattrName};
use serde_json::json;

use crate::attributes::encoding::{self, Encoding};
use crate::attributes::{self, Scope};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::pattern::{Pattern, Syntax};
use crate::remote::{Purpose, Remote};

/// Print extended attributes, as getfattr does
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs getfattr -d /a.txt\n  dfs getfattr -n user.origin --only-values /a.txt")]
pub struct Args {
    /// Print the value of this attribute
    #[arg(short = 'n', long)]
    name: Option<OsString>,
    /// Print the values of all matching attributes, not only their names
    #[arg(short = 'd', long)]
    dump: bool,
    /// Encoding of values; by default text, or base64 for binary values
    #[arg(short = 'e', long)]
    encoding: Option<Encoding>,
    /// Include the names that match a regular expression, or all names for `-`; it may use ^ $ . .* [] () and |
    #[arg(short = 'm', long = "match", value_name = "REGEX", default_value = r"^user\.", value_parser = parse_match)]
    pattern: Pattern,
    /// Print only the values, without encoding them
    #[arg(long)]
    only_values: bool,
    /// Read the attributes of a symbolic link, not of its target; also -h before a path
    #[arg(long)]
    no_dereference: bool,
    /// Keep the leading slash of paths
    #[arg(long)]
    absolute_names: bool,
    /// Include everything below a directory
    #[arg(short = 'R', long)]
    recursive: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let name = args.name.as_deref().map(crate::verbs::change::setfattr::parse_name).transpose()?;
    operands::locate_to_read(context, &mut args.paths).await?;
    let follow = !args.no_dereference;
    let scope = Scope { recursive: args.recursive, skips_links: follow, follow, purpose: Purpose::Show };
    let args = Arc::new(args);
    let shared = Arc::clone(&args);
    let ask = move |remote: Remote, attr: Attr| async move { load(&shared, &remote, &attr, name.as_ref()).await };
    attributes::for_each(context, &args.paths, scope, ask, |visit, found| print(context, &args, &visit.path, &found))
        .await
}

/// Names, with their values if those are to be printed.
type Attributes = Vec<(XattrName, Option<Vec<u8>>)>;

async fn load(args: &Args, remote: &Remote, attr: &Attr, only: Option<&XattrName>) -> Result<Attributes> {
    let mut names = match only {
        Some(name) => vec![name.clone()],
        None if attr.xattrs.is_empty() => Vec::new(),
        None => remote.dfs.list_xattrs(&remote.caller, attr.inode).await?,
    };
    names.retain(|name| only.is_some() || args.pattern.matches(name.as_bytes()));
    names.sort();
    let mut found = Vec::new();
    for name in names {
        if only.is_none() && !args.dump && !args.only_values {
            found.push((name, None));
            continue;
        }
        match remote.dfs.get_xattr(&remote.caller, attr.inode, &name).await {
            Ok(value) => found.push((name, Some(value.into()))),
            // Removed since it was listed.
            Err(error) if error.kind == ErrorKind::NoAttribute && only.is_none() => {}
            Err(error) => return Err(Failure::from(error)),
        }
    }
    Ok(found)
}

fn print(context: &Context, args: &Args, path: &DfsPath, found: &Attributes) -> Result {
    let out = &context.out;
    if out.json {
        return found.iter().try_for_each(|(name, value)| {
            let mut object = json!({});
            put_bytes(&mut object, "path", &path.to_bytes());
            put_bytes(&mut object, "name", name.as_bytes());
            value.iter().for_each(|value| put_bytes(&mut object, "value", value));
            out.object(object)
        });
    }
    if args.only_values || found.is_empty() {
        return found.iter().flat_map(|(_, value)| value).try_for_each(|value| out.bytes(value));
    }
    let path = encoding::escape(&attributes::header_path(path, args.absolute_names), b"\\\n\r", b"");
    out.line([&b"# file: "[..], &out.name(&path)].concat())?;
    for (name, value) in found {
        let mut line = encoding::escape(name.as_bytes(), b"\\=\n\r", b"");
        if let Some(value) = value {
            line.push(b'=');
            line.extend(encoding::encode(value, args.encoding));
        }
        out.line(out.name(&line))?;
    }
    out.line("")
}

/// Translates the regular expressions that have an equivalent glob.
fn parse_match(regex: &str) -> std::result::Result<Pattern, String> {
    let mut glob = String::from("{");
    let mut chars = if regex == "-" { "" } else { regex }.chars().peekable();
    let (mut depth, mut at_start, mut anchored) = (0_usize, true, false);
    while let Some(c) = chars.next() {
        if std::mem::take(&mut at_start) {
            if c == '^' {
                continue;
            }
            glob.push('*');
        }
        match c {
            '.' if chars.next_if_eq(&'*').is_some() => glob.push('*'),
            '.' => glob.push('?'),
            '[' => glob.extend(std::iter::once(c).chain(chars.by_ref().take_while(|c| *c != ']')).chain([']'])),
            '$' if depth == 0 && chars.peek().is_none_or(|next| *next == '|') => anchored = true,
            '|' if depth == 0 => {
                glob.push_str(if std::mem::take(&mut anchored) { "," } else { "*," });
                at_start = true;
            }
            '|' => glob.push(','),
            '(' => {
                depth += 1;
                glob.push('{');
            }
            ')' if depth > 0 => {
                depth -= 1;
                glob.push('}');
            }
            '^' | '$' | '*' | '+' | '?' | '{' => return Err(format!("`{c}` is not supported at this position")),
            '\\' => glob.extend(['\\', chars.next().unwrap_or(c)]),
            _ => glob.extend(['\\', c]),
        }
    }
    if depth > 0 {
        return Err("a `(` is not closed".into());
    }
    glob.push_str(if anchored { "}" } else { "*}" });
    Pattern::new(glob.as_bytes(), Syntax::Hadoop).map_err(|failure| failure.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_selected_by_regular_expressions() {
        for (regex, expected) in [
            ("-", [true, true]),
            ("", [true, true]),
            (r"^user\.", [true, false]),
            ("user", [true, true]),
            ("user$|^x", [false, true]),
            ("^(user|x).*[0-9]$", [true, false]),
        ] {
            let pattern = parse_match(regex).unwrap();
            assert_eq!(["user.a1", "trusted.user"].map(|name| pattern.matches(name.as_bytes())), expected, "{regex}");
        }
        assert!(parse_match("a+").is_err());
    }
}
