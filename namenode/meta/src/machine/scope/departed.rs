//! Finds the delegations that a confined key holds outside its reach, because an ancestor was moved or closed to it.

use dfs_proto::{InodeId, SessionId};

use super::{Guard, reach};
use crate::machine::tx::settle;
use crate::state::rows;
use crate::state::view::{Fault, View};

/// The topmost of these delegations. The client returns those below with them.
pub fn departed_delegations(view: &dyn View) -> Result<Vec<(InodeId, SessionId)>, Fault> {
    let mut departed = Vec::new();
    for (session, row) in rows::sessions(view)? {
        let Ok(Some(guard)) = settle(Guard::of_key(view, row.holder, session))? else { continue };
        if !guard.is_confined() {
            continue;
        }
        for inode in rows::session_delegations(view, session)? {
            if reach::has_departed(view, &guard, inode)? {
                departed.push((inode, session));
            }
        }
    }
    Ok(departed)
}
