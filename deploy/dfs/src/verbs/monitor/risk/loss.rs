//! The data that a failure would make unavailable: chunks, and from them files and paths.

use std::collections::{BTreeMap, BTreeSet};

use dfs_cli::context::Context;
use dfs_cli::error::Result;
use dfs_cli::junctions::WholeTree;
use dfs_cli::{output, text, units};
use dfs_client::Dfs;
use dfs_proto::msg::diagnose::Amount;
use dfs_proto::{ChunkId, ErrorKind, InodeId};
use serde_json::{Value, json};

/// Files are counted up to this number, unless more are to be listed.
const COUNTED_MAX: usize = 100_000;

#[derive(clap::Args, Debug)]
pub struct Listing {
    /// List at most this many files for each failure
    #[arg(long, value_name = "N", default_value_t = 10)]
    limit: usize,
    /// List every file
    #[arg(long, conflicts_with = "limit")]
    all: bool,
}

#[derive(Default)]
pub struct Loss {
    pub amount: Amount,
    /// With their bytes.
    pub chunks: Vec<(ChunkId, u64)>,
    files: usize,
    /// There are more files than were counted.
    is_capped: bool,
    listed: Vec<(InodeId, Option<Vec<u8>>)>,
    /// Examples of the affected files in snapshots, if no present file is affected.
    in_snapshots: BTreeSet<String>,
}

impl Loss {
    pub fn add(&mut self, chunk: ChunkId, bytes: u64) {
        // An erasure-coded chunk comes once for each set of datanodes that it depends on.
        if self.chunks.last().is_some_and(|(last, _)| *last == chunk) {
            return;
        }
        self.amount.add_chunk(bytes);
        self.chunks.push((chunk, bytes));
    }

    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// `3 files (12.0 MiB in 2 chunks)`.
    pub fn summary(&self) -> String {
        let files = match (self.files, self.is_capped) {
            (0, _) => "data that only snapshots use".to_owned(),
            (files, false) => text::plural(files, "file"),
            (files, true) => format!("at least {}", text::plural(files, "file")),
        };
        format!("{files} ({} in {})", units::human(self.amount.bytes), text::plural(self.amount.chunks, "chunk"))
    }

    pub fn print_files(&self, context: &Context) -> Result {
        for (inode, path) in &self.listed {
            match path {
                Some(path) => context.out.line(format!("  {}", text::escape(&String::from_utf8_lossy(path))))?,
                None => context.out.line(format!("  inode {inode} (removed, but still in use)"))?,
            }
        }
        for path in &self.in_snapshots {
            context.out.line(format!("  {}", text::escape(path)))?;
        }
        match self.files - self.listed.len() {
            more if more == 0 || self.listed.is_empty() => Ok(()),
            _ if self.is_capped => context.out.line("  and more; --all lists them"),
            more => context.out.line(format!("  and {} more; --all lists them", units::count(more as u64))),
        }
    }

    pub fn object(&self) -> Value {
        let file = |(inode, path): &(InodeId, Option<Vec<u8>>)| {
            let mut file = json!({"inode": inode, "path": null});
            path.iter().for_each(|path| output::put_bytes(&mut file, "path", path));
            file
        };
        json!({
            "chunks": self.amount.chunks, "size_bytes": self.amount.bytes,
            "file_count": self.files, "file_count_is_exact": !self.is_capped,
            "files": self.listed.iter().map(file).collect::<Vec<_>>(),
            "snapshot_files": self.in_snapshots,
        })
    }
}

/// Counts the files of each loss, and names the oldest of them. The paths of all losses are requested together, because
/// each request reads every name.
pub async fn find_files(context: &Context, dfs: &Dfs, mut losses: Vec<&mut Loss>, listing: &Listing) -> Result {
    let limit = if listing.all { usize::MAX } else { listing.limit };
    let (mut wanted, tree) = (BTreeSet::new(), WholeTree::of(context).await?);
    let shown = |path: &[u8]| tree.as_ref().map_or_else(|| path.to_vec(), |tree| tree.path(path));
    for loss in &mut losses {
        let chunks: Vec<ChunkId> = loss.chunks.iter().map(|(chunk, _)| *chunk).collect();
        let (files, is_complete) = dfs.admin().files_of_chunks(&chunks, limit.max(COUNTED_MAX)).await?;
        (loss.files, loss.is_capped) = (files.len(), !is_complete);
        loss.listed = files.into_iter().take(limit).map(|inode| (inode, None)).collect();
        if loss.files == 0 {
            let paths = match dfs.admin().snapshot_paths_of(&chunks[..chunks.len().min(limit)]).await {
                Err(error) if error.kind == ErrorKind::Forbidden => Vec::new(),
                paths => paths?,
            };
            loss.in_snapshots =
                paths.iter().flatten().map(|path| String::from_utf8_lossy(&shown(path)).into_owned()).collect();
        }
        wanted.extend(loss.listed.iter().map(|(inode, _)| *inode));
    }
    let wanted: Vec<InodeId> = wanted.into_iter().collect();
    let paths: BTreeMap<InodeId, Option<Vec<u8>>> = match dfs.admin().paths_of(&wanted).await {
        Ok(paths) => wanted.into_iter().zip(paths).collect(),
        Err(error) if error.kind == ErrorKind::Forbidden => {
            context.out.warning("file names are shown only with an administrator's certificate");
            BTreeMap::new()
        }
        Err(error) => return Err(error.into()),
    };
    for loss in losses {
        loss.listed = loss
            .listed
            .iter()
            .filter_map(|(inode, _)| Some((*inode, paths.get(inode)?.as_deref().map(shown))))
            .collect();
        loss.listed.sort_by(|a, b| a.1.cmp(&b.1));
    }
    Ok(())
}
