//! The mounts that have lost acknowledged changes. A running mount repeats its report, so a new leader learns of it.

use std::collections::VecDeque;

use dfs_proto::NodeId;
use dfs_proto::msg::write_behind::{LOSS_REPORTS_MAX, LossReport, LostChanges};
use parking_lot::Mutex;

/// One key cannot push the reports of all others out of the list.
const REPORTS_PER_KEY_MAX: usize = LOSS_REPORTS_MAX / 4;

/// Oldest first.
#[derive(Default)]
pub struct Losses(Mutex<VecDeque<Entry>>);

struct Entry {
    key: NodeId,
    description: String,
    report: LossReport,
}

impl Losses {
    /// Returns how many of the mount's losses an administrator has acknowledged.
    pub fn report(&self, key: NodeId, description: String, report: LossReport) -> u64 {
        let mut entries = self.0.lock();
        if let Some(known) = entries.iter_mut().find(|entry| (entry.key, entry.report.mount) == (key, report.mount)) {
            known.report.lost = known.report.lost.max(report.lost);
            known.report.acknowledged = known.report.acknowledged.max(report.acknowledged);
            return known.report.acknowledged;
        }
        if entries.iter().filter(|entry| entry.key == key).count() >= REPORTS_PER_KEY_MAX {
            let oldest = entries.iter().position(|entry| entry.key == key);
            oldest.and_then(|oldest| entries.remove(oldest));
        } else if entries.len() >= LOSS_REPORTS_MAX {
            entries.pop_front();
        }
        let acknowledged = report.acknowledged;
        entries.push_back(Entry { key, description, report });
        acknowledged
    }

    /// Lists the losses that were not acknowledged before this call.
    pub fn list(&self, acknowledge: bool) -> Vec<LostChanges> {
        let mut listed = Vec::new();
        for Entry { description, report, .. } in self.0.lock().iter_mut() {
            if report.lost > report.acknowledged {
                listed.push(LostChanges { description: description.clone(), count: report.lost - report.acknowledged });
            }
            if acknowledge {
                report.acknowledged = report.lost;
            }
        }
        listed
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_is_listed_until_it_is_acknowledged_and_a_later_one_again() {
        let losses = Losses::default();
        let report = |lost| losses.report(NodeId(1), "m".into(), LossReport { mount: 7, lost, acknowledged: 0 });
        let counts = |acknowledge| losses.list(acknowledge).iter().map(|lost| lost.count).collect::<Vec<_>>();
        assert_eq!(report(2), 0);
        assert_eq!([counts(false), counts(true), counts(false)], [vec![2], vec![2], vec![]]);
        assert_eq!((report(2), counts(false)), (2, vec![]));
        assert_eq!((report(5), counts(false)), (2, vec![3]));
    }

    #[test]
    fn one_key_cannot_displace_the_reports_of_others() {
        let losses = Losses::default();
        let report =
            |key, mount| losses.report(NodeId(key), key.to_string(), LossReport { mount, lost: 1, acknowledged: 0 });
        report(1, 0);
        for mount in 0..2 * LOSS_REPORTS_MAX as u64 {
            report(2, mount);
        }
        let listed = losses.list(false);
        assert_eq!((listed.len(), listed[0].description.as_str()), (1 + REPORTS_PER_KEY_MAX, "1"));
    }
}
