//! Dispatches commands. Each is implemented in its own file under `ops`.

use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::tags::Tagged;
use dfs_proto::{Caller, ErrorKind, InodeId, NodeId, RequestId, SessionId, Timestamp, WireError};

use crate::machine::command::{Applied, Body, Command, Openers, Outcome, Reply};
use crate::machine::dedup::{self, Request};
use crate::machine::domain::{self, Check};
use crate::machine::groups::GroupsCommand;
use crate::machine::ops::make::Make;
use crate::machine::ops::rename::Rename;
use crate::machine::ops::{
    allocate, clone, commit, compact, concat, datanode, fallocate, genesis, journal, keys, lease, link, lock, marked,
    namenode, note_reads, open, passed, publish, reclaim, recover, release, remove_tree, replica, reserve, revoke,
    rmdir, rotation, sequence, session, set_attr, share, snapshot, trash, unlink, write_off, xattr,
};
use crate::machine::private::{self, Touched};
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{
    backup, buckets, chunk_keys, current_versions, feed, hadoop, history, junctions, locked, mirror_conflicts, parents,
    removal, rules, transactions, version_times,
};
use crate::state::rows::SnapshotRow;
use crate::state::view::{Fault, View};

/// The client for which an operation is performed.
pub(crate) struct Client<'a> {
    pub session: SessionId,
    pub caller: &'a Caller,
    pub now: Timestamp,
    pub knowledge: Option<Knowledge<'a>>,
    /// The reserved inode number that the session has chosen for the inode that this operation creates.
    pub chosen: Option<InodeId>,
    pub qualifier: Option<&'a Qualifier>,
}

/// What the leader knew about the sessions that have open a file whose name is being removed.
#[derive(Clone, Copy)]
pub(crate) struct Knowledge<'a> {
    pub expected: Option<InodeId>,
    pub holders: &'a [SessionId],
    pub undecided: bool,
}

impl Knowledge<'_> {
    /// The leader determines afterwards which sessions have the file open.
    pub const UNDECIDED: Knowledge<'static> = Knowledge { expected: None, holders: &[], undecided: true };
}

/// Applies a batch of commands. Later commands see the effects of earlier ones. A refused command changes nothing. A
/// fault aborts the batch, and none of it may be written.
pub fn apply(view: &dyn View, commands: &[Command]) -> Result<Applied, Fault> {
    let mut tx = Tx::open(view)?;
    let mut outcomes = Vec::with_capacity(commands.len());
    let mut changed = Vec::with_capacity(commands.len());
    for command in commands {
        outcomes.push(apply_one(&mut tx, command)?);
        changed.push(tx.keep());
    }
    let (changes, mut events) = tx.finish()?;
    events.extend(crate::machine::compactable::events(&changes)?);
    Ok(Applied { outcomes, changes, events, changed })
}

fn apply_one(tx: &mut Tx<'_>, command: &Command) -> Result<Outcome, Fault> {
    let now = command.now;
    (tx.now, tx.uid, tx.session, tx.author, tx.requester) = (now, 0, None, None, None);
    let (body, qualifier) = command.body.unqualified();
    tx.for_hadoop = matches!(body, Body::Hadoop { .. });
    transactions::note_command(tx, body)?;
    match body {
        Body::Client { id, acked_below, caller, op, placement } => {
            let client = Client { session: id.session, caller, now, knowledge: None, chosen: None, qualifier };
            let outcome = once(tx, *id, *acked_below, commits_data(op), |tx| operate(tx, &client, op, placement))?;
            Ok(outcome.map(Reply::Op))
        }
        Body::Removal { id, acked_below, caller, op, expected, holders, undecided } => {
            let knowledge = Some(Knowledge { expected: *expected, holders, undecided: *undecided });
            let client = Client { session: id.session, caller, now, knowledge, chosen: None, qualifier };
            let outcome = once(tx, *id, *acked_below, false, |tx| operate(tx, &client, op, &[]))?;
            Ok(outcome.map(Reply::Op))
        }
        Body::Hadoop { id, acked_below, caller, op, openers, call } => {
            let knowledge = openers.as_ref().map(|Openers { expected, holders, undecided }| Knowledge {
                expected: *expected,
                holders,
                undecided: *undecided,
            });
            let client = Client { session: id.session, caller, now, knowledge, chosen: None, qualifier };
            let outcome = once(tx, *id, *acked_below, false, |tx| {
                hadoop::mutate(tx, op, *call, |tx| operate(tx, &client, op, &[]))
            })?;
            Ok(outcome.map(Reply::Op))
        }
        body => tx.attempt(|tx| {
            locked::admit_command(tx, body)?;
            let reply = administer(tx, now, body)?;
            feed::settle(tx)?;
            domain::settle(tx, Check::Never).map(|()| reply)
        }),
    }
}

