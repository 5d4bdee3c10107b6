//! The version of the rules by which commands are applied.
//!
//! Namenodes apply the same log entry at different times. One that restarts with a newer program may still have to
//! apply entries that the others applied with the older program. A change of behaviour therefore begins with a log
//! entry, `Command::SetRules`, and not with the program. See CONSISTENCY.md, section 11.4.

use dfs_proto::release::PREVIOUS_RULES;
use dfs_proto::{ErrorKind, codec};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{dedup, groups, links};
use crate::state::rows::forming::FormedRow;
use crate::state::rows::{self, Row, RulesRow};
use crate::state::view::{Change, Fault, Table, View};

/// The newest rules that this program knows. `dfs upgrade finalize` puts them in force. `STATE_VERSION` rises with
/// them, because a Raft snapshot gives an older program the row and not the entry.
///
/// 1: A rename that replaces an entry keeps its place in listings. Cloning into a range or punching it removes the
/// file's capabilities, as writing does. A truncation in pieces changes ACLs only with the last piece. A chunk whose
/// datanodes have all left service is refused with `TooFewNodes`, after which the client asks for another one.
///
/// 2: A commit sets a file's ctime to the time of the write. A batch may end with a commit.
///
/// 3: Stored replies contain no error texts, files have recorded content hashes, and locks have fencing tokens.
///
/// 4 and later: see CONSISTENCY.md, section 11.4.
pub const NEWEST: u32 = 10;

/// The rules of the previous release. While they are in force, that release can run beside this one.
pub const PREVIOUS: u32 = PREVIOUS_RULES;

// Otherwise there would be nothing to finalize.
const _: () = assert!(NEWEST > PREVIOUS_RULES);

/// Rules 5 have this many of `Table::ALL`. Rules 6 and later have all.
const TABLES_OF_RULES_5: usize = 43;

/// The tables that exist under these rules. The others have no rows.
pub fn tables(rules: u32) -> &'static [Table] {
    const ALL: &[Table] = &Table::ALL;
    if rules >= 6 { ALL } else { &ALL[..TABLES_OF_RULES_5] }
}

/// The rules that these changes put in force, if any.
pub fn set_by(changes: &[Change]) -> Option<u32> {
    let key = RulesRow::key();
    let change = changes.iter().rfind(|change| change.table == RulesRow::TABLE && change.key == key.bytes())?;
    codec::decode(change.value.as_deref()?).ok().map(|RulesRow(rules)| rules)
}

/// The change that puts these rules in force, for tests of a store.
pub fn change_to(rules: u32) -> Change {
    Change { table: RulesRow::TABLE, key: RulesRow::key().into_bytes(), value: codec::encode(&RulesRow(rules)).ok() }
}

/// Whether all namenodes that have applied the same entries have the same state hash. Before rules 3 they may not, because
/// an older program stored error texts in `Replies` and this one does not.
pub fn state_is_comparable(view: &dyn View) -> Result<bool, Fault> {
    hold(view, 3)
}

/// Whether the rules with this number, or later ones, are in force.
pub fn hold(view: &dyn View, rules: u32) -> Result<bool, Fault> {
    Ok(rows::rules(view)? >= rules)
}

/// Refuses a command that needs these rules, while older ones are in force.
pub(crate) fn require(tx: &Tx<'_>, rules: u32) -> Result<(), Failure> {
    match hold(tx.view(), rules)? {
        true => Ok(()),
        false => Err(refuse(ErrorKind::NotSupported, "this feature is off until the upgrade is finalized")),
    }
}

pub(crate) fn set(tx: &mut Tx<'_>, rules: u32) -> Result<(), Failure> {
    tx.config()?;
    if rules > NEWEST {
        // Continuing under other rules than the rest of the group would corrupt the state.
        return Err(Fault(format!(
            "the log requires rules version {rules}, but this dfs supports only {NEWEST}; upgrade it"
        ))
        .into());
    }
    if rules >= 3 && !hold(tx.view(), 3)? {
        dedup::remove_texts(tx)?;
    }
    if !hold(tx.view(), rules)? {
        let has_links = hold(tx.view(), 6)?;
        if rules >= 7 && tx.totals.next_chunk == groups::first_totals(groups::group_of(&tx.totals)).next_chunk {
            tx.put(FormedRow::key(), &FormedRow)?;
        }
        tx.put(RulesRow::key(), &RulesRow(rules))?;
        if rules >= 6 && !has_links {
            links::build(tx)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::apply;
    use crate::machine::command::{Command, StampedCommand};
    use crate::testing::Rig;

    #[test]
    fn the_store_can_tell_which_rules_a_batch_puts_in_force() {
        let rig = Rig::under_rules(PREVIOUS);
        let changes =
            |command| apply(&rig.state, &[StampedCommand { now: Default::default(), command }]).unwrap().changes;
        assert_eq!(set_by(&changes(Command::SetRules(NEWEST))), Some(NEWEST));
        assert_eq!(set_by(&changes(Command::SetRules(PREVIOUS))), None);
    }

    #[test]
    fn rules_are_never_taken_back_and_unknown_ones_stop_the_namenode() {
        let mut rig = Rig::new();
        assert_eq!(rows::rules(&rig.state).unwrap(), NEWEST);
        rig.apply(Command::SetRules(0)).unwrap();
        assert_eq!(rows::rules(&rig.state).unwrap(), NEWEST);
        let unknown = rig.command(Command::SetRules(NEWEST + 1));
        assert!(apply(&rig.state, &[unknown]).is_err());
    }
}
