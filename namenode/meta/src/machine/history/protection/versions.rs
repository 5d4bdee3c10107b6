//! The end of an S3 version's protection. See CONSISTENCY.md, section 15.9.

use dfs_proto::msg::gateway::Condition;
use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::meta::OpReply;
use dfs_proto::msg::protection::LEGAL_HOLD;
use dfs_proto::{Caller, ErrorKind, InodeId, XattrValue, codec};

use super::{unlock, update};
use crate::machine::apply::Client;
use crate::machine::command::Openers;
use crate::machine::delegated::{self, Touched};
use crate::machine::locked::{is_version, require_unlocked};
use crate::machine::ops::unlink;
use crate::machine::reserved::{S3_EXPIRED, S3_RELEASED, record};
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{links, rules, tree};
use crate::state::rows;
use crate::state::rows::protection::{ProtectionRow, Subject};
use crate::state::view::Fault;

/// `Qualifier::DeleteVersion`. The operation may itself remove `file`.
pub(crate) fn delete<'v>(
    tx: &mut Tx<'v>,
    client: &Client<'_>,
    (file, bypass): (InodeId, bool),
    operate: impl FnOnce(&mut Tx<'v>) -> Result<OpReply, Failure>,
) -> Result<OpReply, Failure> {
    if rows::session(tx.view(), client.session)?.is_none_or(|row| is_restricted(row.holder)) {
        return Err(refuse(ErrorKind::NotPermitted, "a restricted key cannot delete a lockable version"));
    }
    if !is_version(tx.view(), file)? {
        return Err(refuse(ErrorKind::Stale, "the file is no longer a lockable version"));
    }
    if bypass {
        update(tx, Subject::File(file), unlock)?;
    }
    require_unlocked(tx.view(), file)?;
    let reply = operate(tx)?;
    if let Some((parent, name)) = links::first_name(tx.view(), file)? {
        // The leader recalls only what the operation names. The gateway's next attempt recalls these.
        let touched = Touched { inodes: vec![parent, file], ..Touched::default() };
        if !delegated::in_the_way(tx.view(), client.session, &touched)?.is_empty() {
            return Err(refuse(ErrorKind::Stale, "the bucket's history is delegated"));
        }
        let root = Client { caller: &Caller::ROOT, knowledge: Some(Openers::UNDECIDED), qualifier: None, ..*client };
        unlink::apply_if(tx, &root, parent, &name, Condition::Any, true)?;
    }
    Ok(reply)
}

/// S3 still reports a lock that has run out and a legal hold that was lifted.
pub(super) fn remember(tx: &mut Tx<'_>, file: InodeId, old: &ProtectionRow, new: &ProtectionRow) -> Result<(), Fault> {
    if !rules::hold(tx.view(), 8)? || !is_version(tx.view(), file)? {
        return Ok(());
    }
    // A version always has other attributes, so its row stays the same.
    let mut row = tree::existing(tx.view(), file)?;
    if old.lock != new.lock {
        let expired = old.lock.filter(|lock| new.lock.is_none() && lock.until <= tx.now);
        let value = expired.and_then(|lock| XattrValue::new(codec::encode(&(lock.mode, lock.until)).ok()?).ok());
        record(tx, (file, &mut row), S3_EXPIRED, value)?;
    }
    if [old, new].map(|row| row.holds.iter().any(|(name, _)| name == LEGAL_HOLD)) == [true, false] {
        record(tx, (file, &mut row), S3_RELEASED, XattrValue::new(Vec::<u8>::new()).ok())?;
    }
    Ok(())
}
