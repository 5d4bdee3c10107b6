//! Ends the holds of a mirror whose source or target was replaced by another directory. See MIRROR.md, section 3.7.

use dfs_client::Result;

use super::chains::snapshots_around;
use super::records::{Kind, Record};
use super::{Mirror, Site};
use crate::versions::names_of;

impl Mirror<'_> {
    /// The snapshots that the source keeps for other targets.
    pub async fn other_bases(&self) -> Result<Vec<Record>> {
        let records = self.source.records().await?;
        Ok(records.of_kind(Kind::Sent).filter(|sent| sent.pass.link != self.link()).cloned().collect())
    }

    /// The snapshots of a former directory stay, because they may be all that is left of it.
    pub(super) async fn release_replaced(&self, sent: &Record, marker: &Record) -> Result<()> {
        // A target has only one source, and a new source fills it.
        if marker.kind == Kind::Filling {
            let former = self.source.others_linked_to(self.target, sent).await?;
            for record in former.iter().filter(|it| it.kind == Kind::Sent) {
                self.source.set_hold(record, false).await?;
            }
        }
        let bases = self.other_bases().await?;
        if bases.is_empty() {
            return Ok(());
        }
        // A target that was only renamed can still be in use.
        let mut replaced = self.target.others_linked_to(self.source, marker).await?;
        replaced.retain(|it| it.snapshot.directory_removed && it.snapshot.path == marker.snapshot.path);
        for base in bases {
            let former = Vec::from_iter(replaced.iter().filter(|it| it.pass.link == base.pass.link));
            for record in &former {
                self.target.set_hold(record, false).await?;
            }
            self.source.prune((!former.is_empty()).then_some(&base), |_| {}).await?;
        }
        Ok(())
    }
}

impl Site {
    /// The records of this cluster's other directories that belong to a mirror with `partner`. `own` is one of this site's.
    async fn others_linked_to(&self, partner: &Site, own: &Record) -> Result<Vec<Record>> {
        let all = snapshots_around(&self.dfs, &names_of(&own.snapshot.path)?, None).await?;
        let others = all.into_iter().filter(|it| it.directory != self.directory).filter_map(Record::parse);
        Ok(others.filter(|it| it.pass.link == self.identity_of(it.snapshot.directory) ^ partner.identity()).collect())
    }
}
