//! Keeps the list of mounts that have lost changes, or may have. See CONSISTENCY.md, section 6.6.

use std::collections::BTreeMap;

use dfs_proto::msg::write_behind::LossReport;
use dfs_proto::{NodeId, SessionId};
use serde::{Deserialize, Serialize};

use crate::machine::tx::{Failure, Tx};
use crate::state::rows::losses::{LossRow, losses};

const ROWS_MAX: usize = 2048;

/// One key cannot push the rows of all others out of the list.
const ROWS_PER_KEY_MAX: usize = ROWS_MAX / 4;

pub type LossList = BTreeMap<SessionId, LossRow>;

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub struct MountSession {
    pub session: SessionId,
    pub holder: NodeId,
    pub description: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize, Debug)]
pub enum LossCommand {
    /// These sessions are about to end with pending changes.
    End(Vec<MountSession>),
    Report(MountSession, LossReport),
    /// The mount has stored or reported the pending changes of its ended session.
    Settle {
        session: SessionId,
        holder: NodeId,
    },
    /// An administrator has seen these rows: their sessions, `lost` and `is_unsettled`.
    Acknowledge(Vec<(SessionId, u64, bool)>),
}

/// The row that has the reports of this mount.
pub fn row_of_mount(list: &LossList, holder: NodeId, mount: u64) -> Option<(SessionId, &LossRow)> {
    list.iter().find(|(_, row)| (row.holder, row.mount) == (holder, Some(mount))).map(|(session, row)| (*session, row))
}

impl LossCommand {
    /// The leader also calls this on a copy of the rows, to find out whether it must propose the command.
    pub fn change(&self, list: &mut LossList) {
        match self {
            LossCommand::End(sessions) => sessions.iter().for_each(|ended| row_for(list, ended).is_unsettled = true),
            LossCommand::Report(from, report) => {
                let session = row_of_mount(list, from.holder, report.mount).map_or(from.session, |(known, _)| known);
                let row = row_for(list, &MountSession { session, ..from.clone() });
                row.mount = Some(report.mount);
                (row.lost, row.acknowledged) = (row.lost.max(report.lost), row.acknowledged.max(report.acknowledged));
            }
            LossCommand::Settle { session, holder } => {
                if let Some(row) = list.get_mut(session).filter(|row| row.holder == *holder) {
                    row.is_unsettled = false;
                }
            }
            LossCommand::Acknowledge(seen) => {
                for (session, lost, was_unsettled) in seen {
                    let Some(row) = list.get_mut(session) else { continue };
                    row.acknowledged = row.acknowledged.max(*lost);
                    row.is_unsettled &= !was_unsettled;
                }
            }
        }
        // The row of a report stays, because the mount learns of the acknowledgement from it.
        list.retain(|_, row| row.is_unsettled || row.mount.is_some());
    }
}

/// At a limit, a new row replaces the oldest one that no longer warns, or else the oldest one.
fn row_for<'a>(list: &'a mut LossList, of: &MountSession) -> &'a mut LossRow {
    let is_key_full = list.values().filter(|row| row.holder == of.holder).count() >= ROWS_PER_KEY_MAX;
    if (is_key_full || list.len() >= ROWS_MAX) && !list.contains_key(&of.session) {
        let candidates = list.iter().filter(|(_, row)| !is_key_full || row.holder == of.holder);
        if let Some((_, oldest)) = candidates.map(|(session, row)| (row.warns(), *session)).min() {
            list.remove(&oldest);
        }
    }
    list.entry(of.session).or_insert_with(|| LossRow {
        holder: of.holder,
        description: of.description.clone(),
        is_unsettled: false,
        mount: None,
        lost: 0,
        acknowledged: 0,
    })
}

pub(crate) fn apply(tx: &mut Tx<'_>, command: &LossCommand) -> Result<(), Failure> {
    let before = losses(tx.view())?;
    let mut after = before.clone();
    command.change(&mut after);
    before.keys().filter(|session| !after.contains_key(session)).for_each(|session| tx.delete(LossRow::key(*session)));
    for (session, row) in after.iter().filter(|(session, row)| before.get(session) != Some(row)) {
        tx.put(LossRow::key(*session), row)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Command;
    use crate::testing::Rig;

    fn of(holder: u64, session: u64) -> MountSession {
        MountSession { session: SessionId(session), holder: NodeId(holder), description: String::new() }
    }

    #[test]
    fn a_row_warns_until_its_mount_settles_it_or_an_administrator_has_seen_it() {
        let mut rig = Rig::new();
        let mut warnings = |command| {
            rig.apply(Command::Losses(command)).unwrap();
            let list = losses(&rig.state).unwrap();
            list.iter().filter(|(_, row)| row.warns()).map(|(session, _)| session.0).collect::<Vec<_>>()
        };
        let report =
            |session, lost| LossCommand::Report(of(1, session), LossReport { mount: 7, lost, acknowledged: 0 });
        assert_eq!(warnings(LossCommand::End(vec![of(1, 5), of(2, 6)])), [5, 6]);
        assert_eq!(warnings(LossCommand::Settle { session: SessionId(6), holder: NodeId(1) }), [5, 6]);
        assert_eq!(warnings(report(8, 2)), [5, 6, 8]);
        assert_eq!(warnings(LossCommand::Settle { session: SessionId(5), holder: NodeId(1) }), [6, 8]);
        assert!(warnings(LossCommand::Acknowledge(vec![(SessionId(6), 0, true), (SessionId(8), 2, false)])).is_empty());
        assert!(warnings(report(9, 2)).is_empty());
        assert_eq!(warnings(report(9, 3)), [8]);
        assert_eq!(losses(&rig.state).unwrap().len(), 1);
    }

    #[test]
    fn one_key_cannot_displace_the_rows_of_others() {
        let mut list = LossList::new();
        LossCommand::End(vec![of(1, 1)]).change(&mut list);
        LossCommand::End((2..2 * ROWS_MAX as u64).map(|session| of(2, session)).collect()).change(&mut list);
        assert_eq!((list.len(), list.contains_key(&SessionId(1))), (1 + ROWS_PER_KEY_MAX, true));
    }
}
