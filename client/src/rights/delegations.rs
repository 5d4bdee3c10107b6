//! The delegations in the table of rights. When to ask for one is decided by the code that uses it.

use std::time::Duration;

use dfs_proto::{InodeId, SessionId};
use tokio::time::Instant;

use super::{Cause, Pending, Readiness, Return, Right, Table};
use crate::turn::{DELAY_MAX, DIRECTORY_TURN_MAX, ROUND, Turn};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// The client grants the locks of a file.
    Locks,
    /// No other client changes a file, so the client can buffer appends and keep a journal.
    Size,
    /// A directory, or a file that came with one. The local tree says which of these the client holds, so the table has an
    /// entry only during a turn or a return.
    Directory,
}

impl Kind {
    /// A recall waits at most this long for the holder.
    fn delay_max(self) -> Duration {
        match self {
            Kind::Locks => DELAY_MAX,
            // The turn is that of the token for the end of the file, or that of its locks.
            Kind::Size => Duration::ZERO,
            Kind::Directory => DIRECTORY_TURN_MAX,
        }
    }

    /// An unused delegation is returned after this time, because a dead holder makes other clients wait for its lease.
    fn idle(self) -> Duration {
        match self {
            Kind::Locks | Kind::Directory => Duration::from_secs(5),
            Kind::Size => Duration::from_secs(3),
        }
    }

    /// Whether one request returns several of them.
    fn is_batched(self) -> bool {
        self == Kind::Directory
    }
}

pub(super) struct Delegation {
    /// Tells it from later delegations of the same inode.
    number: u64,
    session: SessionId,
    phase: Phase,
    turn: Option<Turn>,
    /// Something that outlasts a call depends on it, such as a lock that a program holds, or a journal.
    is_in_use: bool,
    used: Instant,
    /// The requests to the leader that it has saved.
    uses: u32,
    is_recalled: bool,
    /// The requests of other clients that wait for it, as far as the leader has said.
    waiters: u32,
    /// The client wants to return it without finishing its turn.
    is_given_up: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The request is in flight. A recall that overtakes the grant waits for it.
    Asked,
    Held,
    /// The request has no answer, so the client returns the delegation without having used it.
    InDoubt,
    Returning {
        was_held: bool,
    },
}

/// What a delegation was worth.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Usage {
    pub uses: u32,
    pub was_recalled: bool,
    /// How much of its turn the client has had.
    pub turn: Option<Duration>,
}

impl Table {
    /// Call it before the request is sent, and then `granted`, `refused` or `unanswered`. Returns false if the client must not
    /// ask now, because a return on its way could end the new delegation unnoticed.
    pub fn ask(&mut self, kind: Kind, inode: InodeId, session: SessionId, now: Instant) -> bool {
        // The request that returns a directory also ends the delegation of a file's size.
        if kind == Kind::Size && self.is_returning(Kind::Directory, inode) {
            return false;
        }
        let delegation = self.entry(kind, inode, session, Phase::Asked, now);
        delegation.session == session && matches!(delegation.phase, Phase::Asked | Phase::Held)
    }

    pub fn granted(&mut self, kind: Kind, inode: InodeId, turn: Option<Turn>, now: Instant) {
        let Some(delegation) = self.delegations.get_mut(&(kind, inode)) else { return };
        delegation.used = now;
        if delegation.phase == Phase::Asked {
            (delegation.phase, delegation.turn) = (Phase::Held, turn);
            let waiting = self.pending.iter_mut().filter(|pending| pending.is_for(kind, inode));
            waiting.for_each(|pending| pending.since = now);
        } else if let Some((current, further)) = delegation.turn.as_mut().zip(turn) {
            current.prolong(further, now);
        }
    }

    /// Enters a delegation for which the table has seen no request.
    pub fn hold(&mut self, kind: Kind, inode: InodeId, session: SessionId, now: Instant) {
        self.entry(kind, inode, session, Phase::Held, now);
    }

    pub fn refused(&mut self, kind: Kind, inode: InodeId) {
        if self.phase(kind, inode) == Some(Phase::Asked) {
            self.forget(kind, inode);
        }
    }

    pub fn unanswered(&mut self, kind: Kind, inode: InodeId, now: Instant) {
        if let Some(delegation) = self.delegations.get_mut(&(kind, inode)).filter(|held| held.phase == Phase::Asked) {
            delegation.phase = Phase::InDoubt;
        }
        self.give_up(kind, inode, now);
    }

    /// Whether the leader may count the delegation as this client's.
    pub fn has(&self, kind: Kind, inode: InodeId) -> bool {
        self.delegations.contains_key(&(kind, inode))
    }

    /// Whether a call may use the delegation.
    pub fn holds(&self, kind: Kind, inode: InodeId, session: SessionId) -> bool {
        self.delegations.get(&(kind, inode)).is_some_and(|held| held.session == session && held.phase == Phase::Held)
    }

