//! Which requests of a confined key depend on the copy of group 0's directories. `consistency/groups.md`, section 18.12.

use dfs_proto::msg::groups::GroupId;
use dfs_proto::msg::meta::{Op, Query};
use dfs_proto::{InodeId, NodeId, SessionId};

use super::needs::Needs;
use super::{Guard, of_key, reach, supplementary_groups};
use crate::machine::tx::settle;
use crate::state::view::{Fault, View};

/// A root that is on no path.
const NOWHERE: InodeId = InodeId(u64::MAX - 1);

/// What a request uses.
#[derive(Clone, Copy)]
pub enum Access<'a> {
    Op(SessionId, &'a Op),
    Query(SessionId, &'a Query),
    /// Anything within the key's reach.
    Any,
}

/// In another group than 0. Open files, the session's delegations, and keys with a subtree in a junction need no copy.
pub fn needs_ancestors(view: &dyn View, key: NodeId, access: Access<'_>) -> Result<bool, Fault> {
    let Ok(scope) = of_key(view, key)? else { return Ok(false) };
    if !scope.is_confined() || !GroupId::of_inode(scope.root()).is_first() {
        return Ok(false);
    }
    let (session, inodes) = match access {
        Access::Any => return Ok(true),
        Access::Op(session, Op::Batch { steps }) => {
            (session, steps.iter().flat_map(|step| Needs::of_op(&step.op).inodes).collect::<Vec<_>>())
        }
        Access::Op(session, op) => (session, Needs::of_op(op).inodes),
        Access::Query(session, Query::OpenAhead { inode, others }) => {
            (session, others.iter().chain([inode]).copied().collect())
        }
        Access::Query(session, query) => (session, Needs::of_query(query).inodes),
    };
    let groups = supplementary_groups(view, key, scope.users)?;
    let guard = Guard { key, scope, groups, session, root: NOWHERE, in_first_group: false };
    for inode in inodes {
        if inode.snapshot().is_some() || settle(reach::require(view, &guard, inode))?.is_err() {
            return Ok(true);
        }
    }
    Ok(false)
}
