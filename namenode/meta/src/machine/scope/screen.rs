//! What the leader refuses to a restricted key before it proposes an operation. `apply` does not repeat these checks,
//! so they hold under every rules version, and also while an upgrade is not finalized.

use dfs_proto::msg::keys::Users;
use dfs_proto::msg::meta::Op;
use dfs_proto::{ErrorKind, InodeId, NodeId, WireError, XattrName};

use super::reach::any_user_may;
use super::{Guard, check_inode, of_key, require_supported};
use crate::machine::permission::{READ, WRITE, without_set_id};
use crate::machine::rules;
use crate::machine::tx::{Failure, refuse, settle};
use crate::state::rows;
use crate::state::view::{Fault, View};

/// Gateways keep their secrets in attributes of `/` with this prefix. It is reserved on every inode, because a copy of
/// the tree by root may have these attributes too.
const SECRET_PREFIX: &[u8] = b"trusted.dfs.";

/// The settings of buckets and the entries of their histories. Only the name of an access key begins with `s3-`.
const BUCKET_PREFIX: &[u8] = b"trusted.dfs.s3.";

/// Whether an extended attribute of this name belongs to the gateways, and may hold a secret.
pub fn is_secret_xattr(name: &[u8]) -> bool {
    name.starts_with(SECRET_PREFIX)
}

/// Whether it is one of the gateways' attributes that describe a bucket, and hold no secret.
pub fn is_bucket_xattr(name: &[u8]) -> bool {
    name.starts_with(BUCKET_PREFIX)
}

/// Whether an attribute is out of a restricted key's reach. A mirror with a subtree key needs those of buckets, which
/// it reaches from rules 7 on.
pub(super) fn is_out_of_reach(view: &dyn View, name: &XattrName) -> Result<bool, Fault> {
    Ok(is_secret_xattr(name.as_bytes()) && !(is_bucket_xattr(name.as_bytes()) && rules::hold(view, 7)?))
}

/// Refuses a restricted key's change of an attribute that is reserved for secrets under all rules.
pub fn require_unreserved(name: &XattrName) -> Result<(), WireError> {
    if is_secret_xattr(name.as_bytes()) && !is_bucket_xattr(name.as_bytes()) { Err(reserved()) } else { Ok(()) }
}

fn require_in_reach(view: &dyn View, name: &XattrName) -> Result<(), Failure> {
    if is_out_of_reach(view, name)? { Err(reserved().into()) } else { Ok(()) }
}

fn reserved() -> WireError {
    WireError::new(ErrorKind::NotPermitted, "a restricted key cannot change `trusted.dfs` attributes")
}

/// Whether the leader may propose this operation of the restricted key.
pub fn screen(view: &dyn View, key: NodeId, op: &Op) -> Result<Result<(), WireError>, Fault> {
    settle(check(view, key, op))
}

fn check(view: &dyn View, key: NodeId, op: &Op) -> Result<(), Failure> {
    match op {
        Op::Delegate(_) if !rules::hold(view, 6)? => Ok(require_supported(op)?),
        // The leader prepares the request before `apply` checks it.
        Op::Delegate(request) => Ok(check_inode(view, key, request.directory)??),
        Op::SetXattr { name, .. } | Op::RemoveXattr { name, .. } => require_in_reach(view, name),
        Op::Publish { xattrs, .. } => xattrs.iter().try_for_each(|(name, _)| require_in_reach(view, name)),
        // A client of version 0.2 may have acknowledged such a step in a delegated directory, and a refusal would lose
        // its whole batch. Gateways read only the attributes of `/`, which is never delegated to a restricted key.
        Op::Batch { steps } => steps.iter().try_for_each(|step| match step.op {
            Op::SetXattr { inode: InodeId::ROOT, .. } | Op::RemoveXattr { inode: InodeId::ROOT, .. } => {
                check(view, key, &step.op)
            }
            _ => Ok(()),
        }),
        Op::MakeDelegated { earlier, .. } => {
            earlier.files.iter().try_for_each(|file| require_no_set_id(view, key, file.inode))
        }
        Op::BeginJournal { inode, chunk: Some(_), .. } => require_no_set_id(view, key, *inode),
        Op::Lock { inode, .. } => require_openable(view, key, *inode),
        _ => Ok(()),
    }
}

/// A lock needs an open file, but its request brings no grant.
fn require_openable(view: &dyn View, key: NodeId, inode: InodeId) -> Result<(), Failure> {
    let guard = Guard::of_key(view, key, rows::RECLAIM_QUEUE)?;
    let (Some(guard), Some(row)) = (guard, rows::inode(view, inode)?) else { return Ok(()) };
    if any_user_may(view, &guard, inode, &row, READ)? || any_user_may(view, &guard, inode, &row, WRITE)? {
        return Ok(());
    }
    // A client that returns the delegation of a file's locks must be able to record those that it has granted.
    for lock in rows::locks(view, inode)?.iter().filter(|lock| lock.is_delegation()) {
        if rows::session(view, lock.session)?.is_some_and(|session| session.holder == key) {
            return Ok(());
        }
    }
    Err(refuse(ErrorKind::AccessDenied, format!("no user of this key may open inode {inode}, so it cannot lock it")))
}

/// `apply` commits journals and the earlier files of a `MakeDelegated` as root, which keeps their set-ID bits. After
/// this refusal the client sends an ordinary commit, which clears them.
fn require_no_set_id(view: &dyn View, key: NodeId, inode: InodeId) -> Result<(), Failure> {
    let has_set_id = rows::inode(view, inode)?.is_some_and(|row| without_set_id(row.mode) != row.mode);
    match has_set_id && of_key(view, key)??.users != Users::Any {
        true => Err(refuse(ErrorKind::NotPermitted, "this key must write a set-ID file with an ordinary commit")),
        false => Ok(()),
    }
}
