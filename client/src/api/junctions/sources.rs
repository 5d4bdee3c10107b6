//! Keeps the source of a move between groups until its copy is stored. A mount sees only the copy and the removal.

use std::sync::Arc;

use dfs_proto::{Caller, ErrorKind, InodeId, Name};
use tracing::warn;

use crate::api::dfs::Dfs;
use crate::api::time::ClusterTime;
use crate::boxed::Boxed;
use crate::error::{Error, Result};

impl Dfs {
    /// As `at`, once no copy of the entry in another group can be pending or lost.
    pub(in crate::api) fn at_for_removal<'a>(
        &'a self,
        caller: &'a Caller,
        parent: InodeId,
        name: &'a Name,
    ) -> Boxed<'a, Result<&'a Dfs>> {
        Box::pin(async move {
            let dfs = self.at(parent).await?;
            if self.knows_groups() && self.client.options.write_behind {
                Box::pin(self.require_stored_copies(dfs, caller, parent, name)).await?;
            }
            Ok(dfs)
        })
    }

    async fn require_stored_copies(&self, own: &Dfs, caller: &Caller, parent: InodeId, name: &Name) -> Result<()> {
        for other in self.group_clients().filter(|client| !Arc::ptr_eq(client, &own.client)) {
            other.store_pending().await?;
            if other.time_since_loss().is_some() {
                // The reply says whether an administrator has cleared it.
                other.report_losses().await;
            }
            let Some(since_loss) = other.time_since_loss() else { continue };
            // A lock file or a journal that is newer than the loss was not the source of a lost copy.
            let created = own.client.lookup(caller, parent, name).await?.crtime;
            if ClusterTime::read(own).await?.since(created) >= since_loss {
                let text = "this mount has lost changes in another metadata group, which may include a copy of the \
                            file; use `dfs rm`, or run `dfs clients --clear-losses`";
                warn!(%name, "refused a removal: {text}");
                return Err(Error::new(ErrorKind::Corrupt, text));
            }
        }
        Ok(())
    }
}
