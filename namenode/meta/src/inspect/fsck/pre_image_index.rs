//! The index of pre-images lists each row of the snapshots that it covers exactly once.

use super::{Findings, tally};
use crate::machine::pre_images::index::NAMELESS;
use crate::state::rows::{self, IndexedFromRow, PreImageIndexRow, PreImageRow};
use crate::state::view::{Fault, View};

pub(super) fn check(view: &dyn View, found: &mut Findings) -> Result<(), Fault> {
    let first = rows::get(view, &IndexedFromRow::key())?;
    let wrong = tally::compare::<Vec<u8>>(found, &mut |tally, found| {
        rows::try_scan_all::<PreImageRow>(view, &mut |key, _| {
            let (_, snapshot) = PreImageRow::parts(key)?;
            if first.is_some_and(|IndexedFromRow(first)| snapshot >= first) {
                tally.counted(key.to_vec(), 1);
            }
            Ok(())
        })?;
        rows::try_scan_prefix::<PreImageIndexRow>(view, &PreImageIndexRow::PREFIX, &mut |key, _| {
            let (group, pre_image_key) =
                (rows::key_number::<PreImageIndexRow>(key, 1)?, PreImageIndexRow::pre_image_key(key));
            if group != NAMELESS.0 && !pre_image_key.ends_with(&group.to_be_bytes()) {
                found.broken(format!("past row {pre_image_key:02x?} is indexed under the wrong snapshot, {group}"));
            }
            tally.stored(pre_image_key.to_vec(), 1);
            Ok(())
        })
    })?;
    for tally::Mismatch { key, stored, counted } in wrong {
        found.broken(format!("past row {key:02x?} has {stored} index entries instead of {counted}"));
    }
    Ok(())
}
