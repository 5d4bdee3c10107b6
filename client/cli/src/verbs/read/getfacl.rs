use dfs_client::files::acl::Who;
use dfs_proto::Attr;
use serde_json::json;

use crate::attributes::acl::{Acl, Acls};
use crate::attributes::{self, Scope, encoding};
use crate::context::Context;
use crate::error::Result;
use crate::output::put_bytes;
use crate::path::DfsPath;
use crate::remote::{Purpose, Remote};
use crate::{operands, users};

/// Print access control lists, as getfacl does
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs getfacl /docs\n  dfs getfacl -R -s /docs")]
pub struct Args {
    /// Print only the access ACL
    #[arg(short = 'a', long)]
    access: bool,
    /// Print only the default ACL
    #[arg(short = 'd', long)]
    default: bool,
    /// Omit the comment header
    #[arg(short = 'c', long)]
    omit_header: bool,
    /// Print the effective permissions of every entry that the mask applies to
    #[arg(short = 'e', long, overrides_with = "no_effective")]
    all_effective: bool,
    /// Print no effective permissions
    #[arg(short = 'E', long)]
    no_effective: bool,
    /// Skip files that have only the owner, group and other entries
    #[arg(short = 's', long)]
    skip_base: bool,
    /// Include everything below a directory, except symbolic links
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Print numeric user and group IDs
    #[arg(short = 'n', long)]
    numeric: bool,
    /// Keep the leading slash of paths
    #[arg(short = 'p', long)]
    absolute_names: bool,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    let scope = Scope { recursive: args.recursive, skips_links: true, follow: true, purpose: Purpose::Show };
    let load = |remote: Remote, attr: Attr| async move { Acls::load(&remote, &attr).await };
    attributes::for_each(context, &args.paths, scope, load, |visit, acls| {
        print(context, &args, &visit.path, &visit.attr, acls)
    })
    .await
}

fn print(context: &Context, args: &Args, path: &DfsPath, attr: &Attr, acls: Acls) -> Result {
    let out = &context.out;
    let both = args.access == args.default;
    let access = if both || args.access { acls.access } else { Acl::default() };
    let default = if both || args.default { acls.default } else { Acl::default() };
    if args.skip_base && !access.is_extended() && default.0.is_empty() {
        return Ok(());
    }
    let (owner, group) = (user(args, attr.uid), group(args, attr.gid));
    if out.json {
        let entries = |acl: &Acl| acl.0.iter().map(|(tag, bits)| entry(args, *tag, *bits)).collect::<Vec<_>>();
        let mut object =
            json!({"owner": owner, "group": group, "access": entries(&access), "default": entries(&default)});
        put_bytes(&mut object, "path", &path.to_bytes());
        return out.object(object);
    }
    if !args.omit_header {
        let path = encoding::escape(&attributes::header_path(path, args.absolute_names), b"\n\r", b"\\");
        out.line([&b"# file: "[..], &out.name(&path)].concat())?;
        out.line(format!("# owner: {owner}\n# group: {group}"))?;
        if attr.mode & 0o7000 != 0 {
            out.line(format!("# flags: {}", letters((attr.mode >> 9) as u8, "sst")))?;
        }
    }
    for (acl, prefix) in [(&access, ""), (&default, if both { "default:" } else { "" })] {
        for (tag, bits) in &acl.0 {
            let mask = acl.0.get(&Who::Mask).filter(|_| tag.is_masked() && !args.no_effective);
            let effective = mask.map(|mask| mask & bits).filter(|effective| args.all_effective || effective != bits);
            let comment = effective.map(|bits| format!("\t#effective:{}", letters(bits, "rwx"))).unwrap_or_default();
            out.line(format!("{prefix}{}{comment}", entry(args, *tag, *bits)))?;
        }
    }
    if args.omit_header && access.0.is_empty() && default.0.is_empty() { Ok(()) } else { out.line("") }
}

fn entry(args: &Args, tag: Who, bits: u8) -> String {
    let (kind, name) = match tag {
        Who::Owner => ("user", String::new()),
        Who::User(uid) => ("user", user(args, uid)),
        Who::OwningGroup => ("group", String::new()),
        Who::Group(gid) => ("group", group(args, gid)),
        Who::Mask => ("mask", String::new()),
        Who::Others => ("other", String::new()),
    };
    format!("{kind}:{name}:{}", letters(bits, "rwx"))
}

fn letters(bits: u8, names: &str) -> String {
    names.chars().zip([4, 2, 1]).map(|(name, bit)| if bits & bit != 0 { name } else { '-' }).collect()
}

fn user(args: &Args, uid: u32) -> String {
    if args.numeric { uid.to_string() } else { users::user_name(uid) }
}

fn group(args: &Args, gid: u32) -> String {
    if args.numeric { gid.to_string() } else { users::group_name(gid) }
}
