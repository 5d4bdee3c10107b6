//! Directories that are created together with an extended attribute, and removed only without one.

use dfs_proto::msg::meta::{NewNode, Op, OpReply};
use dfs_proto::msg::qualifier::{MARKED_DIRECTORIES_MAX, Qualifier};
use dfs_proto::{Caller, ErrorKind, InodeId, Name, XattrName, XattrValue};

use crate::api::dfs::Dfs;
use crate::error::{Error, Result, expect_reply};

impl Dfs {
    /// Creates the first directories of `path`, at least one, each with the `user` attribute `mark`. Returns the first one.
    /// It fails with `Exists` if that name is taken.
    pub async fn make_marked_path(
        &self,
        caller: &Caller,
        (parent, path): (InodeId, &[Name]),
        (mode, umask): (u16, u16),
        (name, value): (&XattrName, XattrValue),
    ) -> Result<InodeId> {
        let Some((first, below)) = path[..path.len().min(MARKED_DIRECTORIES_MAX)].split_first() else {
            return Err(Error::new(ErrorKind::InvalidArgument, "the path is empty"));
        };
        let op = Op::MakeMasked {
            parent,
            name: first.clone(),
            node: NewNode::Directory,
            mode,
            umask,
            exclusive: true,
            open: None,
            replication: None,
            delegated: false,
        };
        let marked = Qualifier::Marked { below: below.to_vec(), name: name.clone(), value };
        let reply = self.at(parent).await?.client.mutate_qualified(caller, op, Some(marked)).await?;
        expect_reply!(reply, OpReply::Made { attr, .. } => attr.inode, "Make")
    }

    /// Like [`Dfs::rmdir`], but fails with `NotEmpty` if the directory's attribute begins with `prefix`. It removes no junction.
    pub async fn rmdir_unless_marked(
        &self,
        caller: &Caller,
        (parent, name): (InodeId, &Name),
        (attribute, prefix): (&XattrName, XattrValue),
    ) -> Result<()> {
        let (client, op) = (&self.at(parent).await?.client, Op::Rmdir { parent, name: name.clone() });
        let unless = Qualifier::UnlessMarked { name: attribute.clone(), prefix };
        client.mutate_qualified(caller, op, Some(unless)).await?;
        client.free_quota(parent, None).await;
        Ok(())
    }
}