    /// As `holds`, and also true until the return has finished.
    pub fn has_held(&self, kind: Kind, inode: InodeId, session: SessionId) -> bool {
        self.delegations.get(&(kind, inode)).is_some_and(|held| {
            held.session == session && matches!(held.phase, Phase::Held | Phase::Returning { was_held: true })
        })
    }

    pub fn is_returning(&self, kind: Kind, inode: InodeId) -> bool {
        matches!(self.phase(kind, inode), Some(Phase::Returning { .. }))
    }

    pub fn number(&self, kind: Kind, inode: InodeId) -> Option<u64> {
        self.delegations.get(&(kind, inode)).map(|delegation| delegation.number)
    }

    pub fn inodes(&self, kind: Kind) -> impl Iterator<Item = InodeId> {
        self.delegations.range((kind, InodeId(0))..=(kind, InodeId(u64::MAX))).map(|((_, inode), _)| *inode)
    }

    /// The delegations of this kind whose recalls wait for the holder.
    pub fn waiting(&self, kind: Kind) -> Vec<InodeId> {
        self.pending
            .iter()
            .filter(|pending| pending.right == Right::Delegation(kind))
            .map(|pending| pending.inode)
            .collect()
    }

    pub fn has_delegations(&self) -> bool {
        !self.delegations.is_empty()
    }

    pub fn usage(&self, kind: Kind, inode: InodeId, now: Instant) -> Usage {
        let usage = |held: &Delegation| Usage {
            uses: held.uses,
            was_recalled: held.is_recalled,
            turn: held.turn.map(|turn| turn.spent(now)),
        };
        self.delegations.get(&(kind, inode)).map(usage).unwrap_or_default()
    }

    /// A call has used the delegation instead of the leader.
    pub fn used(&mut self, kind: Kind, inode: InodeId, now: Instant) {
        if let Some(delegation) = self.delegations.get_mut(&(kind, inode)) {
            (delegation.used, delegation.uses) = (now, delegation.uses.saturating_add(1));
        }
    }

    pub fn is_in_use(&self, kind: Kind, inode: InodeId) -> bool {
        self.delegations.get(&(kind, inode)).is_some_and(|delegation| delegation.is_in_use)
    }

    pub fn set_in_use(&mut self, kind: Kind, inode: InodeId, is_in_use: bool) {
        if let Some(delegation) = self.delegations.get_mut(&(kind, inode)) {
            delegation.is_in_use = is_in_use;
        }
    }

    pub fn turn(&mut self, kind: Kind, inode: InodeId) -> Option<&mut Turn> {
        self.delegations.get_mut(&(kind, inode))?.turn.as_mut()
    }

    /// Shortens the turn, so that the turns of all waiters fit into `ROUND`.
    pub fn share_turn(&mut self, kind: Kind, inode: InodeId, waiters: u32) {
        if let Some(delegation) = self.delegations.get_mut(&(kind, inode)) {
            delegation.waiters = waiters;
        }
    }

    /// The leader wants the delegation back. It repeats that until it has it.
    pub fn recall(&mut self, kind: Kind, inode: InodeId, now: Instant) {
        self.want_back(kind, inode, Cause::Recall, now);
    }

    pub fn give_up(&mut self, kind: Kind, inode: InodeId, now: Instant) {
        self.want_back(kind, inode, Cause::Own, now);
    }

    /// Returns directories, whether or not the table has them. If the client is in its turn with a recalled one, its files go
    /// with it, and the leader repeats the recall of anything else.
    pub fn return_directories(&mut self, session: SessionId, inodes: &[InodeId], cause: Cause, now: Instant) {
        let is_in_turn = |inode: &&InodeId| {
            cause == Cause::Recall
                && self.has(Kind::Directory, **inode)
                && !self.is_returning(Kind::Directory, **inode)
                && self.delegation_readiness(Kind::Directory, **inode, now, now) != Readiness::Due
        };
        for inode in inodes.iter().find(is_in_turn).map_or(inodes, std::slice::from_ref) {
            self.hold(Kind::Directory, *inode, session, now);
            self.want_back(Kind::Directory, *inode, cause, now);
        }
    }

    /// The caller returns these together with something else, and then calls `returned`. The result leaves out
    /// those whose return has begun already.
    pub fn take_along(
        &mut self,
        kind: Kind,
        session: SessionId,
        mut inodes: Vec<InodeId>,
        now: Instant,
    ) -> Vec<InodeId> {
        inodes.retain(|inode| {
            let held = self.entry(kind, *inode, session, Phase::Held, now);
            let is_taken = !matches!(held.phase, Phase::Returning { .. });
            if is_taken {
                held.phase = Phase::Returning { was_held: held.phase == Phase::Held };
                self.pending.retain(|pending| !pending.is_for(kind, *inode));
            }
            is_taken
        });
        inodes
    }

