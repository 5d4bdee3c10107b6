//! Keeps the locks and the reserved inode numbers of an expired mount, so that the mount can reclaim them. The locks block no
//! request, and last until another session takes a conflicting one. `CONSISTENCY.md`, section 3.

use dfs_proto::limits::LOCKS_PER_INODE_MAX;
use dfs_proto::msg::locks::{LockClaim, LockSpace};
use dfs_proto::{ErrorKind, InodeId, SessionId};

use crate::machine::history::mounts;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, rules};
use crate::state::locks::{Holder, conflict};
use crate::state::rows;
use crate::state::rows::expired::{ExpiredLock, ExpiredLocksRow, ExpiredSessionRow, ForfeitRow, expired_sessions};
use crate::state::view::{Fault, View};

const RULES: u32 = 9;

/// From these rules on, no lock is reclaimed on a file without a name.
const NAME_RULES: u32 = 10;

/// Nothing else removes the rows of an expired session. Every command that expires sessions reads this many rows.
pub(crate) const SESSIONS_MAX: usize = 1024;

/// Called before an expired session ends.
pub(crate) fn keep(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    if !rules::hold(tx.view(), RULES)?
        || !mounts::is_mount(tx.view(), session)?
        || tx.get(&ForfeitRow::key(session))?.is_some()
    {
        return Ok(());
    }
    let files = rows::locked_inodes(tx.view(), session)?;
    let numbers: Vec<_> = rows::session_inodes(tx.view(), session)?.iter().map(|(_, row)| row.next..row.end).collect();
    let Some(row) = rows::session(tx.view(), session)?.filter(|_| !files.is_empty() || !numbers.is_empty()) else {
        return Ok(());
    };
    for inode in &files {
        let own = rows::locks(tx.view(), *inode)?.into_iter().filter(|held| held.session == session);
        let mut locks = load(tx, *inode)?;
        locks.extend(own.map(|held| ExpiredLock { session, claim: held.claim }));
        while locks.len() > LOCKS_PER_INODE_MAX {
            let oldest = locks[0].session;
            locks.retain(|lock| lock.session != oldest);
        }
        store(tx, *inode, locks)?;
    }
    tx.put(ExpiredSessionRow::key(session), &ExpiredSessionRow { holder: row.holder, expired: tx.now, files, numbers })
}

/// The row of `from`, if `session` has the same key.
fn predecessor(tx: &Tx<'_>, session: SessionId, from: SessionId) -> Result<Option<ExpiredSessionRow>, Fault> {
    let holder = rows::session(tx.view(), session)?.map(|row| row.holder);
    Ok(tx.get(&ExpiredSessionRow::key(from))?.filter(|row| Some(row.holder) == holder))
}

/// Uses up a number of `from`, and the lower ones of its range. Returns false if the number is not available.
pub(super) fn take_number(tx: &mut Tx<'_>, session: SessionId, from: SessionId, inode: InodeId) -> Result<bool, Fault> {
    let Some(mut row) = predecessor(tx, session, from)? else { return Ok(false) };
    let Some(range) = row.numbers.iter_mut().find(|range| range.contains(&inode)) else { return Ok(false) };
    range.start = InodeId(inode.0 + 1);
    tx.put(ExpiredSessionRow::key(from), &row).map(|()| true)
}

/// Called before `session` gets a lock. An expired session with a conflicting lock loses all its locks on the file. If the
/// new lock is reclaimed `from` an expired session, that session must still have its locks there, and the file its name.
pub(super) fn admit_lock(
    tx: &mut Tx<'_>,
    session: SessionId,
    inode: InodeId,
    claim: &LockClaim,
    from: Option<SessionId>,
) -> Result<(), Failure> {
    let mut locks = load(tx, inode)?;
    if let Some(from) = from
        && (predecessor(tx, session, from)?.is_none() || locks.iter().all(|lock| lock.session != from))
    {
        return Err(refuse(ErrorKind::NoLocks, format!("session {from} has lost its locks on inode {inode}")));
    }
    // Programs that lock the file's former path get another file.
    if from.is_some() && rules::hold(tx.view(), NAME_RULES)? && !has_name(tx.view(), inode)? {
        return Err(refuse(ErrorKind::NoLocks, format!("inode {inode} has been removed")));
    }
    let conflicts = |lock: &&ExpiredLock| {
        // The leader does not know which locks a client grants under a delegation.
        [lock.claim.owner.space, claim.owner.space].contains(&LockSpace::Delegation)
            || conflict(
                (Holder { session: lock.session, owner: lock.claim.owner }, &lock.claim),
                (Holder { session, owner: claim.owner }, claim),
            )
    };
    let others = locks.iter().filter(|lock| Some(lock.session) != from);
    let losers: Vec<SessionId> = others.filter(conflicts).map(|lock| lock.session).collect();
    if !losers.is_empty() {
        locks.retain(|lock| !losers.contains(&lock.session));
        store(tx, inode, locks)?;
    }
    Ok(())
}

