//! MakeDelegated: one command commits the files that a session has closed, and creates its next file. See CONSISTENCY.md,
//! section 6.4.

use dfs_proto::msg::delegation::EarlierFiles;
use dfs_proto::msg::gateway::NewFile;
use dfs_proto::msg::meta::OpReply;
use dfs_proto::{Caller, ErrorKind, InodeId, Name};

use crate::machine::apply::Client;
use crate::machine::ops::make::{Make, NewInode};
use crate::machine::ops::{commit, delegate};
use crate::machine::rules;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::state::rows;
use crate::state::view::Fault;

pub(crate) fn apply(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    (parent, name): (InodeId, &Name),
    new: NewFile,
    read: bool,
    earlier: &EarlierFiles,
) -> Result<OpReply, Failure> {
    if !rules::hold(tx.view(), 5)? || !rows::delegations_enabled(tx.view())? {
        return Err(refuse(ErrorKind::NotSupported, "this cluster does not delegate new files"));
    }
    // The grants permit the writes, which may be those of other users than the caller.
    let writer = Client { caller: &Caller::ROOT, ..*client };
    let committed = commit::apply(tx, &writer, &earlier.chunks, &earlier.files, &earlier.hashes)?;
    delegate::give_back(tx, client, &earlier.returned)?;
    let make = Make { new: NewInode::file(parent, new), name, exclusive: true, open: Some((read, true)) };
    let (OpReply::Made { attr, grant: Some(grant), .. }, OpReply::Committed { files }) =
        (make.apply(tx, client)?, committed)
    else {
        return Err(Fault("a create or a commit returned an unexpected reply".into()).into());
    };
    delegate::record(tx, client.session, attr.inode)?;
    Ok(OpReply::MadeDelegated { attr, grant, files })
}