fn commits_data(op: &Op) -> bool {
    matches!(op, Op::Commit { .. } | Op::CommitHashed { .. } | Op::MakeDelegated { .. })
}

/// Performs a client's request unless it has a stored reply. With `is_told_of_privacy`, a refusal because of a
/// delegation is stored too, since it goes to the client and the same request is not proposed again.
fn once<'v>(
    tx: &mut Tx<'v>,
    id: RequestId,
    acked_below: u64,
    is_told_of_privacy: bool,
    operate: impl FnOnce(&mut Tx<'v>) -> Result<OpReply, Failure>,
) -> Result<Result<OpReply, WireError>, Fault> {
    match dedup::admit(tx, id, acked_below)? {
        Request::Answered(outcome) => Ok(outcome),
        Request::New => {
            let outcome = tx.attempt(operate)?;
            // The leader recalls the delegation, and proposes the request again under the same number.
            let again = |error: &WireError| error.kind == ErrorKind::Private && !is_told_of_privacy;
            if !outcome.as_ref().is_err_and(again) {
                dedup::remember(tx, id, &outcome)?;
            }
            Ok(outcome)
        }
    }
}

/// As `perform`, but refuses the operation if the key forbids it, or if it touches another session's delegation.
pub(crate) fn operate(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    op: &Op,
    placement: &[Vec<NodeId>],
) -> Result<OpReply, Failure> {
    if let Some(qualifier) = client.qualifier {
        rules::require(tx, 7)?;
        if !qualifier.applies_to(op) {
            return Err(refuse(ErrorKind::Malformed, "the qualifier does not apply to this operation"));
        }
    }
    if let Some(Qualifier::Marked { below, name, value }) = client.qualifier {
        return marked::make(tx, client, op, below, (name, value));
    }
    let touched = Touched::by_op(op);
    snapshot::require_present(tx, op, &touched)?;
    let parents = touched.names.iter().map(|(parent, _)| parent);
    removal::require_attached(tx.view(), touched.inodes.iter().chain(parents).copied())?;
    let guard = Guard::of_session(tx, client.session)?;
    if let Some(guard) = &guard {
        guard.admit(tx, op)?;
    }
    let caller = Guard::caller(guard.as_ref(), client.caller);
    let client = &Client { caller: &caller, ..*client };
    let mut held = private::in_the_way(tx.view(), client.session, &touched)?;
    held.retain(|(_, holder)| *holder != client.session || !matches!(op, Op::BeginJournal { .. }));
    if let Some((inode, session)) = held.first() {
        return Err(private::refusal(*inode, *session));
    }
    if let Some(&Qualifier::Unversioned { bucket }) = client.qualifier {
        buckets::require_unversioned(tx, client, bucket)?;
    }
    current_versions::admit(tx.view(), client.session, op)?;
    junctions::admit_move(tx, op)?;
    domain::require_one_quota(tx, op)?;
    if guard.is_some() {
        domain::admit_journal(tx, op, client.session)?;
        domain::admit_move(tx, op)?;
    }
    let check = Check::of(op, false, client.session, guard.is_some()).with_tolerance(tx, op, client.session)?;
    let reply = match client.qualifier {
        Some(&Qualifier::DeleteVersion { file, bypass }) => {
            history::protection::versions::delete(tx, client, (file, bypass), |tx| perform(tx, client, op, placement))?
        }
        _ => perform(tx, client, op, placement)?,
    };
    if let Some(Qualifier::LockedCopy(copy)) = client.qualifier {
        history::protection::files::publish_copy(tx, client, copy)?;
    }
    feed::settle(tx)?;
    domain::settle(tx, check)?;
    Ok(reply)
}

