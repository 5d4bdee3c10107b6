//! Makes requests take effect exactly once. The state keeps each reply until the client acknowledges it.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, RequestId, WireError};

use crate::machine::tx::Tx;
use crate::state::rows::{self, ReplyRow, SessionRow};
use crate::state::view::Fault;

/// The most requests that a session may have after its first unacknowledged one. A request that waits for long, or a
/// client that never raises `acked_below`, would otherwise fill the state with replies.
const UNACKED_MAX: u64 = 65_536;

pub(crate) enum Request {
    /// A new request. Perform it, and then call `remember`.
    New,
    /// The request has a stored reply, or must not be performed.
    Answered(Result<OpReply, WireError>),
}

/// Looks up a request, and deletes the replies that its client has acknowledged.
pub(crate) fn admit(tx: &mut Tx<'_>, id: RequestId, acked_below: u64) -> Result<Request, Fault> {
    let refused = |kind, message: &str| Ok(Request::Answered(Err(WireError::new(kind, message))));
    let Some(mut session) = rows::session(tx.view(), id.session)? else {
        return refused(ErrorKind::SessionExpired, "the session has ended");
    };
    if let Some(reply) = tx.get(&ReplyRow::key(id.session, id.number))? {
        return Ok(Request::Answered(reply.outcome.map_err(|error| WireError::new(error.kind, describe(error.kind)))));
    }
    if id.number < session.acked_below {
        return refused(ErrorKind::Malformed, "the client has already acknowledged the reply to this request");
    }
    if acked_below > id.number {
        return refused(ErrorKind::Malformed, "a request cannot be acknowledged before it is answered");
    }
    if acked_below > session.acked_below {
        forget(tx, id, &mut session, acked_below)?;
    }
    if id.number - session.acked_below >= UNACKED_MAX {
        // This refusal is temporary and not stored, so that one slow request does not make later ones fail for good.
        return refused(ErrorKind::Unavailable, "the session has too many unacknowledged requests");
    }
    Ok(Request::New)
}

/// Stores the reply, even a refusal, so that a late duplicate cannot succeed where the original was refused.
pub(crate) fn remember(tx: &mut Tx<'_>, id: RequestId, outcome: &Result<OpReply, WireError>) -> Result<(), Fault> {
    // The request may have ended its own session.
    if tx.get(&SessionRow::key(id.session))?.is_none() {
        return Ok(());
    }
    tx.put(ReplyRow::key(id.session, id.number), &without_text(outcome))
}

/// Only the kind of a refusal is stored, so that the state does not depend on the wording of errors.
fn without_text(outcome: &Result<OpReply, WireError>) -> ReplyRow {
    ReplyRow { outcome: outcome.clone().map_err(|error| WireError::new(error.kind, "")) }
}

/// Removes the error texts that an older program stored.
pub(crate) fn remove_texts(tx: &mut Tx<'_>) -> Result<(), Fault> {
    for (id, error) in rows::stored_refusals(tx.view())? {
        tx.put(ReplyRow::key(id.session, id.number), &without_text(&Err(error)))?;
    }
    Ok(())
}

/// The text for a refusal that is answered from its stored reply.
fn describe(kind: ErrorKind) -> String {
    let text = match kind {
        ErrorKind::NotFound => "no such file or directory",
        ErrorKind::Exists => "already exists",
        ErrorKind::NotADirectory => "not a directory",
        ErrorKind::IsADirectory => "is a directory",
        ErrorKind::NotEmpty => "directory not empty",
        ErrorKind::AccessDenied => "permission denied",
        ErrorKind::NotPermitted => "operation not permitted",
        ErrorKind::InvalidArgument => "invalid argument",
        ErrorKind::NameTooLong => "file name too long",
        ErrorKind::TooManyLinks => "too many links",
        ErrorKind::FileTooLarge => "file too large",
        ErrorKind::Stale => "the file no longer exists",
        ErrorKind::NotSupported => "operation not supported",
        ErrorKind::NoSpace => "no space left",
        ErrorKind::QuotaExceeded => "disk quota exceeded",
        ErrorKind::CrossQuota => "a file cannot have hard links under different quotas",
        ErrorKind::StaleEpoch => "the chunk is no longer open for this session",
        ErrorKind::Malformed => "malformed request",
        ErrorKind::WouldBlock => "another owner holds a conflicting lock",
        ErrorKind::NoLocks => "too many locks",
        ErrorKind::NoAttribute => "no such attribute",
        ErrorKind::TooBig => "the value is too large",
        ErrorKind::Delegated => "another session has exclusive access to the file",
        ErrorKind::TooFewNodes => "too few datanodes are available",
        ErrorKind::ReadOnly => "snapshots are read-only",
        other => return format!("the namenode refused the request ({other:?})"),
    };
    text.to_owned()
}

