//! Decides which membership changes are allowed, and which steps they need. This module is pure; `membership.rs`
//! performs the steps.

use std::collections::{BTreeMap, BTreeSet};

use dfs_proto::limits::{NAMENODES_MAX, NODE_NAME_MAX};
use dfs_proto::{ErrorKind, WireError};

use super::node::RaftStatus;
use super::types::Member;

/// A membership change that an administrator requests.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    Add { id: u64, member: Member },
    Remove { id: u64 },
    Replace { old: u64, id: u64, member: Member },
}

impl Change {
    /// A description of the change for status and error messages.
    pub fn words(&self) -> String {
        match self {
            Change::Add { member, .. } => format!("adding {}", member.name),
            Change::Remove { id } => format!("removing namenode {id}"),
            Change::Replace { old, member, .. } => format!("replacing namenode {old} with {}", member.name),
        }
    }
}

/// The steps of a change, in order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Steps {
    /// This node is being removed, so it must first transfer the leadership. The new leader performs the other steps.
    pub hand_over: bool,
    /// A learner to add. It receives the log until it has nearly caught up.
    pub learn: Option<(u64, Member)>,
    /// The new voters; `None` leaves them unchanged.
    pub voters: Option<BTreeSet<u64>>,
    /// A learner to remove.
    pub forget: Option<u64>,
    /// An ID to retire.
    pub retire: Option<u64>,
}

/// The state of the group when a change is requested.
pub struct Picture<'a> {
    pub raft_status: &'a RaftStatus,
    /// Every ID that was ever used, and whether it is retired.
    pub used: &'a BTreeMap<u64, bool>,
    pub reachable: &'a dyn Fn(u64) -> bool,
}

/// The remaining steps of a change, which an earlier attempt may have begun. There are none if the change is complete.
///
/// # Errors
/// `InvalidArgument` if the change is not allowed; `Unavailable` while another change is being completed.
pub fn plan(change: &Change, picture: &Picture<'_>) -> Result<Steps, WireError> {
    let raft_status = picture.raft_status;
    let [voters] = &raft_status.voters[..] else {
        return Err(WireError::new(ErrorKind::Unavailable, "an earlier membership change is still being completed"));
    };
    let mut steps = Steps::default();
    let mut next = voters.clone();
    let (gone, new) = match change {
        Change::Add { id, member } => (None, Some((*id, member))),
        Change::Remove { id } => (Some(*id), None),
        Change::Replace { old, id, member } => (Some(*old), Some((*id, member))),
    };
    if let Some((id, member)) = new {
        check_newcomer(id, member, gone, picture)?;
        if !voters.contains(&id) {
            steps.learn = Some((id, member.clone()));
            next.insert(id);
        }
    }
    if let Some(id) = gone {
        if new.is_some_and(|(new, _)| new == id) {
            return refuse("the replacement namenode needs a different id");
        }
        if raft_status.members.contains_key(&id) {
            steps.hand_over = id == raft_status.node;
            next.remove(&id);
            steps.forget = (!voters.contains(&id)).then_some(id);
        } else if !picture.used.contains_key(&id) {
            return Err(WireError::new(ErrorKind::NotFound, format!("namenode {id} is not a member of the group")));
        }
        steps.retire = (picture.used.get(&id) != Some(&true)).then_some(id);
    }
    if next == *voters {
        return Ok(steps);
    }
    check_majority(&next, &steps, picture)?;
    steps.voters = Some(next);
    Ok(steps)
}

fn refuse<T>(text: impl Into<String>) -> Result<T, WireError> {
    Err(WireError::new(ErrorKind::InvalidArgument, text))
}