/// A name in the trash, or in a tree that the leader is removing, does not count.
fn has_name(view: &dyn View, inode: InodeId) -> Result<bool, Fault> {
    if inode.snapshot().is_some() {
        return Ok(true);
    }
    match rows::inode(view, inode)?.map_or(0, |row| row.nlink) {
        1 if links::complete_from(view)?.is_some() => Ok(links::path(view, inode)?.is_some()),
        count => Ok(count > 0),
    }
}

/// `Command::Forfeit`.
pub(crate) fn forfeit(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    if rules::hold(tx.view(), RULES)? && rows::session(tx.view(), session)?.is_some() {
        tx.put(ForfeitRow::key(session), &ForfeitRow)?;
    }
    Ok(())
}

/// Leaves the rows of the `kept` sessions that expired last.
pub(crate) fn forget_oldest(tx: &mut Tx<'_>, kept: usize) -> Result<(), Fault> {
    let mut sessions = expired_sessions(tx.view())?;
    sessions.sort_by_key(|(_, row)| row.expired);
    sessions.truncate(sessions.len().saturating_sub(kept));
    for (session, ExpiredSessionRow { files, .. }) in sessions {
        for inode in files {
            let mut locks = load(tx, inode)?;
            locks.retain(|lock| lock.session != session);
            store(tx, inode, locks)?;
        }
        tx.delete(ExpiredSessionRow::key(session));
    }
    Ok(())
}

fn load(tx: &Tx<'_>, inode: InodeId) -> Result<Vec<ExpiredLock>, Fault> {
    Ok(tx.get(&ExpiredLocksRow::key(inode))?.unwrap_or_default().0)
}

fn store(tx: &mut Tx<'_>, inode: InodeId, locks: Vec<ExpiredLock>) -> Result<(), Fault> {
    let row = (!locks.is_empty()).then_some(ExpiredLocksRow(locks));
    tx.put_or_delete(ExpiredLocksRow::key(inode), row.as_ref())
}

#[cfg(test)]
mod tests {
    use dfs_proto::NodeId;
    use dfs_proto::msg::locks::{LockMode, LockOwner, LockRange};
    use dfs_proto::msg::meta::{NewNode, Op, OpReply};
    use dfs_proto::msg::qualifier::Qualifier;

    use super::*;
    use crate::machine::command::{Command, Reply};
    use crate::testing::{Rig, kind_of, name};

    const LOST: Option<ErrorKind> = Some(ErrorKind::NoLocks);

    fn claim(first: u64, mode: LockMode) -> LockClaim {
        let owner = LockOwner { space: LockSpace::Range, number: 1 };
        LockClaim { owner, range: LockRange { first, last: first + 9 }, mode, process: 9 }
    }

    fn rig_with_file(rules: u32) -> (Rig, InodeId) {
        let mut rig = Rig::under_rules(rules);
        let file = rig.create(InodeId::ROOT, "file").inode;
        (rig, file)
    }

    /// Switches to the session of a new mount.
    fn mount(rig: &mut Rig) {
        rig.open_session();
        rig.apply(Command::DeclareMount { session: rig.session, is_writable: true }).unwrap();
    }

    fn mount_with(rig: &mut Rig, inode: InodeId, claim: LockClaim) -> SessionId {
        mount(rig);
        rig.op(Op::Lock { inode, claim, fencing: None }).unwrap();
        rig.session
    }

    fn mount_with_numbers(rig: &mut Rig) -> (SessionId, InodeId) {
        mount(rig);
        let Ok(OpReply::Reserved { first }) = rig.op(Op::Reserve { count: 4 }) else { panic!("no numbers") };
        (rig.session, first)
    }

    fn masked_mkdir(text: &str) -> Op {
        Op::MakeMasked {
            parent: InodeId::ROOT,
            name: name(text),
            node: NewNode::Directory,
            mode: 0o755,
            umask: 0,
            exclusive: true,
            open: None,
            replication: None,
            delegated: false,
        }
    }

    fn expire(rig: &mut Rig, session: SessionId) {
        rig.apply(Command::ExpireSessions { sessions: vec![session] }).unwrap();
        rig.open_session();
    }

    fn reclaim(rig: &mut Rig, from: SessionId, inode: InodeId, claim: LockClaim) -> Option<ErrorKind> {
        let command = Box::new(rig.client(Op::Lock { inode, claim, fencing: None }, Vec::new()));
        kind_of(rig.apply(Command::Qualified { qualifier: Qualifier::Reclaim { from }, command }))
    }

    #[test]
    fn a_lock_can_be_reclaimed_unless_a_conflicting_one_was_taken_meanwhile() {
        let (shared, exclusive) = (claim(0, LockMode::Shared), claim(0, LockMode::Exclusive));
        for (held, taken, outcome) in [
            (exclusive, claim(10, LockMode::Exclusive), None),
            (shared, shared, None),
            (shared, exclusive, LOST),
            (exclusive, claim(9, LockMode::Shared), LOST),
            (shared, LockClaim::DELEGATION, LOST),
            (LockClaim::DELEGATION, shared, LOST),
        ] {
            let (mut rig, inode) = rig_with_file(RULES);
            let mount = mount_with(&mut rig, inode, held);
            expire(&mut rig, mount);
            rig.op(Op::Lock { inode, claim: taken, fencing: None }).unwrap();
            rig.op(Op::CloseSession).unwrap();
            rig.open_session();
            assert_eq!(reclaim(&mut rig, mount, inode, shared), outcome, "{held:?}, then {taken:?}");
        }
    }

