use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt;

use dfs_proto::{XattrMode, XattrName, XattrValue};

use crate::attributes::{self, Scope, encoding};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Purpose;

/// Set or remove an extended attribute, as setfattr does
#[derive(clap::Args, Debug)]
#[command(
    before_help = "Examples:\n  dfs setfattr -n user.origin -v camera /a.jpg\n  dfs setfattr -x user.origin /a.jpg",
    group = clap::ArgGroup::new("change").required(true)
)]
pub struct Args {
    /// Set this attribute; the name starts with a namespace, usually `user.`
    #[arg(short = 'n', long, group = "change")]
    name: Option<OsString>,
    /// Remove this attribute
    #[arg(short = 'x', long, value_name = "NAME", group = "change")]
    remove: Option<OsString>,
    /// The value: text, 0x and hexadecimal digits, or 0s and base64; empty by default
    #[arg(short = 'v', long, conflicts_with = "remove", allow_hyphen_values = true)]
    value: Option<OsString>,
    /// Store the value exactly as given
    #[arg(long)]
    raw: bool,
    /// Change a symbolic link, not its target; also -h before a path
    #[arg(long)]
    no_dereference: bool,
    // Replaces the global option, whose `-v` is the value here.
    #[arg(long, hide = true)]
    verbose: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let name = parse_name(args.name.as_deref().or(args.remove.as_deref()).unwrap_or_default())?;
    let typed = args.value.as_deref().unwrap_or_default().as_bytes();
    let value = if args.raw { Some(typed.to_vec()) } else { encoding::decode(typed) }.ok_or_else(|| {
        Failure::usage("the value starts with 0x or 0s, but is not valid hexadecimal or base64")
            .hint("`--raw` stores it as text")
    })?;
    let value = XattrValue::new(value).map_err(|error| Failure::usage(error.to_string()))?;
    operands::locate(context, &mut args.paths).await?;
    // A trailing `/` follows a symbolic link in spite of `--no-dereference`.
    let (followed, entries): (Vec<&DfsPath>, Vec<&DfsPath>) =
        args.paths.iter().partition(|path| !args.no_dereference || path.wants_directory());
    operands::require_writable(followed).await?;
    operands::require_writable_entries(entries).await?;
    let scope = Scope { recursive: false, skips_links: false, follow: !args.no_dereference, purpose: Purpose::Change };
    let removes = args.remove.is_some();
    attributes::change_each(context, &args.paths, scope, move |remote, attr| async move {
        let done = match removes {
            true => remote.dfs.remove_xattr(&remote.caller, attr.inode, &name).await,
            false => remote.dfs.set_xattr(&remote.caller, attr.inode, &name, value, XattrMode::Set).await,
        };
        done.map(drop).map_err(Failure::from)
    })
    .await
}

/// Reads a name as `getfattr` prints it.
pub fn parse_name(typed: &OsStr) -> Result<XattrName> {
    XattrName::new(encoding::unescape(typed.as_bytes())).map_err(|error| Failure::usage(error.to_string()))
}
