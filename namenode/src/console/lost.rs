//! Finds the files with unreadable data, from the chunks that the survey counts as missing.

use std::sync::Arc;

use dfs_console::{LostFile, LostFiles};
use dfs_meta::inspect::lost::{self, Candidates, File, Report};
use dfs_proto::WireError;

use crate::namenode::Namenode;

pub async fn files(namenode: &Arc<Namenode>) -> Result<LostFiles, WireError> {
    namenode.leading()?;
    // The survey's lock is taken before the view, as in `survey::step`.
    let search = namenode.blocking(|me| {
        let (chunks, complete) = me.survey.lock().missing(lost::CHUNKS_MAX);
        let candidates = Candidates { chunks, complete };
        me.read(|view| me.with_health(|known| lost::find(view, known, candidates)))
    });
    let Report { files, snapshot_chunks, complete } = search.await?;
    let files = files.into_iter().map(|(inode, File { path, bytes, down })| LostFile { inode, path, bytes, down });
    Ok(LostFiles { files: files.collect(), snapshot_chunks, complete })
}