pub(crate) fn perform(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    op: &Op,
    placement: &[Vec<NodeId>],
) -> Result<OpReply, Failure> {
    (tx.uid, tx.session) = (client.caller.uid, Some(client.session));
    if let (Some(&Qualifier::TrackConflicts(tracking)), Op::SetAttr { inode, .. }) = (client.qualifier, op) {
        return mirror_conflicts::track(tx, client, *inode, tracking);
    }
    feed::note_writers(tx, client.caller, op);
    locked::admit(tx, client.session, op, client.qualifier)?;
    super::migration::admission::admit(tx, op)?;
    mirror_conflicts::admit(tx, client.session, op)?;
    junctions::admit(tx, op)?;
    junctions::gates::save_former(tx, op)?;
    version_times::before(tx, op, client.now)?;
    match op {
        Op::Make { parent, name, node, mode, exclusive, open, replication } => Make {
            parent: *parent,
            name,
            node,
            mode: *mode,
            umask: 0,
            exclusive: *exclusive,
            open: *open,
            replication: *replication,
            private: false,
        }
        .apply(tx, client),
        Op::Link { inode, parent, name } => link::apply(tx, client, *inode, *parent, name),
        Op::Unlink { parent, name, hold } => unlink::apply(tx, client, *parent, name, *hold),
        Op::Rmdir { parent, name } => rmdir::apply(tx, client, *parent, name),
        Op::Rename { from_parent, from_name, to_parent, to_name, mode, hold } => {
            Rename { from_parent: *from_parent, from_name, to_parent: *to_parent, to_name, mode: *mode, hold: *hold }
                .apply(tx, client)
        }
        Op::SetAttr { inode, set, grant } => {
            if grant.is_some() {
                lease::require_unfenced(tx.view(), client.session, *inode)?;
            }
            set_attr::apply(tx, client, *inode, set, grant.is_some())
        }
        Op::Release { inodes } => match client.qualifier {
            Some(&Qualifier::InheritLocks { from }) => session::inherit(tx, client.session, from),
            _ => release::apply(tx, client, inodes),
        },
        Op::AllocateChunks { count, replication, avoid: _ } => {
            allocate::apply(tx, client, *count, *replication, placement)
        }
        Op::Commit { chunks, files } => commit::apply(tx, client, chunks, files, &[]),
        Op::CommitHashed { chunks, files, hashes } => commit::apply(tx, client, chunks, files, hashes),
        Op::CloseSession => session::close(tx, client.session),
        Op::Fallocate { inode, grant: _, offset, len, zero, keep_size } => {
            fallocate::apply(tx, client, *inode, *offset, *len, *zero, *keep_size)
        }
        Op::CloneRange { source, source_grant: _, source_offset, inode, grant: _, offset, len } => {
            let source = clone::Place { inode: *source, offset: *source_offset };
            clone::apply(tx, client, source, clone::Place { inode: *inode, offset: *offset }, *len)
        }
        Op::NoteReads { reads } => note_reads::apply(tx, reads),
        Op::Lock { inode, claim } => lock::lock(tx, client, *inode, claim),
        Op::LockFenced { inode, claim } => lock::lock_fenced(tx, client, *inode, claim),
        Op::Unlock { inode, owner, range } => lock::unlock(tx, client, *inode, *owner, *range),
        Op::MakeMasked { parent, name, node, mode, umask, exclusive, open, replication, private } => Make {
            parent: *parent,
            name,
            node,
            mode: *mode,
            umask: *umask,
            exclusive: *exclusive,
            open: *open,
            replication: *replication,
            private: *private,
        }
        .apply(tx, client),
        Op::MakeNameless { directory, new } => publish::make_nameless(tx, client, *directory, *new),
        Op::Publish { inode, parent, name, condition, xattrs } => {
            publish::apply(tx, client, *inode, (*parent, name), *condition, xattrs, None)
        }
        Op::PublishOver { inode, parent, name, condition, xattrs, expected } => {
            publish::apply(tx, client, *inode, (*parent, name), *condition, xattrs, Some(expected))
        }
        Op::UnlinkIf { parent, name, condition, skip_trash } => {
            unlink::apply_if(tx, client, *parent, name, *condition, *skip_trash)
        }
        Op::Concat { inode, sources } => concat::apply(tx, client, *inode, sources),
        Op::RemoveTree { parent, name, inode, skip_trash } => {
            remove_tree::detach(tx, client, (*parent, name), *inode, *skip_trash)
        }
        Op::MakeLeased { parent, name, new, replace, holder } => {
            lease::make(tx, client, (*parent, name), *new, *replace, holder)
        }
        Op::Lease { inode, change } => lease::change(tx, client, *inode, change),
        Op::RenewLeases { holder } => lease::renew(tx, client, holder),
        Op::SetXattr { inode, name, value, mode } => xattr::set(tx, client, *inode, name, value, *mode),
        Op::RemoveXattr { inode, name } => match client.qualifier {
            Some(&Qualifier::Unshare { source }) => buckets::unshare(tx, client, (*inode, name), source),
            _ => xattr::remove(tx, client, *inode, name),
        },
        Op::Open { inode, read, write } => open::apply(tx, client, *inode, *read, *write),
        Op::Reserve { count } => reserve::apply(tx, client, *count),
        Op::Sequence { steps } => sequence::apply(tx, client, steps),
        Op::Share { inodes } => share::apply(tx, client, inodes),
        Op::Delegate(request) => crate::machine::ops::delegate::apply(tx, client, request),
        Op::MakeDelegated { parent, name, new, read, earlier } => {
            crate::machine::ops::make_delegated::apply(tx, client, (*parent, name), *new, *read, earlier)
        }
        Op::Return { inodes } => crate::machine::ops::delegate::give_back(tx, client, inodes),
        Op::Passed { directory, entries, changes } => passed::apply(tx, client, *directory, *entries, *changes),
        Op::BeginJournal { inode, grant: _, chunk } => journal::begin(tx, client, *inode, *chunk),
    }
}

