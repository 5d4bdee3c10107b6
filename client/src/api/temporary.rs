//! `O_TMPFILE` for a mount. The leader decides both steps, so each ends the delegation of its directory.

use dfs_proto::msg::gateway::{Condition, NewFile};
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::{Attr, Caller, InodeId, Name};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::error::{Result, expect_reply, unexpected_answer};
use crate::mode::OpenMode;

impl Dfs {
    /// Like [`Dfs::create_nameless`], in any mode and with write-behind.
    pub async fn create_temporary(
        &self,
        caller: &Caller,
        directory: InodeId,
        new: NewFile,
        mode: OpenMode,
    ) -> Result<File> {
        let dfs = self.at(directory).await?;
        let client = &dfs.client;
        let before = client.tokens.before_open(client.group.leader());
        let file =
            dfs.nameless_file(caller, client.mutate(caller, Op::MakeNameless { directory, new }).await?, mode)?;
        client.tokens.opened(file.inode(), before, client.group.leader());
        Ok(file)
    }

    pub(super) fn nameless_file(&self, caller: &Caller, reply: OpReply, mode: OpenMode) -> Result<File> {
        let OpReply::Made { attr, grant: Some(grant), .. } = reply else {
            return Err(unexpected_answer("MakeNameless"));
        };
        let handle = self.client.opened(caller, &attr, &grant, mode);
        handle.file.inner.lock().nameless = true;
        Ok(File::new(handle))
    }

    /// Like [`Dfs::link`], but also gives a file from [`Dfs::create_temporary`] its first name, after storing its data.
    /// The kernel refuses to link the other files that this client has left without a name.
    pub async fn link_temporary(&self, caller: &Caller, inode: InodeId, parent: InodeId, name: &Name) -> Result<Attr> {
        let dfs = self.at_both(inode, parent).await?;
        let client = &dfs.client;
        let Some(file) = client.files.get(inode).filter(|file| file.inner.lock().nameless) else {
            return dfs.link(caller, inode, parent, name).await;
        };
        client.flush(&file, client.deadline()).await?;
        let (condition, xattrs) = (Condition::Absent, Vec::new());
        let op = Op::Publish { inode, parent, name: name.clone(), condition, xattrs, expected: None };
        let published = client.mutate(caller, op).await;
        // The last close discards the buffered data of a nameless file, and after a timeout this one may have a name.
        file.inner.lock().nameless = published.as_ref().is_err_and(|error| !error.kind.retryable());
        expect_reply!(published?, OpReply::Attr(attr) => client.merged(attr), "Publish")
    }
}
