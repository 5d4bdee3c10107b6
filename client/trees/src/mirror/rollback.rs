//! Returns a directory to one of its own snapshots, and promotes it. See MIRROR.md, section 4.

use dfs_client::Result;
use dfs_client::files::reserved::Purpose;
use dfs_proto::msg::qualifier::Tracking;

use super::ROOT;
use super::apply::apply;
use super::content::Origin;
use super::delta::Delta;
use super::paths::Paths;
use super::records::{Kind, Record, Role, refusal};
use super::site::Site;
use crate::buckets::Carrier;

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
            Box::pin(self.roll_back(Some(copy), None)).await?;
            Box::pin(self.unmark_all()).await?;
            self.take(Kind::Promoted, copy.pass, true).await.map(drop)
        };
        self.locked(Box::pin(work)).await
    }

    /// Without a common snapshot, the directory keeps its marker, and only the subdirectories that `spared` has too. Those
    /// keep their quotas, policies, schedules and keys.
    pub(super) async fn return_to(&self, common: Option<&Record>, spared: Option<&Paths<'_>>) -> Result<()> {
        let records = self.records().await?;
        // The newest copy has data that the source may have lost. It will be pruned, so a saved snapshot must have it.
        if let Some(newest) = records.newest_copy().filter(|newest| Some(*newest) != common)
            && records.role() == Role::Target
        {
            Box::pin(self.roll_back(Some(newest), None)).await?;
        }
        Box::pin(self.roll_back(common, spared)).await
    }

    async fn roll_back(&self, to: Option<&Record>, spared: Option<&Paths<'_>>) -> Result<()> {
        self.require_possible_rollback(to).await?;
        self.remove(self.records().await?.uncommitted()).await?;
        let own = self.new_pass(to.map_or(0, |to| to.pass.link)).await?;
        Box::pin(self.track_conflicts(Tracking::Begin)).await?;
        let saved = self.take(Kind::Saved, own, false).await?;
        self.take(Kind::Resetting, own, false).await?;
        let mut delta = Delta::load(&self.dfs, Some(saved.root()), to.map(Record::root)).await?;
        Box::pin(delta.fit(self.junctions(saved.root()).await?)).await?;
        let carrier = Carrier::new(&self.dfs, &self.dfs, &ROOT, to.unwrap_or(&saved).root(), Purpose::Mirror);
        let contents = apply(&delta, (self, Some(saved.root())), Origin::Local, &carrier, spared).await?;
        let wanted = delta.fingerprint(carrier.carries_settings()).await?.written_as(contents);
        drop(delta);
        if let Some(to) = to {
            self.commit(to.pass, true, Some(saved.root()), &wanted).await?;
            Box::pin(self.track_conflicts(Tracking::End)).await?;
        }
        self.remove((wanted.changes == 0).then_some(&saved)).await
    }
}
