//! Which tokens a key may claim. Other mounts wait for the holder of a token. See CONSISTENCY.md, section 16.5.

use dfs_proto::msg::keys::is_restricted;
use dfs_proto::msg::tokens::{Claim, TokenMode};
use dfs_proto::{NodeId, SessionId};

use super::{check_inode, of_key, reach};
use crate::machine::secrets::grant_keys;
use crate::state::rows;
use crate::state::view::{Fault, View};

/// The part of a claim that the key allows. A file in a delegated directory is open without a grant, but the key can act
/// as its owner.
pub fn allowed_claim(view: &dyn View, key: NodeId, session: SessionId, claim: Claim) -> Result<Option<Claim>, Fault> {
    let (inode, writes) = (claim.inode, claim.mode == TokenMode::Write);
    if !is_restricted(key) {
        return Ok(Some(claim));
    }
    if let Some(grant) = &claim.grant
        && grant.check(&grant_keys(view, session)?, inode, session, writes).is_ok()
    {
        return Ok(Some(claim));
    }
    let (Ok(scope), Ok(()), Some(row)) =
        (of_key(view, key)?, check_inode(view, key, inode)?, rows::inode(view, inode)?)
    else {
        return Ok(None);
    };
    let mode = TokenMode::of(writes && !scope.read_only && reach::may_act_as(scope.users, row.uid));
    Ok(Some(Claim { mode, ..claim }))
}
