//! The mounts that have lost acknowledged changes. A running mount repeats its report, so a new leader learns of it.

use std::collections::VecDeque;

use dfs_proto::msg::write_behind::{LOSS_REPORTS_MAX, LossReport, LostChanges};
use dfs_proto::{NodeId, SessionId};
use parking_lot::Mutex;

/// One key cannot push the reports of all others out of the list.
const REPORTS_PER_KEY_MAX: usize = LOSS_REPORTS_MAX / 4;

/// Both lists have the oldest first.
#[derive(Default)]
pub struct Losses {
    entries: Mutex<VecDeque<Entry>>,
    revoked: Mutex<VecDeque<Revoked>>,
}

/// A session that a revocation has ended. Its key may be stolen, so it can raise only one warning.
struct Revoked {
    key: NodeId,
    session: SessionId,
    description: String,
    /// The mount of its first report.
    mount: Option<u64>,
    is_acknowledged: bool,
}

struct Entry {
    key: NodeId,
    description: String,
    report: LossReport,
}

impl Losses {
    /// Returns how many of the mount's losses an administrator has acknowledged.
    pub fn report(&self, key: NodeId, description: String, report: LossReport) -> u64 {
        let mut entries = self.entries.lock();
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

    /// Lets a session report after its key is revoked.
    pub fn note_revoked(&self, key: NodeId, session: SessionId, description: String) {
        let mut revoked = self.revoked.lock();
        if revoked.len() >= LOSS_REPORTS_MAX {
            revoked.pop_front();
        }
        revoked.push_back(Revoked { key, session, description, mount: None, is_acknowledged: false });
    }

    /// As `report`. `None` unless a revocation has ended this session of the key.
    pub fn report_revoked(&self, key: NodeId, session: SessionId, report: LossReport) -> Option<u64> {
        let mut revoked = self.revoked.lock();
        let known = revoked.iter_mut().find(|known| (known.key, known.session) == (key, session))?;
        let mount = *known.mount.get_or_insert(report.mount);
        let lost = if known.is_acknowledged { 0 } else { report.lost };
        Some(self.report(key, known.description.clone(), LossReport { mount, lost, ..report }))
    }

    /// Lists the losses that were not acknowledged before this call.
    pub fn list(&self, acknowledge: bool) -> Vec<LostChanges> {
        if acknowledge {
            self.revoked.lock().iter_mut().for_each(|known| known.is_acknowledged = known.mount.is_some());
        }
        let mut listed = Vec::new();
        for Entry { description, report, .. } in self.entries.lock().iter_mut() {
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
        self.entries.lock().clear();
        self.revoked.lock().clear();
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
    fn a_revoked_session_raises_only_one_warning() {
        let losses = Losses::default();
        losses.note_revoked(NodeId(1), SessionId(5), "m".into());
        let report = |key, session, mount, lost| {
            losses.report_revoked(NodeId(key), SessionId(session), LossReport { mount, lost, acknowledged: 0 })
        };
        assert_eq!([report(2, 5, 7, 1), report(1, 6, 7, 1)], [None; 2]);
        assert_eq!([report(1, 5, 7, 1), report(1, 5, 8, 2)], [Some(0); 2]);
        assert_eq!(losses.list(true), [LostChanges { description: "m".into(), count: 2 }]);
        assert_eq!((report(1, 5, 9, 3), losses.list(false)), (Some(2), vec![]));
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
