//! Revokes certificates.

use dfs_proto::limits::REVOKED_KEYS_MAX;
use dfs_proto::{ErrorKind, NodeId};

use crate::machine::history::protection;
use crate::machine::secrets;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, RevokedRow};

/// A revocation is permanent, because no ID is given to a second key.
pub(crate) fn apply(tx: &mut Tx<'_>, client: NodeId) -> Result<(), Failure> {
    tx.config()?;
    let mut revoked = rows::revoked(tx.view())?;
    let Err(place) = revoked.binary_search(&client) else { return Ok(()) };
    protection::require_revocable(tx.view(), client)?;
    if revoked.len() >= REVOKED_KEYS_MAX {
        let message = format!("the limit of {REVOKED_KEYS_MAX} revoked certificates has been reached");
        return Err(refuse(ErrorKind::NotSupported, message));
    }
    revoked.insert(place, client);
    tx.put(RevokedRow::key(), &RevokedRow(revoked))?;
    secrets::record_revocation(tx, client)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Command;
    use crate::testing::Rig;

    #[test]
    fn a_key_is_revoked_once_and_for_ever() {
        let mut rig = Rig::new();
        for client in [7, 5, 7, 9] {
            rig.apply(Command::RevokeKey { client: NodeId(client) }).unwrap();
        }
        assert_eq!(rows::revoked(&rig.state).unwrap(), [5, 7, 9].map(NodeId));
    }
}
