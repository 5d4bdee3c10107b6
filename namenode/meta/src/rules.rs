//! By which rules commands are applied.
//!
//! Namenodes apply the same entry of the log at different moments, and one that is started with a newer program may
//! still have some to apply that others applied with the older. So what this program decides otherwise than one before
//! it begins with an entry, `Body::SetRules`, and not with the program: see CONSISTENCY.md, section 11.4.

use crate::command::Reply;
use crate::dedup;
use crate::rows::{self, RulesRow};
use crate::tx::{Failure, Tx};
use crate::view::{Fault, View};

/// The newest rules that this program knows. Whoever leads puts them in force. Whoever raises this raises
/// `STATE_VERSION` too: a snapshot brings an older program the row and not the entry.
///
/// 1: a replacing rename leaves the name its place in listings; a range that is cloned or punched takes the file's
/// capabilities away, as writing does; a truncation in pieces leaves access control lists to the last piece; a chunk whose
/// nodes have all been taken out of service is refused with `TooFewNodes`, after which a client asks for another one.
///
/// 2: a commit sets a file's ctime to the time of the write; a sequence may end with a commit.
///
/// 3: stored replies contain no error texts; files have recorded content hashes; locks have fencing tokens.
///
/// 4: see CONSISTENCY.md, section 11.4.
///
/// 5: see CONSISTENCY.md, section 11.4.
pub const NEWEST: u32 = 5;

/// Whether all namenodes that have applied the same entries have the same state hash. Before rules 3 they may not, because
/// an older program stored error texts in `Replies` and this one does not.
pub fn state_is_comparable(view: &dyn View) -> Result<bool, Fault> {
    hold(view, 3)
}

/// Whether the rules with this number, or later ones, are in force.
pub(crate) fn hold(view: &dyn View, rules: u32) -> Result<bool, Fault> {
    Ok(rows::rules(view)? >= rules)
}

pub(crate) fn set(tx: &mut Tx<'_>, rules: u32) -> Result<Reply, Failure> {
    tx.config()?;
    if rules > NEWEST {
        // Going on by other rules than the rest of the group would be damage.
        return Err(Fault(format!(
            "the log requires rules version {rules}, but this dfs supports only {NEWEST}; upgrade it"
        ))
        .into());
    }
    if rules >= 3 && !hold(tx.view(), 3)? {
        dedup::remove_texts(tx)?;
    }
    if !hold(tx.view(), rules)? {
        tx.put(RulesRow::key(), &RulesRow(rules))?;
    }
    Ok(Reply::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply;
    use crate::command::Body;
    use crate::testing::Rig;

    #[test]
    fn rules_are_never_taken_back_and_unknown_ones_stop_the_namenode() {
        let mut rig = Rig::new();
        assert_eq!(rows::rules(&rig.state).unwrap(), NEWEST);
        rig.apply(Body::SetRules(0)).unwrap();
        assert_eq!(rows::rules(&rig.state).unwrap(), NEWEST);
        let unknown = rig.command(Body::SetRules(NEWEST + 1));
        assert!(apply(&rig.state, &[unknown]).is_err());
    }
}
