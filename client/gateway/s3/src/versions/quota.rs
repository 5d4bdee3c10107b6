//! Assigns existing old versions to the quotas of their keys.

use dfs_client::{InodeId, QuotaRedirect, XattrMode};

use super::history::Archived;
use super::{ROOT, names};
use crate::error::{Result, is_gone};
use crate::recount::Quotas;
use crate::store::Store;

impl Store {
    pub async fn recount_versions(&self, bucket: InodeId, quotas: &Quotas) -> Result {
        let history = self.history(bucket).await?;
        // The history lies in the bucket, so the bucket's own quota counts it already.
        for (prefix, directory) in &quotas.0 {
            if prefix.is_empty() {
                continue;
            }
            let mut scan = history.scan(names::of_prefix(prefix));
            while let Some(old) = scan.next_if(|_| true).await? {
                if quotas.nearest(&old.entry.key) == Some(*directory) {
                    match self.redirect(&old, *directory).await {
                        Err(error) if is_gone(&error) => {}
                        redirected => redirected?,
                    }
                }
            }
        }
        Ok(())
    }

    async fn redirect(&self, old: &Archived, directory: InodeId) -> dfs_client::Result<()> {
        let (inode, name) = (old.attr.inode, QuotaRedirect::name());
        let value = QuotaRedirect { inode, parent: old.directory, directory }.value();
        if self.xattr(&old.attr, &name).await?.as_ref() != Some(&value) {
            self.dfs.set_xattr(&ROOT, inode, &name, value, XattrMode::Set).await?;
        }
        Ok(())
    }
}
