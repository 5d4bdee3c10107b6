//! Has the target's leaders refuse a step that would undo another client's change of attributes. See MIRROR.md, section 3.8.

use dfs_client::Result;
use dfs_proto::SetAttr;
use dfs_proto::msg::meta::Op;
use dfs_proto::msg::qualifier::{Qualifier, Tracking};

use super::{Mirror, ROOT, Site};

impl Site {
    /// Covers the directory and its junctions.
    pub(super) async fn track_conflicts(&self, tracking: Tracking) -> Result<()> {
        let mut tops = vec![self.directory];
        tops.extend(self.junctions(self.directory).await?.into_iter().map(|junction| junction.target));
        for inode in tops {
            let (op, dfs) = (Op::SetAttr { inode, set: SetAttr::default(), grant: None }, self.dfs.at(inode).await?);
            dfs.mutate_qualified(&ROOT, op, Qualifier::TrackConflicts(tracking)).await?;
        }
        Ok(())
    }
}

impl Mirror<'_> {
    /// Other clients do not use the copy of `dfs junction move` before its last pass.
    pub(super) async fn track_conflicts(&self, tracking: Tracking) -> Result<()> {
        if self.source.migration.is_some() { Ok(()) } else { Box::pin(self.target.track_conflicts(tracking)).await }
    }
}
