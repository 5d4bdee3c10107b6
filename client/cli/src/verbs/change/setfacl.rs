use std::path::{Path, PathBuf};
use std::sync::Arc;

use dfs_proto::{ErrorKind, FileKind};

use crate::attributes::acl::{Acls, Change, Entry, parse_entries};
use crate::attributes::{self, Scope};
use crate::context::Context;
use crate::error::{Failure, Result};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Purpose;
use crate::text_file;

/// Change access control lists, as setfacl does
#[derive(clap::Args, Debug)]
#[command(
    before_help = "\
Examples:
  dfs setfacl -m u:ana:rw,g:staff:r /docs/report.pdf
  dfs setfacl -R -m g:staff:rX,d:g:staff:rX /docs
  dfs setfacl -x u:ana /docs/report.pdf",
    override_usage = "dfs setfacl [OPTIONS] <-m ENTRIES|-x ENTRIES|-b|...> <PATHS>...",
    after_help = "Options are applied in this order: -b, -k, --set, -x, -m.",
    group = clap::ArgGroup::new("change").required(true).multiple(true)
)]
pub struct Args {
    /// Add or change entries, such as u:ana:rw, g::r or d:o::-
    #[arg(short = 'm', long, value_name = "ENTRIES", group = "change")]
    modify: Vec<String>,
    /// As -m, with entries from a local file; `-` reads standard input
    #[arg(short = 'M', long, value_name = "FILE", group = "change")]
    modify_file: Option<PathBuf>,
    /// Remove entries, such as u:ana
    #[arg(short = 'x', long, value_name = "ENTRIES", group = "change")]
    remove: Vec<String>,
    /// As -x, with entries from a local file
    #[arg(short = 'X', long, value_name = "FILE", group = "change")]
    remove_file: Option<PathBuf>,
    /// Replace the ACL
    #[arg(long, value_name = "ENTRIES", group = "change")]
    set: Vec<String>,
    /// As --set, with entries from a local file
    #[arg(long, value_name = "FILE", group = "change")]
    set_file: Option<PathBuf>,
    /// Remove all entries except those for the owner, the group and others
    #[arg(short = 'b', long, group = "change")]
    remove_all: bool,
    /// Remove the default ACL
    #[arg(short = 'k', long, group = "change")]
    remove_default: bool,
    /// Apply all entries to the default ACL
    #[arg(short = 'd', long)]
    default: bool,
    /// Do not recalculate the mask
    #[arg(short = 'n', long, overrides_with = "mask")]
    no_mask: bool,
    /// Recalculate the mask even if an entry sets it
    #[arg(long)]
    mask: bool,
    /// Include everything below a directory, except symbolic links
    #[arg(short = 'R', long)]
    recursive: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let mut edits = entries(&args, &args.remove, args.remove_file.as_deref(), true)?;
    edits.extend(entries(&args, &args.modify, args.modify_file.as_deref(), false)?);
    let change = Change {
        remove_extended: args.remove_all,
        remove_default: args.remove_default,
        set: entries(&args, &args.set, args.set_file.as_deref(), false)?,
        edits,
        recalculate: (args.mask || args.no_mask).then_some(args.mask),
    };
    let sets_default = change.set.iter().chain(&change.edits).any(|entry| entry.default);
    operands::locate(context, &mut args.paths).await?;
    operands::require_writable(&args.paths).await?;
    let scope = Scope { recursive: args.recursive, skips_links: true, follow: true, purpose: Purpose::Change };
    let change = Arc::new(change);
    attributes::change_each(context, &args.paths, scope, move |remote, attr| async move {
        let is_directory = attr.kind == FileKind::Directory;
        if sets_default && !is_directory && !scope.recursive {
            return Err(Failure::of(ErrorKind::NotADirectory, "only a directory can have a default ACL"));
        }
        let old = Acls::load(&remote, &attr).await?;
        old.changed(&change, is_directory)?.store(&remote, &attr, &old).await
    })
    .await
}

fn entries(args: &Args, typed: &[String], file: Option<&Path>, removes: bool) -> Result<Vec<Entry>> {
    let mut text = typed.join("\n") + "\n";
    if let Some(file) = file {
        text += &text_file::read(file)?;
    }
    let mut entries = parse_entries(&text, removes)?;
    if entries.is_empty() && !typed.is_empty() {
        return Err(Failure::usage("the list of ACL entries is empty"));
    }
    entries.iter_mut().for_each(|entry| entry.default |= args.default);
    Ok(entries)
}
