//! Records what the trash has from each domain, so that the leader can purge what exceeds the quota. See CONSISTENCY.md,
//! section 14.1.

use dfs_proto::msg::policy::{Quota, Usage};
use dfs_proto::{InodeId, Timestamp};

use super::retained::{add, is_limited};
use crate::machine::rules;
use crate::machine::tx::Tx;
use crate::state::rows::retained::{self, NextTrashedRow, TrashMarginRow, TrashOrderRow, TrashedRow};
use crate::state::rows::{self, DomainRow, Key};
use crate::state::view::{Fault, View};

/// Bounds the work of one removal. Only files that are open can be growing in the trash.
const GROWN_MAX: usize = 256;

/// `entry` has the domain and the bytes of an inode that lies in the trash free of charge. Returns whether it is new there.
pub(super) fn track(tx: &mut Tx<'_>, inode: InodeId, entry: Option<(InodeId, u64)>) -> Result<bool, Fault> {
    let old = tx.get(&TrashedRow::key(inode))?;
    if old.map(|old| (old.domain, old.bytes)) == entry || old.is_none() && !is_limited(tx.view())? {
        return Ok(false);
    }
    if let Some(old) = &old {
        tx.delete(TrashedRow::key(inode));
        tx.delete(TrashOrderRow::key(old));
        add(tx, Some(old.domain), old.total().negated())?;
    }
    let Some((domain, bytes)) = entry else { return Ok(false) };
    let number = match old {
        Some(old) => old.number,
        None => {
            let NextTrashedRow(next) = tx.get(&NextTrashedRow::key())?.unwrap_or_default();
            tx.put(NextTrashedRow::key(), &NextTrashedRow(next + 1))?;
            next
        }
    };
    let new = TrashedRow { domain, number, bytes };
    tx.put(TrashedRow::key(inode), &new)?;
    tx.put(TrashOrderRow::key(&new), &TrashOrderRow(inode))?;
    add(tx, Some(domain), new.total())?;
    Ok(old.is_none())
}

/// The bytes and files by which a usage exceeds a quota.
pub(crate) fn excess(quota: Quota, bytes: u64, files: u64) -> (u64, u64) {
    let beyond = |limit: Option<u64>, used: u64| limit.map_or(0, |limit| used.saturating_sub(limit));
    (beyond(quota.bytes, bytes), beyond(quota.files, files))
}

/// The margin of a domain or an owner, or zeros if it has expired.
pub(crate) fn margin(view: &dyn View, key: &Key<TrashMarginRow>, now: Timestamp) -> Result<TrashMarginRow, Fault> {
    let keep_s = rows::trash(view)?.map_or(0, |row| row.wanted.keep_s);
    let row = rows::get(view, key)?;
    Ok(row.filter(|row| now.secs <= row.since_s.saturating_add_unsigned(keep_s)).unwrap_or_default())
}

/// The trash has got an entry from a domain that had this usage. A tree that is over its quota must fit there whole.
pub(super) fn allow_for_excess(tx: &mut Tx<'_>, domain: InodeId, quota: Quota, usage: Usage) -> Result<(), Fault> {
    let excess = live_excess(tx.view(), quota, usage, |view, file| {
        super::is_within(view, rows::member(view, file)?.domain, domain)
    })?;
    widen_margin(tx, TrashMarginRow::key(domain), excess)
}

/// The excess without the files that have grown in the trash, each of which could otherwise widen its own margin.
pub(super) fn live_excess(
    view: &dyn View,
    quota: Quota,
    usage: Usage,
    is_in_usage: impl Fn(&dyn View, InodeId) -> Result<bool, Fault>,
) -> Result<(u64, u64), Fault> {
    let (mut bytes, mut files) = excess(quota, usage.bytes, usage.files);
    if (bytes, files) != (0, 0) && rules::hold(view, 8)? {
        for file in rows::grown(view, GROWN_MAX, &|_| true)? {
            if is_in_usage(view, file)? {
                bytes = bytes.saturating_sub(rows::member(view, file)?.charge.usage.bytes);
                files = files.saturating_sub(1);
            }
        }
    }
    Ok((bytes, files))
}

/// A domain has got another quota. A lower limit must not purge what the trash has already.
pub(super) fn allow_for_limit(tx: &mut Tx<'_>, domain: InodeId, row: &DomainRow, old: Quota) -> Result<(), Fault> {
    let (total, usage) = (retained::total(tx.view(), domain)?, row.total.usage);
    let is_lower = |new: Option<u64>, old: Option<u64>| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX);
    if total.trash_files == 0 || !is_lower(row.quota.bytes, old.bytes) && !is_lower(row.quota.files, old.files) {
        return Ok(());
    }
    let (bytes, files) = excess(row.quota, usage.bytes, usage.files);
    widen_margin(tx, TrashMarginRow::key(domain), (bytes + total.trash_bytes, files + total.trash_files))
}

pub(super) fn widen_margin(tx: &mut Tx<'_>, key: Key<TrashMarginRow>, (bytes, files): (u64, u64)) -> Result<(), Fault> {
    if (bytes, files) == (0, 0) {
        return Ok(());
    }
    let old = margin(tx.view(), &key, tx.now)?;
    if bytes <= old.bytes && files <= old.files {
        return Ok(());
    }
    let new = TrashMarginRow { bytes: bytes.max(old.bytes), files: files.max(old.files), since_s: tx.now.secs };
    tx.put(key, &new)
}
