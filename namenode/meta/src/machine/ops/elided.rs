//! Elided: stands for entries that a session created and removed again in a delegated directory without sending them.
//! It updates the directory as those operations would have.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{ErrorKind, InodeId};

use crate::machine::apply::Client;
use crate::machine::ops::{reserve, trash};
use crate::machine::tree;
use crate::machine::tx::{Failure, Tx, refuse};

pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    directory: InodeId,
    entries: u32,
    changes: u32,
) -> Result<OpReply, Failure> {
    if tree::directory(tx.view(), directory)?.delegated_to() != Some(client.session) {
        let message = format!("directory {directory} is not private to session {}", client.session);
        return Err(refuse(ErrorKind::Forbidden, message));
    }
    tree::pass(tx, directory, entries, changes, client.now)?;
    if changes > 0 {
        trash::record_bypassed(tx, directory, client.now)?;
    }
    if let Some(last) = client.chosen {
        reserve::pass(tx, client.session, last)?;
    }
    Ok(OpReply::Done)
}
