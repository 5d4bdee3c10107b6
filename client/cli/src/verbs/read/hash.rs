use std::ffi::OsString;
use std::pin::pin;

use clap::builder::{OsStringValueParser, TypedValueParser};
use dfs_proto::InodeId;
use futures::StreamExt;
use serde_json::json;

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::walk::{Kind, Step, Walk};

/// Print the BLAKE3 hash of files, as b3sum does
///
/// Clients record hash values as they write, so a file that was written sequentially is not read. Of other files, only
/// the parts without a recorded value are read.
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs hash /images/disk.img\n  dfs hash --verify /a /b")]
pub struct Args {
    /// Read all data, and fail if it does not match the recorded hash
    #[arg(long)]
    verify: bool,
    /// Files to hash
    #[arg(required = true, value_parser = OsStringValueParser::new().try_map(Operand::parse))]
    paths: Vec<Operand>,
}

#[derive(Clone, Debug)]
struct Operand {
    path: DfsPath,
    /// What is printed. As with b3sum, that is the path as it was typed.
    name: String,
}

impl Operand {
    fn parse(typed: OsString) -> std::result::Result<Operand, String> {
        let path = DfsPath::parse(&typed).map_err(|failure| failure.message().to_owned())?;
        Ok(Operand { path, name: typed.to_string_lossy().into_owned() })
    }

    /// A file that this operand stands for. The matches of a pattern are named by their paths in the cluster.
    fn matched(&self, path: DfsPath) -> Operand {
        let name =
            if path == self.path { self.name.clone() } else { String::from_utf8_lossy(&path.to_bytes()).into_owned() };
        Operand { path, name }
    }
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    let paths: Vec<_> = args.paths.iter_mut().map(|operand| &mut operand.path).collect();
    operands::locate_to_read(context, paths).await?;
    context
        .with_remote(async |remote| {
            let (mut tally, mut files) = (Tally::default(), Vec::new());
            let typed = args.paths.iter().map(|operand| &operand.path);
            let mut expanded = pin!(operands::expand_each(context, remote, typed, Effect::Reads));
            for operand in &args.paths {
                let Some(paths) = expanded.next().await else { break };
                let added = paths.map(|paths| files.extend(paths.into_iter().map(|path| operand.matched(path))));
                context.out.keep_going(&mut tally, added)?;
            }
            let mut walk = Walk::new(files.into_iter().map(|file| hash(remote.clone(), file, args.verify)));
            while let Some((name, hash)) = walk.next_reporting(&context.out, &mut tally).await? {
                context.out.keep_going(&mut tally, print(context, &name, hash))?;
            }
            tally.end()
        })
        .await
}

fn hash(remote: Remote, Operand { path, name }: Operand, verify: bool) -> Step<(String, blake3::Hash)> {
    Step::expanding(Kind::Request, move || async move {
        let found = remote.stat(&path).await;
        vec![match found {
            Err(failure) => Step::ready(Err(failure)),
            Ok(attr) => Step::asking(Kind::reading(attr.size_bytes), move || async move {
                let hash = hash_inode(&remote, attr.inode, verify).await;
                hash.map(|hash| (name, hash)).map_err(|failure| failure.at(path))
            }),
        }]
    })
}

pub async fn hash_inode(remote: &Remote, inode: InodeId, verify: bool) -> Result<blake3::Hash> {
    let hash = match verify {
        true => remote.dfs.verify_content_hash(&remote.caller, inode).await,
        false => remote.dfs.content_hash(&remote.caller, inode).await,
    };
    hash.map(blake3::Hash::from).map_err(Failure::from)
}

fn print(context: &Context, name: &str, hash: blake3::Hash) -> Result {
    match context.out.json {
        true => context.out.object(json!({"path": name, "blake3": hash.to_string()})),
        false => context.out.line(checksum_line(name.as_bytes(), hash)),
    }
}

/// The format of b3sum: a line whose name needs escapes starts with a backslash.
pub fn checksum_line(name: &[u8], hash: blake3::Hash) -> Vec<u8> {
    let mut escaped = Vec::new();
    for byte in name {
        match byte {
            b'\\' => escaped.extend_from_slice(b"\\\\"),
            b'\n' => escaped.extend_from_slice(b"\\n"),
            _ => escaped.push(*byte),
        }
    }
    [format!("{}{hash}  ", if escaped == name { "" } else { "\\" }).into_bytes(), escaped].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_as_b3sum_does_it() {
        let hash = blake3::hash(b"");
        assert_eq!(checksum_line(b"/a b\t", hash), format!("{hash}  /a b\t").as_bytes());
        assert_eq!(checksum_line(b"/a\nb\\n", hash), format!("\\{hash}  /a\\nb\\\\n").as_bytes());
    }
}
