//! Returns a directory to one of its own snapshots, and promotes it. See MIRROR.md, section 4.

use super::apply::apply;
use super::content::Origin;
use super::delta::Delta;
use super::records::{Kind, Pass, Record, Role, refusal};
use super::site::Site;
use crate::error::Result;

impl Site {
    /// Makes a target equal to its newest copy, and makes mirrors refuse it. It does not change a promoted directory.
    pub async fn promote(&self) -> Result<()> {
        let work = async {
            let records = self.records().await?;
            let copy = match (records.role(), records.newest_copy()) {
                (Role::Promoted, _) => return Ok(()),
                (Role::Target, Some(copy)) => copy,
                (Role::Target, None) => {
                    return Err(refusal("the first pass is incomplete, so there is no consistent copy"));
                }
                _ => return Err(refusal("the directory is not the target of a mirror")),
            };
            Box::pin(self.roll_back(Some(copy))).await?;
            self.take(Kind::Promoted, copy.pass, true).await.map(drop)
        };
        self.locked(Box::pin(work)).await
    }

    /// Without a common snapshot, the directory becomes empty and keeps its marker.
    pub(super) async fn return_to(&self, common: Option<&Record>) -> Result<()> {
        let records = self.records().await?;
        // The newest copy has data that the source may have lost. It will be pruned, so a saved snapshot must have it.
        if let Some(newest) = records.newest_copy().filter(|newest| Some(*newest) != common)
            && records.role() == Role::Target
        {
            Box::pin(self.roll_back(Some(newest))).await?;
        }
        Box::pin(self.roll_back(common)).await
    }

    async fn roll_back(&self, to: Option<&Record>) -> Result<()> {
        self.remove(self.records().await?.uncommitted()).await?;
        let own = Pass::new(to.map_or(0, |to| to.pass.link));
        let saved = self.take(Kind::Saved, own, false).await?;
        self.take(Kind::Resetting, own, false).await?;
        let delta = Delta::load(&self.dfs, Some(saved.root()), to.map(Record::root)).await?;
        apply(&delta, self, Some(saved.root()), Origin::Local).await?;
        let wanted = delta.fingerprint().await?;
        drop(delta);
        if let Some(to) = to {
            self.commit(to.pass, true, Some(saved.root()), &wanted).await?;
        }
        self.remove((wanted.changes == 0).then_some(&saved)).await
    }
}
