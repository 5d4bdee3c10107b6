//! Namenode IDs. Each is bound once, to one disk.

use dfs_proto::{ErrorKind, NodeId};

use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows::{self, NamenodeIdRow, NamenodeIds};

/// Binds `node` to `disk`. Repeating the command for the same disk does nothing.
pub(crate) fn admit(tx: &mut Tx<'_>, node: NodeId, disk: u64) -> Result<(), Failure> {
    tx.config()?;
    let NamenodeIds(mut ids) = rows::namenode_ids(tx.view())?;
    match ids.iter().find(|row| row.node == node) {
        Some(NamenodeIdRow { retired: true, .. }) => {
            let text = format!("namenode {node} was removed from the group, and its ID cannot be reused");
            return Err(refuse(ErrorKind::InvalidArgument, text));
        }
        Some(row) if row.disk != disk => {
            let text = format!("namenode {node} is registered to a different disk, and its ID cannot be reused");
            return Err(refuse(ErrorKind::InvalidArgument, text));
        }
        Some(_) => return Ok(()),
        None => ids.push(NamenodeIdRow { node, disk, retired: false }),
    }
    ids.sort_unstable_by_key(|row| row.node);
    Ok(tx.put(NamenodeIds::key(), &NamenodeIds(ids))?)
}

/// Retires `node` for good, whether or not it was ever admitted.
pub(crate) fn retire(tx: &mut Tx<'_>, node: NodeId) -> Result<(), Failure> {
    tx.config()?;
    let NamenodeIds(mut ids) = rows::namenode_ids(tx.view())?;
    match ids.iter_mut().find(|row| row.node == node) {
        Some(row) => row.retired = true,
        None => ids.push(NamenodeIdRow { node, disk: 0, retired: true }),
    }
    ids.sort_unstable_by_key(|row| row.node);
    Ok(tx.put(NamenodeIds::key(), &NamenodeIds(ids))?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::command::Command;
    use crate::testing::{Rig, kind_of};

    fn admit(node: u64, disk: u64) -> Command {
        Command::AdmitNamenode { node: NodeId(node), disk }
    }

    #[test]
    fn a_number_belongs_to_one_disk_and_is_not_given_again() {
        let mut rig = Rig::new();
        rig.apply(admit(4, 7)).unwrap();
        rig.apply(admit(4, 7)).unwrap();
        assert_eq!(kind_of(rig.apply(admit(4, 8))), Some(ErrorKind::InvalidArgument));
        rig.apply(Command::RetireNamenode { node: NodeId(4) }).unwrap();
        assert_eq!(kind_of(rig.apply(admit(4, 7))), Some(ErrorKind::InvalidArgument));
        // A namenode that was removed before its disk was recorded.
        rig.apply(Command::RetireNamenode { node: NodeId(2) }).unwrap();
        assert_eq!(kind_of(rig.apply(admit(2, 0))), Some(ErrorKind::InvalidArgument));
        let NamenodeIds(ids) = rows::namenode_ids(&rig.state).unwrap();
        assert_eq!(ids.iter().map(|row| (row.node.0, row.retired)).collect::<Vec<_>>(), [(2, true), (4, true)]);
    }
}
