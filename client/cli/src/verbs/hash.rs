use futures::{StreamExt, stream};
use serde_json::json;

use crate::context::Context;
use crate::error::{Failure, Result, Tally};
use crate::operands;
use crate::path::DfsPath;
use crate::remote::Remote;

/// Files that are hashed at the same time.
const CONCURRENCY: usize = 8;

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
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate(context, &mut args.paths).await?;
    context
        .with_remote(async |remote| {
            let mut tally = Tally::default();
            let verify = args.verify;
            let paths = operands::expand_all(context, remote, &args.paths, &mut tally).await?;
            let hashes = paths.iter().map(|path| async move { (path, hash(remote, path, verify).await) });
            let mut hashes = stream::iter(hashes).buffered(CONCURRENCY);
            while let Some((path, hash)) = hashes.next().await {
                let printed = hash.and_then(|hash| print(context, path, hash));
                context.out.keep_going(&mut tally, printed)?;
            }
            tally.end()
        })
        .await
}

async fn hash(remote: &Remote, path: &DfsPath, verify: bool) -> Result<blake3::Hash> {
    let inode = remote.stat(path).await?.inode;
    let hash = match verify {
        true => remote.dfs.verify_content_hash(&remote.caller, inode).await,
        false => remote.dfs.content_hash(&remote.caller, inode).await,
    };
    hash.map(blake3::Hash::from).map_err(|error| Failure::from(error).at(path))
}

fn print(context: &Context, path: &DfsPath, hash: blake3::Hash) -> Result {
    let name = path.to_bytes();
    let name = String::from_utf8_lossy(&name);
    match context.out.json {
        true => context.out.object(json!({"path": name, "blake3": hash.to_string()})),
        false => context.out.line(checksum_line(&name, hash)),
    }
}

/// The format of b3sum: a line whose name needs escapes starts with a backslash.
fn checksum_line(name: &str, hash: blake3::Hash) -> String {
    let escaped = name.replace('\\', "\\\\").replace('\n', "\\n");
    format!("{}{hash}  {escaped}", if escaped == name { "" } else { "\\" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_escaped_as_b3sum_does_it() {
        let hash = blake3::hash(b"");
        assert_eq!(checksum_line("/a b\t", hash), format!("{hash}  /a b\t"));
        assert_eq!(checksum_line("/a\nb\\n", hash), format!("\\{hash}  /a\\nb\\\\n"));
    }
}