fn forget(tx: &mut Tx<'_>, id: RequestId, session: &mut SessionRow, below: u64) -> Result<(), Fault> {
    for number in rows::replies_below(tx.view(), id.session, session.acked_below, below)? {
        tx.delete(ReplyRow::key(id.session, number));
    }
    session.acked_below = below;
    tx.put(SessionRow::key(id.session), session)
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::Op;
    use dfs_proto::{Caller, InodeId, SessionId};

    use super::UNACKED_MAX;
    use crate::machine::command::{Command, Outcome};
    use crate::machine::{apply, rules};
    use crate::state::rows::{self, ReplyRow};
    use crate::state::view::{Change, Table};
    use crate::testing::{Rig, kind_of, mkdir};
    use dfs_proto::{ErrorKind, WireError};

    fn client(rig: &Rig, number: u64, acked_below: u64, op: Op) -> Command {
        let id = dfs_proto::RequestId { session: rig.session, number };
        Command::Client { id, acked_below, caller: Caller::ROOT, op, placement: Vec::new() }
    }

    fn error(outcome: Outcome) -> Option<ErrorKind> {
        outcome.err().map(|error| error.kind)
    }

    #[test]
    fn a_retry_is_answered_and_not_done_twice() {
        let mut rig = Rig::new();
        let first = rig.apply(client(&rig, 1, 1, mkdir(InodeId::ROOT, "a")));
        let before = rig.state.clone();
        let again = rig.apply(client(&rig, 1, 1, mkdir(InodeId::ROOT, "a")));
        assert!(first.is_ok());
        assert_eq!(first, again);
        assert_eq!(rig.state, before);
    }

    #[test]
    fn a_retry_in_the_same_batch_is_answered_too() {
        let mut rig = Rig::new();
        let command = client(&rig, 1, 1, mkdir(InodeId::ROOT, "a"));
        let outcomes = rig.apply_batch(vec![command.clone(), command]);
        assert!(outcomes[0].is_ok());
        assert_eq!(outcomes[0], outcomes[1]);
    }

    #[test]
    fn a_refusal_stays_a_refusal_for_its_late_duplicate() {
        let mut rig = Rig::new();
        rig.mkdir(InodeId::ROOT, "a");
        let make = client(&rig, 100, 1, mkdir(InodeId::ROOT, "a"));
        assert_eq!(error(rig.apply(make.clone())), Some(ErrorKind::Exists));
        rig.rmdir(InodeId::ROOT, "a").unwrap();
        assert_eq!(error(rig.apply(make)), Some(ErrorKind::Exists));
    }

    #[test]
    fn a_stored_refusal_has_no_text_and_its_retry_gets_one() {
        let mut rig = Rig::new();
        rig.mkdir(InodeId::ROOT, "a");
        let make = client(&rig, 100, 1, mkdir(InodeId::ROOT, "a"));
        assert_eq!(rig.apply(make.clone()).unwrap_err().message, "`a` already exists");
        let stored = rows::stored_refusals(&rig.state).unwrap();
        assert_eq!(stored.iter().map(|(_, error)| error.message.as_str()).collect::<Vec<_>>(), [""]);
        assert_eq!(rig.apply(make).unwrap_err().message, "already exists");
    }

    #[test]
    fn replicas_that_stored_different_texts_are_identical_from_rules_3_on() {
        let mut new = Rig::under_rules(2);
        new.mkdir(InodeId::ROOT, "a");
        let make = client(&new, 100, 1, mkdir(InodeId::ROOT, "a"));
        assert_eq!(error(new.apply(make.clone())), Some(ErrorKind::Exists));
        // The same entries, as an older program applied them.
        let mut old = new.state.clone();
        let row = ReplyRow { outcome: Err(WireError::new(ErrorKind::Exists, "`a` exists")) };
        let key = ReplyRow::key(new.session, 100).into_bytes();
        old.write(vec![Change { table: Table::Replies, key, value: Some(rows::encode(&row).unwrap()) }]);
        assert_ne!(old, new.state);
        assert!(!rules::state_is_comparable(&old).unwrap());

        let outcomes = new.apply_batch(vec![make, Command::SetRules(3)]);
        let applied = apply(&old, &new.log[new.log.len() - 2..]).unwrap();
        old.write(applied.changes);
        assert_eq!(applied.outcomes, outcomes);
        assert_eq!(old, new.state);
        assert!(rules::state_is_comparable(&old).unwrap());
    }

    #[test]
    fn acknowledged_replies_are_forgotten_and_their_requests_never_done_again() {
        let mut rig = Rig::new();
        for number in 1..=5 {
            rig.apply(client(&rig, number, 1, mkdir(InodeId::ROOT, &format!("d{number}")))).unwrap();
        }
        rig.apply(client(&rig, 6, 4, mkdir(InodeId::ROOT, "d6"))).unwrap();
        // A large range is scanned with an iterator, and a small one is looked up number by number.
        assert_eq!(rows::replies_below(&rig.state, rig.session, 0, 99).unwrap(), [4, 5, 6]);
        assert_eq!(rows::replies_below(&rig.state, rig.session, 3, 6).unwrap(), [4, 5]);
        let late = rig.apply(client(&rig, 2, 1, mkdir(InodeId::ROOT, "late")));
        assert_eq!(error(late), Some(ErrorKind::Malformed));
        assert_eq!(kind_of(rig.lookup(InodeId::ROOT, "late")), Some(ErrorKind::NotFound));
        // Unacknowledged requests may arrive out of order.
        assert!(rig.apply(client(&rig, 9, 4, mkdir(InodeId::ROOT, "d9"))).is_ok());
        assert!(rig.apply(client(&rig, 8, 4, mkdir(InodeId::ROOT, "d8"))).is_ok());
    }

    #[test]
    fn a_request_too_far_ahead_of_the_oldest_is_done_once_that_is_answered() {
        let mut rig = Rig::new();
        let (oldest, far) = (7, 7 + UNACKED_MAX);
        let make = |rig: &Rig, acked_below| client(rig, far, acked_below, mkdir(InodeId::ROOT, "a"));
        for _ in 0..2 {
            let early = rig.apply(make(&rig, oldest));
            assert_eq!(error(early), Some(ErrorKind::Unavailable));
        }
        assert!(rig.apply(make(&rig, oldest + 1)).is_ok());
        let further = rig.apply(client(&rig, 1 << 40, 1, mkdir(InodeId::ROOT, "b")));
        assert_eq!(error(further), Some(ErrorKind::Unavailable));
    }

    #[test]
    fn nonsense_numbers_are_refused() {
        let mut rig = Rig::new();
        let early = rig.apply(client(&rig, 3, 4, mkdir(InodeId::ROOT, "a")));
        assert_eq!(error(early), Some(ErrorKind::Malformed));
        let mut foreign = client(&rig, 1, 1, mkdir(InodeId::ROOT, "a"));
        if let Command::Client { id, .. } = &mut foreign {
            id.session = SessionId(77);
        }
        assert_eq!(error(rig.apply(foreign)), Some(ErrorKind::SessionExpired));
    }
}
