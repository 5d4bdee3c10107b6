//! The totals of what snapshots and the trash retain of each domain. See CONSISTENCY.md, section 14.1.

use dfs_proto::InodeId;
use dfs_proto::settings::Setting;

use super::chain;
use crate::machine::tx::Tx;
use crate::state::rows::retained::{self, TotalRow, TrashMarginRow};
use crate::state::rows::{self, DomainRow};
use crate::state::view::{Fault, View};

/// Whether quotas limit retained data. They always do once the upgrade to 0.7.0 is finalized.
pub(crate) fn is_limited(view: &dyn View) -> Result<bool, Fault> {
    Ok(rows::setting(view, Setting::QuotaHistory)? != 0)
}

/// The bytes of snapshots that count against a domain's quota.
pub fn snapshot_bytes(view: &dyn View, domain: InodeId) -> Result<u64, Fault> {
    let bytes = retained::total(view, domain)?.snapshot_bytes;
    Ok(if bytes > 0 && is_limited(view)? { bytes } else { 0 })
}

/// Adds to the totals of a domain and of the domains above it, and returns those domains.
pub(super) fn add(tx: &mut Tx<'_>, nearest: Option<InodeId>, change: TotalRow) -> Result<Vec<InodeId>, Fault> {
    let above = chain(tx.view(), nearest.filter(|_| change != TotalRow::default()));
    let domains: Vec<_> = above.map(|above| above.map(|(domain, _)| domain)).collect::<Result<_, _>>()?;
    for domain in &domains {
        let total = retained::total(tx.view(), *domain)?.plus(change);
        tx.put_or_delete(TotalRow::key(*domain), (total != TotalRow::default()).then_some(&total))?;
    }
    Ok(domains)
}

/// Deletes a domain that has no settings, no members and no retained data. Returns whether it did.
pub(super) fn delete_if_unused(tx: &mut Tx<'_>, domain: InodeId, row: &DomainRow) -> Result<bool, Fault> {
    if row.total.members > 0
        || rows::owners::is_active(tx.view(), domain, row)?
        || tx.get(&TotalRow::key(domain))?.is_some()
    {
        return Ok(false);
    }
    tx.delete(DomainRow::key(domain));
    tx.delete_if_present(TrashMarginRow::key(domain))?;
    Ok(true)
}
