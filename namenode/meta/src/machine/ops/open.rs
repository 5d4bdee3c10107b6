//! Open: checks that the caller may open a file at this point of a batch, and issues a grant that outlasts later
//! changes of the mode.

use dfs_proto::msg::meta::OpReply;
use dfs_proto::{Grant, InodeId};

use crate::machine::apply::Client;
use crate::machine::permission::{self, READ, WRITE};
use crate::machine::tree;
use crate::machine::tx::{Failure, Tx};
use crate::state::rows;

pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    inode: InodeId,
    read: bool,
    write: bool,
) -> Result<OpReply, Failure> {
    let row = tree::live_inode(tx.view(), inode)?;
    let mask = READ * u8::from(read) + WRITE * u8::from(write);
    permission::require(tx.view(), inode, &row, client.caller, mask)?;
    let keys = rows::capability_keys(tx.view())?;
    Ok(OpReply::Opened { grant: Grant::sign(keys.newest()?, inode, client.session, read, write) })
}