/// `gone` is the member that the new one replaces. It may be the same machine, with a new disk and the same addresses.
fn check_newcomer(id: u64, member: &Member, gone: Option<u64>, picture: &Picture<'_>) -> Result<(), WireError> {
    let members = &picture.raft_status.members;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    if member.name.is_empty() || member.name.len() > NODE_NAME_MAX || !member.name.bytes().all(plain) {
        return refuse(format!("a name must have 1 to {NODE_NAME_MAX} letters, digits, dots, dashes or underscores"));
    }
    let Some(raft_addr) = member.raft_addr else {
        return refuse("the Raft address is missing");
    };
    for addr in [member.addr, raft_addr] {
        if addr.ip().is_unspecified() || addr.port() == 0 {
            return refuse(format!("{addr} is not an address that other nodes can connect to"));
        }
    }
    if let Some(known) = members.get(&id) {
        // An earlier attempt at the same change.
        return match known == member {
            true => Ok(()),
            false => refuse(format!("namenode {id} is already a member, as {} at {}", known.name, known.addr)),
        };
    }
    if picture.used.get(&id) == Some(&true) {
        let next = picture.used.keys().chain(members.keys()).max().map_or(1, |last| last + 1);
        return refuse(format!("id {id} was used before and cannot be reused; the next free id is {next}"));
    }
    for (other, known) in members {
        if known.name == member.name {
            return refuse(format!("namenode {other} already has the name {}", known.name));
        }
        let theirs = [Some(known.addr), known.raft_addr];
        let is_taken = theirs.contains(&Some(member.addr)) || theirs.contains(&Some(raft_addr));
        if is_taken && Some(*other) != gone {
            return refuse(format!("namenode {other} already uses one of these addresses"));
        }
    }
    if members.len() >= NAMENODES_MAX {
        return refuse(format!("a group can have at most {NAMENODES_MAX} namenodes"));
    }
    Ok(())
}

