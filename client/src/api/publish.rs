//! Changes that other clients see all at once: publishing a finished file, conditional removal and concatenation.

use dfs_proto::limits::{CONCAT_SOURCES_MAX, XATTR_OVERHEAD, XATTRS_MAX};
use dfs_proto::msg::gateway::{Condition, FilePermissions, NewFile};
use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::protection::LockedCopy;
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, Name, XattrName, XattrValue};

use crate::api::dfs::Dfs;
use crate::api::file::File;
use crate::error::{Error, Result, expect_reply, unexpected_answer};
use crate::mode::OpenMode;

impl Dfs {
    /// Creates a file without a name, like `O_TMPFILE`, and opens it for reading and writing. It inherits the group and
    /// default ACL of `dir`. Unless [`Dfs::publish`] names it, it is deleted when it is dropped or the session ends.
    ///
    /// # Errors
    /// `AccessDenied` if the caller may not create files in `dir`, and `NotSupported` with
    /// [`Options::write_behind`](crate::Options::write_behind).
    pub async fn create_nameless(&self, caller: &Caller, dir: InodeId, new: NewFile) -> Result<File> {
        let dfs = self.at(dir).await?;
        let reply = dfs.mutate_at_leader(caller, Op::MakeNameless { directory: dir, new }).await?;
        dfs.nameless_file(caller, reply, OpenMode::READ_WRITE)
    }

    /// Flushes a file from [`Dfs::create_nameless`]. One atomic command then checks `condition`, sets up to 64 extended
    /// attributes and gives the file the name. A file that it replaces does not go to the trash. After a refusal the file
    /// is still nameless.
    ///
    /// The file keeps the [`Attr::version`] that it has after [`File::flush`]. An attribute that describes the content can
    /// record that version and the inode number, and is valid while both match.
    ///
    /// # Errors
    /// `Exists` if the name refers to a file that `condition` excludes, and `NotFound` if it requires a file and there is
    /// none. `IsADirectory` if the name refers to a directory, `Stale` if `parent` is gone or the session has expired, and
    /// the errors of [`File::flush`] and [`Dfs::set_xattr`].
    pub async fn publish(
        &self,
        caller: &Caller,
        file: &File,
        parent: InodeId,
        name: &Name,
        condition: Condition,
        xattrs: Vec<(XattrName, XattrValue)>,
    ) -> Result<Attr> {
        self.publish_qualified(caller, file, (parent, name), (condition, None), xattrs, None).await
    }

    /// Like [`Dfs::unlink`], but only if the name refers to `inode` and that has this [`Attr::version`].
    ///
    /// # Errors
    /// `Exists` if it refers to another inode or version, `NotSupported` with
    /// [`Options::write_behind`](crate::Options::write_behind), and the errors of [`Dfs::unlink`].
    pub async fn unlink_if(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
        inode: InodeId,
        version: u64,
    ) -> Result<()> {
        let condition = Condition::Is { inode, version };
        let op = Op::UnlinkIf { parent, name: name.clone(), condition, skip_trash: false };
        self.at(parent).await?.mutate_at_leader(caller, op).await.map(drop)
    }

    /// Appends the committed content of `sources`, each given by directory and name, to `target`, and removes those names.
    /// The change is atomic and copies no data.
    ///
    /// # Errors
    /// `InvalidArgument` unless the target and at least one source are distinct regular files, `WouldBlock` if one of them
    /// has a live write lease, `TooBig` for more than 1,024 sources or 4,096 extents, and `NotSupported` with
    /// [`Options::write_behind`](crate::Options::write_behind).
    pub async fn concat(&self, caller: &Caller, target: InodeId, sources: &[(InodeId, Name)]) -> Result<Attr> {
        if sources.len() > CONCAT_SOURCES_MAX {
            return Err(Error::new(
                ErrorKind::TooBig,
                format!("cannot concatenate more than {CONCAT_SOURCES_MAX} files"),
            ));
        }
        for (directory, _) in sources {
            self.at_both(*directory, target).await?;
        }
        self.at(target).await?.attr_at_leader(caller, Op::Concat { inode: target, sources: sources.to_vec() }).await
    }

    pub(crate) async fn attr_at_leader(&self, caller: &Caller, op: Op) -> Result<Attr> {
        let reply = self.mutate_at_leader(caller, op).await?;
        expect_reply!(reply, OpReply::Attr(attr) => self.client.merged(attr), "a change of a file")
    }

    /// Like [`Dfs::publish_qualified`] for the first file. The same command publishes and protects the second, which must be flushed.
    pub async fn publish_locked(
        &self,
        caller: &Caller,
        [file, copy]: [&File; 2],
        place: (InodeId, &Name),
        condition: (Condition, Option<FilePermissions>),
        xattrs: Vec<(XattrName, XattrValue)>,
        locked: LockedCopy,
    ) -> Result<Attr> {
        let qualifier = Some(Qualifier::LockedCopy(Box::new(locked)));
        let attr = self.publish_qualified(caller, file, place, condition, xattrs, qualifier).await?;
        copy.handle.file.inner.lock().nameless = false;
        Ok(attr)
    }

    /// Removes a file of a bucket. It fails with `Stale` if the bucket has versioning.
    pub async fn unlink_unversioned(
        &self,
        caller: &Caller,
        bucket: InodeId,
        (parent, name): (InodeId, &Name),
        condition: Condition,
    ) -> Result<()> {
        let dfs = self.at(parent).await?;
        let op = Op::UnlinkIf { parent, name: name.clone(), condition, skip_trash: false };
        let reply = dfs.client.mutate_qualified(caller, op, Some(Qualifier::Unversioned { bucket })).await?;
        let OpReply::Removed { inode } = reply else { return Err(unexpected_answer("UnlinkIf")) };
        dfs.client.free_quota(parent, inode.as_ref()).await;
        Ok(())
    }

    /// As [`Dfs::publish`], with a qualifier. It fails with `Exists` if it would replace a file with other permissions than
    /// the expected ones.
    pub async fn publish_qualified(
        &self,
        caller: &Caller,
        file: &File,
        (parent, name): (InodeId, &Name),
        (condition, expected): (Condition, Option<FilePermissions>),
        xattrs: Vec<(XattrName, XattrValue)>,
        qualifier: Option<Qualifier>,
    ) -> Result<Attr> {
        let dfs = self.at_both(file.inode(), parent).await?;
        let sizes = xattrs.iter().map(|(name, value)| name.as_bytes().len() + value.as_bytes().len() + XATTR_OVERHEAD);
        if sizes.sum::<usize>() > XATTRS_MAX {
            return Err(Error::new(ErrorKind::TooBig, format!("the extended attributes exceed {XATTRS_MAX} bytes")));
        }
        file.flush().await?;
        let (inode, name) = (file.inode(), name.clone());
        let op = Op::Publish { inode, parent, name, condition, xattrs, expected: expected.map(Box::new) };
        let attr = match qualifier {
            Some(_) => match dfs.client.mutate_qualified(caller, op, qualifier).await? {
                OpReply::Attr(attr) => dfs.client.merged(attr),
                _ => return Err(unexpected_answer("Publish")),
            },
            None => dfs.attr_at_leader(caller, op).await?,
        };
        file.handle.file.inner.lock().nameless = false;
        Ok(attr)
    }
}
