//! Which sessions can have changes that a snapshot must wait for. See CONSISTENCY.md, section 7.2.

use dfs_proto::SessionId;

use crate::machine::tx::{Failure, Tx};
use crate::machine::{rules, scope};
use crate::state::rows;
use crate::state::rows::history::MountRow;
use crate::state::rows::migration::MountRootRow;
use crate::state::view::{Fault, View};

/// What the rows say about the buffered changes of a session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Buffering {
    /// A read-only mount or key.
    Never,
    /// A writable mount.
    Mount,
    /// Another client that has reserved inode numbers for delegated directories.
    Names,
    Unknown,
}

pub fn buffering(view: &dyn View, session: SessionId) -> Result<Buffering, Fault> {
    let Some(row) = rows::session(view, session)? else { return Ok(Buffering::Never) };
    Ok(match declared(view, session)? {
        _ if scope::of_key(view, row.holder)?.is_ok_and(|scope| scope.read_only) => Buffering::Never,
        Some(MountRow { is_writable: true }) => Buffering::Mount,
        Some(MountRow { is_writable: false }) => Buffering::Never,
        None if rows::session_inodes(view, session)?.is_empty() => Buffering::Unknown,
        None => Buffering::Names,
    })
}

pub fn is_mount(view: &dyn View, session: SessionId) -> Result<bool, Fault> {
    Ok(declared(view, session)?.is_some())
}

fn declared(view: &dyn View, session: SessionId) -> Result<Option<MountRow>, Fault> {
    if rules::hold(view, 6)? { rows::get(view, &MountRow::key(session)) } else { Ok(None) }
}

/// A writable mount stays writable, so that a delayed request cannot hide its changes.
pub(crate) fn declare(tx: &mut Tx<'_>, session: SessionId, is_writable: bool) -> Result<(), Failure> {
    if rows::session(tx.view(), session)?.is_some() && !declared(tx.view(), session)?.is_some_and(|row| row.is_writable)
    {
        tx.put(MountRow::key(session), &MountRow { is_writable })?;
    }
    Ok(())
}

pub(crate) fn forget_session(tx: &mut Tx<'_>, session: SessionId) -> Result<(), Fault> {
    if declared(tx.view(), session)?.is_some() {
        tx.delete(MountRow::key(session));
    }
    tx.delete_if_present(MountRootRow::key(session))?;
    Ok(())
}
