//! The JSON of the files with unreadable data. It needs a login.

use dfs_proto::{InodeId, NodeId};
use serde_json::{Value, json};

use crate::files;
use crate::source::Observation;

pub struct LostFile {
    pub inode: InodeId,
    pub path: Option<Vec<u8>>,
    pub bytes: u64,
    /// The datanodes that are down and have some of those bytes.
    pub down: Vec<NodeId>,
}

pub struct LostFiles {
    pub files: Vec<LostFile>,
    /// The unreadable chunks in which snapshots keep deleted data.
    pub snapshot_chunks: u64,
    /// False if there may be more.
    pub complete: bool,
}

pub fn page(seen: &Observation, lost: &LostFiles) -> Value {
    let row = |LostFile { inode, path, bytes, down }: &LostFile| {
        json!({
            "inode": inode.to_string(), "path": path.as_deref().map(String::from_utf8_lossy),
            "link": path.as_deref().map(files::encode), "bytes": bytes,
            "down": down.iter().map(|node| seen.name(*node)).collect::<Vec<_>>(),
        })
    };
    let files: Vec<_> = lost.files.iter().map(row).collect();
    json!({"files": files, "snapshot_chunks": lost.snapshot_chunks, "complete": lost.complete})
}
