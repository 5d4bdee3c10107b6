//! Decides what `dfs join` does with a node, from what the machine already has: `JOIN.md`, section 4.

use serde::{Deserialize, Serialize};

use crate::invitation::messages::Restore;

/// The file `NAME.join` beside a node's directory.
#[derive(Serialize, Deserialize)]
pub struct Record {
    pub next: Action,
    pub restore: Option<Restore>,
    /// The node's systemd unit.
    pub unit: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum Action {
    /// Write the configuration, and create or restore the data directories.
    Fill,
    Start,
    /// Only the certificates are updated. An administrator may have stopped the node on purpose.
    Keep,
}

#[derive(PartialEq, Eq, Debug)]
pub enum Obstacle {
    UnfinishedRestore,
    NotEmpty,
}

pub fn decide(is_installed: bool, record: Option<&Record>, restore: Option<&Restore>) -> Result<Action, Obstacle> {
    let (next, earlier) = record.map_or((Action::Keep, None), |record| (record.next, record.restore.as_ref()));
    match restore {
        _ if !is_installed => Ok(Action::Fill),
        _ if restore == earlier => Ok(next),
        None if next == Action::Keep => Ok(Action::Keep),
        None => Err(Obstacle::UnfinishedRestore),
        Some(new) if new.is_full && earlier.is_none_or(|old| old.backup != new.backup) => Err(Obstacle::NotEmpty),
        Some(_) => Ok(Action::Fill),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_command_continues_and_only_a_new_restore_fills_a_node_again() {
        let restore = |id, backup: &str, is_full| {
            Some(Restore {
                id,
                backup: backup.into(),
                is_full,
                seeds: Vec::new(),
                alone: false,
                without: Vec::new(),
                admin: dfs_cli::layout::ADMIN_ID,
                cutoff_ms: 0,
            })
        };
        let after = |next, restore: &Option<Restore>, new: &Option<Restore>| {
            decide(true, Some(&Record { next, restore: restore.clone(), unit: String::new() }), new.as_ref())
        };
        let (metadata, full) = (restore(1, "a", false), restore(2, "b", true));
        for same in [&None, &metadata, &full] {
            assert_eq!(decide(false, None, same.as_ref()), Ok(Action::Fill));
            for next in [Action::Fill, Action::Start, Action::Keep] {
                assert_eq!(after(next, same, same), Ok(next));
            }
        }
        assert_eq!(decide(true, None, None), Ok(Action::Keep));
        assert_eq!(decide(true, None, full.as_ref()), Err(Obstacle::NotEmpty));
        assert_eq!(after(Action::Start, &metadata, &None), Err(Obstacle::UnfinishedRestore));
        assert_eq!(after(Action::Keep, &metadata, &restore(3, "a", false)), Ok(Action::Fill));
        assert_eq!(after(Action::Keep, &full, &restore(3, "b", true)), Ok(Action::Fill));
        assert_eq!(after(Action::Keep, &full, &restore(3, "c", true)), Err(Obstacle::NotEmpty));
    }
}