/// The members that are reachable now must be a majority of the new voters, so that the group can commit the change and
/// continue afterwards.
fn check_majority(next: &BTreeSet<u64>, steps: &Steps, picture: &Picture<'_>) -> Result<(), WireError> {
    if next.is_empty() {
        return refuse("the last voting namenode cannot be removed");
    }
    let learning = steps.learn.as_ref().map(|(id, _)| *id);
    let answers = |id: &u64| *id == picture.raft_status.node || Some(*id) == learning || (picture.reachable)(*id);
    let silent: Vec<String> = next.iter().filter(|id| !answers(id)).map(u64::to_string).collect();
    if (next.len() - silent.len()) * 2 > next.len() {
        return Ok(());
    }
    refuse(format!(
        "the group would have no majority: of the {} remaining namenodes, {} would be unreachable ({})",
        next.len(),
        silent.len(),
        silent.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64) -> Member {
        let addr = |port: u64| format!("10.0.0.{id}:{port}").parse().unwrap();
        Member { addr: addr(8020), name: format!("nn{id}"), raft_addr: Some(addr(8030)) }
    }

    fn add(id: u64) -> Change {
        Change::Add { id, member: member(id) }
    }

    fn raft_status(voters: &[u64], learners: &[u64]) -> RaftStatus {
        RaftStatus {
            node: 1,
            leader: Some(1),
            members: voters.iter().chain(learners).map(|id| (*id, member(*id))).collect(),
            voters: vec![voters.iter().copied().collect()],
            ..RaftStatus::default()
        }
    }

    /// The steps in a group in which `dead` do not answer and the IDs in `retired` are retired.
    fn steps(change: &Change, raft_status: &RaftStatus, dead: &[u64], retired: &[u64]) -> Result<Steps, ErrorKind> {
        let mut used: BTreeMap<u64, bool> = raft_status.members.keys().map(|id| (*id, false)).collect();
        used.extend(retired.iter().map(|id| (*id, true)));
        let picture = Picture { raft_status, used: &used, reachable: &|id| !dead.contains(&id) };
        plan(change, &picture).map_err(|error| error.kind)
    }

    const INVALID: Result<Steps, ErrorKind> = Err(ErrorKind::InvalidArgument);

    #[test]
    fn a_newcomer_learns_and_then_votes() {
        let done = steps(&add(4), &raft_status(&[1, 2, 3], &[]), &[], &[]).unwrap();
        assert_eq!(done.learn, Some((4, member(4))));
        assert_eq!(done.voters, Some([1, 2, 3, 4].into()));
        assert!(!done.hand_over && done.retire.is_none());
    }

    #[test]
    fn an_attempt_that_was_cut_off_is_taken_up_and_a_finished_one_is_done() {
        let learner = raft_status(&[1, 2, 3], &[4]);
        assert_eq!(steps(&add(4), &learner, &[], &[]), steps(&add(4), &raft_status(&[1, 2, 3], &[]), &[], &[]));
        assert_eq!(steps(&add(4), &raft_status(&[1, 2, 3, 4], &[]), &[], &[]), Ok(Steps::default()));
        assert_eq!(steps(&Change::Remove { id: 4 }, &raft_status(&[1, 2, 3], &[]), &[], &[4]), Ok(Steps::default()));
        // The voters were changed, and the leader died before the ID was retired.
        let used = BTreeMap::from([(4, false)]);
        let raft_status = raft_status(&[1, 2, 3], &[]);
        let picture = Picture { raft_status: &raft_status, used: &used, reachable: &|_| true };
        let left = plan(&Change::Remove { id: 4 }, &picture).unwrap();
        assert_eq!(left, Steps { retire: Some(4), ..Steps::default() });
    }

    #[test]
    fn no_change_begins_while_another_is_half_done() {
        let mut joint = raft_status(&[1, 2, 3], &[]);
        joint.voters.push([1, 2].into());
        assert_eq!(steps(&add(4), &joint, &[], &[]), Err(ErrorKind::Unavailable));
    }

    #[test]
    fn numbers_names_and_addresses_are_not_given_twice() {
        let group = raft_status(&[1, 2, 3], &[]);
        assert_eq!(steps(&add(4), &group, &[], &[4]), INVALID);
        let other = |member| Change::Add { id: 4, member };
        assert_eq!(steps(&other(Member { name: "nn2".into(), ..member(4) }), &group, &[], &[]), INVALID);
        assert_eq!(steps(&other(Member { addr: member(2).addr, ..member(4) }), &group, &[], &[]), INVALID);
        assert_eq!(steps(&other(Member { raft_addr: Some(member(2).addr), ..member(4) }), &group, &[], &[]), INVALID);
        for name in ["", "a/b", "nn 4", &"x".repeat(65)] {
            assert_eq!(steps(&other(Member { name: name.into(), ..member(4) }), &group, &[], &[]), INVALID, "{name}");
        }
        assert_eq!(steps(&Change::Add { id: 2, member: member(5) }, &group, &[], &[]), INVALID);
        let full: Vec<u64> = (1..=9).collect();
        assert_eq!(steps(&add(10), &raft_status(&full, &[]), &[], &[]), INVALID);
    }

    #[test]
    fn a_machine_that_has_lost_its_disk_gets_a_new_namenode_at_the_same_addresses() {
        let again = Member { name: "nn4".into(), ..member(3) };
        let group = raft_status(&[1, 2, 3], &[]);
        let replace = |old| Change::Replace { old, id: 4, member: again.clone() };
        assert_eq!(steps(&replace(3), &group, &[3], &[]).unwrap().voters, Some([1, 2, 4].into()));
        assert_eq!(steps(&replace(2), &group, &[3], &[]), INVALID, "that is where another one is");
        assert_eq!(steps(&Change::Add { id: 4, member: again.clone() }, &group, &[3], &[]), INVALID);
    }

    #[test]
    fn whoever_is_left_must_have_a_majority_that_answers() {
        let three = raft_status(&[1, 2, 3], &[]);
        // The new group would need both of its two members, and only one answers.
        assert_eq!(steps(&Change::Remove { id: 2 }, &three, &[3], &[]), INVALID);
        // The dead member itself can be removed.
        assert_eq!(steps(&Change::Remove { id: 3 }, &three, &[3], &[]).unwrap().voters, Some([1, 2].into()));
        // The new group needs three of its four members, and three answer.
        assert!(steps(&add(4), &three, &[3], &[]).is_ok());
        assert_eq!(steps(&add(4), &three, &[2, 3], &[]), INVALID);
        let replace = Change::Replace { old: 3, id: 4, member: member(4) };
        assert_eq!(steps(&replace, &three, &[3], &[]).unwrap().voters, Some([1, 2, 4].into()));
        assert_eq!(steps(&Change::Remove { id: 1 }, &raft_status(&[1], &[]), &[], &[]), INVALID);
    }

    #[test]
    fn a_leader_that_is_to_go_hands_over_first() {
        assert!(steps(&Change::Remove { id: 1 }, &raft_status(&[1, 2, 3], &[]), &[], &[]).unwrap().hand_over);
        let replace = Change::Replace { old: 1, id: 4, member: member(4) };
        assert!(steps(&replace, &raft_status(&[1, 2, 3], &[]), &[], &[]).unwrap().hand_over);
    }

    #[test]
    fn a_learner_is_forgotten_and_an_unknown_one_not_found() {
        let done = steps(&Change::Remove { id: 4 }, &raft_status(&[1, 2, 3], &[4]), &[2], &[]).unwrap();
        assert_eq!(done, Steps { forget: Some(4), retire: Some(4), ..Steps::default() });
        assert_eq!(steps(&Change::Remove { id: 7 }, &raft_status(&[1, 2, 3], &[]), &[], &[]), Err(ErrorKind::NotFound));
        let same = Change::Replace { old: 2, id: 2, member: member(2) };
        assert_eq!(steps(&same, &raft_status(&[1, 2, 3], &[]), &[], &[]), INVALID);
    }
}