    #[test]
    fn no_lock_is_reclaimed_on_a_file_that_has_lost_its_name() {
        let lock = claim(0, LockMode::Exclusive);
        for (rules, keep_s, outcome) in [(NAME_RULES, 100, LOST), (NAME_RULES, 0, LOST), (RULES, 100, None)] {
            let (mut rig, inode) = rig_with_file(rules);
            rig.apply(Command::SetTrash(dfs_proto::msg::admin::Trash { keep_s, min_age_s: 0 })).unwrap();
            let kept = rig.create(InodeId::ROOT, "kept").inode;
            let mount = mount_with(&mut rig, inode, lock);
            rig.op(Op::Lock { inode: kept, claim: lock, fencing: None }).unwrap();
            expire(&mut rig, mount);
            rig.unlink(InodeId::ROOT, "file", (keep_s == 0).then_some(inode)).unwrap();
            assert_eq!([inode, kept].map(|inode| reclaim(&mut rig, mount, inode, lock)), [outcome, None]);
        }
    }

    #[test]
    fn all_locks_of_a_file_can_be_reclaimed_and_then_exclude_other_sessions() {
        let (mut rig, inode) = rig_with_file(RULES);
        let claims = [claim(0, LockMode::Exclusive), claim(20, LockMode::Exclusive)];
        let mount = mount_with(&mut rig, inode, LockClaim::DELEGATION);
        expire(&mut rig, mount);
        assert_eq!(claims.map(|claim| reclaim(&mut rig, mount, inode, claim)), [None, None]);
        rig.open_session();
        assert_eq!(kind_of(rig.op(Op::Lock { inode, claim: claims[1], fencing: None })), Some(ErrorKind::WouldBlock));
    }

    #[test]
    fn no_lock_is_reclaimed_by_another_key_or_after_an_eviction_a_recovery_or_under_older_rules() {
        let lock = claim(0, LockMode::Exclusive);
        let (mut rig, inode) = rig_with_file(RULES);
        let evicted = mount_with(&mut rig, inode, lock);
        rig.apply(Command::Forfeit(evicted)).unwrap();
        expire(&mut rig, evicted);
        assert_eq!(reclaim(&mut rig, evicted, inode, lock), LOST);

        let mount = mount_with(&mut rig, inode, lock);
        expire(&mut rig, mount);
        let opened = rig.apply(Command::OpenSession { description: "other".into(), holder: NodeId(4711) });
        let Ok(Reply::Session(grant)) = opened else { panic!("{opened:?}") };
        rig.session = grant.session;
        assert_eq!(reclaim(&mut rig, mount, inode, lock), LOST);

        let running = mount_with(&mut rig, inode, claim(20, LockMode::Exclusive));
        rig.apply(Command::Recover { survivor: NodeId(1), others: Vec::new() }).unwrap();
        rig.open_session();
        assert_eq!([mount, running].map(|from| reclaim(&mut rig, from, inode, lock)), [LOST, LOST]);

        let (mut rig, inode) = rig_with_file(RULES - 1);
        let mount = mount_with(&mut rig, inode, lock);
        expire(&mut rig, mount);
        assert_eq!(reclaim(&mut rig, mount, inode, lock), LOST);
    }

    #[test]
    fn at_the_limit_the_session_that_expired_first_loses_its_locks() {
        let (mut rig, inode) = rig_with_file(RULES);
        let shared = claim(0, LockMode::Shared);
        let [older, newer] = [(); 2].map(|()| mount_with(&mut rig, inode, shared));
        expire(&mut rig, newer);
        expire(&mut rig, older);
        let others: Vec<_> = (1..SESSIONS_MAX).map(|_| mount_with_numbers(&mut rig).0).collect();
        rig.apply(Command::ExpireSessions { sessions: others }).unwrap();
        rig.open_session();
        assert_eq!([newer, older].map(|from| reclaim(&mut rig, from, inode, shared)), [LOST, None]);
    }

    #[test]
    fn a_reserved_number_of_an_expired_session_is_used_at_most_once() {
        let mut rig = Rig::new();
        let (from, first) = mount_with_numbers(&mut rig);
        expire(&mut rig, from);
        let mut keeps = |name: &str, offset: u64| {
            let (inode, op) = (InodeId(first.0 + offset), masked_mkdir(name));
            let (qualifier, command) = (Qualifier::Numbered { from, inode }, Box::new(rig.client(op, Vec::new())));
            rig.apply(Command::Qualified { qualifier, command }).unwrap();
            rig.lookup(InodeId::ROOT, name).unwrap().inode == inode
        };
        let kept = [keeps("a", 1), keeps("b", 1), keeps("c", 0), keeps("d", 3), keeps("e", 4)];
        assert_eq!(kept, [true, false, false, true, false]);
    }
}