pub(super) fn administer(tx: &mut Tx<'_>, now: Timestamp, body: &Body) -> Result<Reply, Failure> {
    // A new group has no rules before its genesis.
    if body.since() > 0 && !matches!(body, Body::Groups(GroupsCommand::Assign(_))) {
        rules::require(tx, body.since())?;
    }
    match body {
        Body::Genesis { cluster, default_replication, min_copies, lease_ms, key } => {
            genesis::apply(tx, now, *cluster, *default_replication, *min_copies, *lease_ms, key)
        }
        Body::OpenSession { description, holder } => session::open(tx, now, description, *holder),
        Body::ExpireSessions { sessions } => session::expire(tx, sessions),
        Body::PutDatanode { node, addr } => datanode::put(tx, *node, *addr),
        Body::AddReplica { chunk, epoch, len, node } => replica::add(tx, *chunk, *epoch, *len, *node),
        Body::DropReplica { chunk, epoch, node } => replica::drop(tx, *chunk, *epoch, *node),
        Body::RotateKey { key } => genesis::rotate_key(tx, key),
        Body::Reclaim { inodes, extents_max } => reclaim::apply(tx, inodes, *extents_max),
        Body::Holders { changes } => release::change_holders(tx, changes),
        Body::SetDuty { node, before, after } => datanode::set_duty(tx, *node, *before, *after),
        Body::AdmitNamenode { node, disk } => namenode::admit(tx, *node, *disk),
        Body::RetireNamenode { node } => namenode::retire(tx, *node),
        Body::RevokeKey { client } => revoke::apply(tx, *client),
        Body::RegisterKey(key) => keys::register(tx, key),
        Body::PublishCertificate(renewal) => keys::publish(tx, renewal),
        Body::Rotation(command) => rotation::apply(tx, command),
        Body::RotateChunkKey { key } => chunk_keys::rotate(tx, now, key),
        Body::IndexDirectory { directory, names } => parents::index_directory(tx, *directory, names),
        Body::Domain(command) => domain::apply(tx, command),
        Body::Recover { survivor, others } => recover::apply(tx, *survivor, others),
        Body::SetRules(rules) => rules::set(tx, *rules),
        Body::SetTrash(wanted) => trash::set(tx, now, *wanted),
        Body::SetSetting { setting, value } => crate::machine::ops::setting::apply(tx, *setting, *value),
        Body::EmptyTrash { entries } => trash::empty(tx, now, entries),
        Body::TakeSnapshot { name, mark, late, anyway } => {
            let row = SnapshotRow { name: name.clone(), taken: now, mark: *mark, late: *late };
            snapshot::take(tx, &row, *anyway)
        }
        Body::RemoveSnapshot { name } => snapshot::remove(tx, now, name),
        Body::ForgetPast { keys, swept } => snapshot::forget(tx, keys, *swept),
        Body::Prune { top, entries, last } => remove_tree::prune(tx, now, *top, entries, *last),
        Body::Backup(command) => backup::apply(tx, now, command),
        Body::CheckState => Ok(Reply::Done),
        Body::SetBalance(balance) => datanode::set_balance(tx, *balance),
        Body::SetClass { chunks, class } => crate::machine::classes::set(tx, chunks, class.as_ref()),
        Body::Classes(command) => crate::machine::classes::apply(tx, command),
        Body::CutChunk { chunk, epoch, len, replicas } => replica::cut(tx, *chunk, *epoch, *len, replicas),
        Body::WriteOff { chunk, epoch, replicas } => write_off::write_off(tx, *chunk, *epoch, replicas),
        Body::BeginCompaction { sources, pieces, nodes } => compact::begin(tx, sources, pieces, nodes),
        Body::Relocate { chunk, extents } => compact::relocate(tx, *chunk, extents),
        Body::EndCompaction { chunk } => compact::end(tx, *chunk),
        Body::SetCoding { chunks, scheme } => crate::machine::stripes::set_coding(tx, chunks, *scheme),
        Body::Stripe(command) => crate::machine::stripes::apply(tx, command),
        Body::RollForward { inode, chunk, version, extents, mtime } => {
            let (inode, chunk, version, mtime) = (*inode, *chunk, *version, *mtime);
            journal::RollForward { inode, chunk, version, extents, mtime }.apply(tx, now)
        }
        Body::IndexLinks => Ok(super::links::build(tx).map(|()| Reply::Done)?),
        Body::ChangeSnapshot { key, is_admin, caller, directory, change, flush, call } => {
            history::change_snapshot(tx, (*key, *is_admin), caller, *directory, change, *flush, *call)
                .map(|()| Reply::Done)
        }
        Body::TakeScheduled { name, flush } => {
            history::schedules::take_due(tx, None, name, *flush).map(|()| Reply::Done)
        }
        Body::ExpireSnapshots { directory } => history::schedules::expire(tx, *directory).map(|()| Reply::Done),
        Body::TrimFeed => Ok(feed::trim(tx).map(|()| Reply::Done)?),
        Body::DeclareMount { session, is_writable } => {
            history::mounts::declare(tx, *session, *is_writable).map(|()| Reply::Done)
        }
        Body::Groups(command) => super::groups::apply(tx, command),
        Body::Transaction(command) => transactions::apply(tx, command).map(|()| Reply::Done),
        Body::Qualified { .. } => Err(Fault("a qualified mutation has another qualifier".into()).into()),
        Body::ConfirmKeys(keys) => backup::confirmation::apply(tx, keys).map(|()| Reply::Done),
        Body::NarrowKeys(copy) => backup::confirmation::narrow(tx, copy).map(|()| Reply::Done),
        Body::Forfeit(session) => Ok(super::ops::expired::forfeit(tx, *session).map(|()| Reply::Done)?),
        Body::RecountSnapshots => Ok(domain::snapshots::recount(tx).map(|()| Reply::Done)?),
        Body::RestoreSettings(command) => command.apply(tx).map(|()| Reply::Done),
        Body::OwnerQuota { directory, change } => {
            domain::owner_limits::apply(tx, *directory, *change).map(|()| Reply::Done)
        }
        Body::Access(command) => command.apply(tx).map(|()| Reply::Done),
        Body::OpenHistory { key } => Ok(keys::open_history(tx, *key)),
        Body::ReplaySession(command) => command.apply(tx),
        Body::RevokeJournal { inode, chunk } => journal::revoke(tx, *inode, *chunk),
        Body::RateLimit(change) => super::rates::apply(tx, change),
        Body::Protect(command) => command.apply(tx).map(|()| Reply::Done),
        Body::TickLocks { to_ms } => history::protection::tick(tx, *to_ms).map(|()| Reply::Done),
        Body::Migration(command) => super::migration::apply(tx, command).map(|()| Reply::Done),
        Body::SeparateSecrets(key) => super::secrets::separate(tx, key).map(|()| Reply::Done),
        Body::Losses(command) => super::losses::apply(tx, command),
        Body::ContinueTruncation(inode) => set_attr::continue_truncation(tx, *inode).map(|()| Reply::Done),
        Body::RestoreKeys(command) => Ok(command.apply(tx).map(|()| Reply::Done)?),
        Body::ResumeCall(call) => hadoop::resume(tx, *call),
        Body::Client { .. } | Body::Removal { .. } | Body::Hadoop { .. } => {
            Err(Failure::Fault(Fault("a client request was dispatched as an administrative command".into())))
        }
    }
}