    /// Called every second.
    pub fn give_up_idle(&mut self, now: Instant) {
        self.give_up_where(now, |kind, held| {
            held.phase == Phase::Held && !held.is_in_use && now >= held.used + kind.idle()
        });
    }

    /// The driver then only clears the client's own state, because the leader has ended these delegations.
    pub fn session_ended(&mut self, session: SessionId, now: Instant) {
        self.give_up_where(now, |_, held| held.session == session);
    }

    fn give_up_where(&mut self, now: Instant, is_chosen: impl Fn(Kind, &Delegation) -> bool) {
        let chosen = self.delegations.iter().filter(|((kind, _), held)| is_chosen(*kind, held));
        for (kind, inode) in chosen.map(|(key, _)| *key).collect::<Vec<_>>() {
            match kind {
                // Only the turn ends. The local tree gives the directory up.
                Kind::Directory if self.phase(kind, inode) == Some(Phase::Held) => self.forget(kind, inode),
                _ => self.give_up(kind, inode, now),
            }
        }
    }

    fn want_back(&mut self, kind: Kind, inode: InodeId, cause: Cause, now: Instant) {
        let Some(held) = self.delegations.get_mut(&(kind, inode)) else { return };
        if matches!(held.phase, Phase::Returning { .. }) {
            return;
        }
        if !held.is_recalled && !held.is_given_up {
            self.pending.push(Pending { inode, right: Right::Delegation(kind), cause, since: now });
        }
        *(if cause == Cause::Own { &mut held.is_given_up } else { &mut held.is_recalled }) = true;
    }

    pub(super) fn delegation_readiness(&self, kind: Kind, inode: InodeId, since: Instant, now: Instant) -> Readiness {
        let held = &self.delegations[&(kind, inode)];
        let share = ROUND / held.waiters.max(1);
        let is_busy = held.is_in_use || held.turn.is_some_and(|turn| turn.lasts(now, false) && turn.spent(now) < share);
        // The leader makes a request for a directory wait for its other holders, which may be waiting for this recall.
        if held.phase == Phase::Asked && kind != Kind::Directory {
            Readiness::Blocked
        } else if held.is_given_up {
            Readiness::Due
        } else if is_busy && now < since + kind.delay_max()
            || kind == Kind::Size && self.is_in_lock_turn(inode, since, now)
        {
            Readiness::InTurn
        } else {
            Readiness::Due
        }
    }

    /// Whether other clients wait for the file's locks, and the client's turn with them goes on. A recall names only the inode,
    /// so without this a waiter would end the holder's journal at the start of each turn.
    fn is_in_lock_turn(&self, inode: InodeId, since: Instant, now: Instant) -> bool {
        self.delegations.get(&(Kind::Locks, inode)).is_some_and(|locks| locks.phase == Phase::Held && locks.waiters > 0)
            && self.delegation_readiness(Kind::Locks, inode, since, now) == Readiness::InTurn
    }

    pub(super) fn order_return(&mut self, kind: Kind, inode: InodeId) {
        let Some(held) = self.delegations.get_mut(&(kind, inode)) else { return };
        held.phase = Phase::Returning { was_held: held.phase == Phase::Held };
        let (right, session) = (Right::Delegation(kind), Some(held.session));
        let cause = if held.is_recalled { Cause::Recall } else { Cause::Own };
        match self
            .returns
            .last_mut()
            .filter(|last| kind.is_batched() && (last.right, last.cause, last.session) == (right, cause, session))
        {
            Some(batch) => batch.inodes.push(inode),
            None => self.returns.push(Return { right, inodes: vec![inode], cause, session }),
        }
    }

    pub(super) fn forget(&mut self, kind: Kind, inode: InodeId) {
        self.delegations.remove(&(kind, inode));
        self.pending.retain(|pending| !pending.is_for(kind, inode));
    }

    fn phase(&self, kind: Kind, inode: InodeId) -> Option<Phase> {
        self.delegations.get(&(kind, inode)).map(|delegation| delegation.phase)
    }

    /// A new entry begins in `phase`.
    fn entry(&mut self, kind: Kind, inode: InodeId, session: SessionId, phase: Phase, now: Instant) -> &mut Delegation {
        let number = self.next_number();
        self.delegations.entry((kind, inode)).or_insert(Delegation {
            number,
            session,
            phase,
            turn: None,
            is_in_use: false,
            used: now,
            uses: 0,
            is_recalled: false,
            waiters: 0,
            is_given_up: false,
        })
    }
}

impl Pending {
    fn is_for(&self, kind: Kind, inode: InodeId) -> bool {
        (self.right, self.inode) == (Right::Delegation(kind), inode)
    }
}
