//! The versions that can be locked. The leader locks a file of the history, which never leaves it. While such a version is
//! current, that file is a *copy* of the key's file, so the version survives whatever other protocols do to the key.

use dfs_client::api::history::protection::LockedCopy;
use dfs_client::proto::msg::gateway::FilePermissions;
use dfs_client::proto::msg::meta::Op;
use dfs_client::proto::xattr::ACCESS_ACL;
use dfs_client::{
    Attr, Caller, Condition, File, InodeId, Name, Result, SetAttr, SetTime, Timestamp, XattrName, XattrValue,
};

use super::ROOT;
use super::change::{Change, changed};
use super::entry::{Content, Entry, Permissions};
use super::history::Archived;
use super::id::VersionId;
use crate::object_lock::Terms;
use crate::record::{Object, Record, XATTR};
use crate::settings::Kind;

impl Change<'_> {
    /// Commits a new version together with its protected copy.
    pub(super) async fn publish_locked(
        &mut self,
        caller: &Caller,
        (file, record): (&File, &Record),
        place: (InodeId, &Name),
        condition: (Condition, Option<FilePermissions>),
        xattrs: Vec<(XattrName, XattrValue)>,
    ) -> Result<Attr> {
        let (store, (copy, attr)) = (self.store, self.clone_file(file, &file.attr()).await?);
        let permissions = match xattrs.iter().find(|(name, _)| name.as_bytes() == ACCESS_ACL) {
            Some((_, acl)) => Permissions::new(&attr, Some(acl.clone())),
            None => store.permissions(&attr).await?,
        };
        let mut entry = self.entry(record.clone(), self.latest_position(), permissions).await?;
        (entry.pending, entry.is_copy) = (Some(Content::of(&attr)), true);
        // The file and its copy must show the same time. The leader has created the copy under the key's lock.
        let time_s = copy.attr().crtime.secs;
        self.stamp(&attr, time_s).await?;
        entry.time_s = Some(time_s);
        // The upload has created directories.
        if self.place.directories().last() != Some(&place.0) {
            let names = self.key.split('/').map(Name::new).collect::<std::result::Result<Vec<_>, _>>()?;
            let path = store.dfs.resolve_from(&ROOT, self.place.bucket(), &names, None).await?;
            entry.parents = store.closed_parents(&path.attrs, names.len() - 1).await?;
        }
        let acl_name = Kind::Acl.xattr();
        let mut own = Vec::from_iter(store.xattr(&attr, &acl_name).await?.map(|acl| (acl_name, acl)));
        let (directory, name) = self.stage(&copy, &entry.into_lockable()?, SetTime::At(attr.mtime), &mut own).await?;
        let (Terms { lock, has_legal_hold }, agreed) = (self.terms, Timestamp::default());
        let locked = LockedCopy { file: copy.inode(), directory, name, xattrs: own, lock, has_legal_hold, agreed };
        store.dfs.publish_locked(caller, [file, &copy], place, condition, xattrs, locked).await
    }

    /// Gives a version its lockable file, which it lacks so far.
    pub async fn make_lockable(&mut self, id: VersionId) -> Result<InodeId> {
        let is_copy = self.current.as_ref().is_some_and(|current| current.version_id() == id);
        let old = if is_copy {
            // A mirror carries only the IDs that are recorded.
            self.record_id().await?;
            self.archive_current().await?
        } else {
            self.history().find(&self.key, self.current.as_ref(), id).await?
        };
        let Archived { entry, attr, .. } = old.ok_or_else(changed)?;
        let successor = if is_copy { Some(entry.position) } else { entry.successor };
        self.rewrite(attr.inode, &Entry { is_copy, successor, ..entry }.into_lockable()?).await.map(|()| attr.inode)
    }

    /// Gives the copy the tags and the permissions that the key's file has now.
    pub async fn update_copy(&mut self) -> Result<()> {
        self.write_copy(true).await
    }

    /// Like `update_copy`. `is_copy` is false if this change is about to replace the key's file.
    pub(super) async fn write_copy(&mut self, is_copy: bool) -> Result<()> {
        let (Some(copy), Some(current), store) = (self.copy.clone(), &self.current, self.store) else { return Ok(()) };
        let attr = store.dfs.getattr(&ROOT, current.attr.inode).await?;
        let Record { tags, tagged_s, .. } =
            Object::new(attr.clone(), store.xattr(&attr, &XATTR).await?.as_ref()).record;
        let permissions = self.copy_access(&attr, copy.attr.inode).await?;
        let parents = store.closed_parents(&self.place.attrs, self.key.matches('/').count()).await?;
        let entry = Entry {
            record: Record { tags, tagged_s, ..copy.entry.record },
            permissions,
            parents,
            is_copy,
            successor: if is_copy { copy.entry.successor } else { self.successor },
            ..copy.entry
        };
        self.rewrite(copy.attr.inode, &entry).await
    }

    /// Returns a nameless file with which a lockable version can become current, and its attributes.
    pub(super) async fn clone_to_promote(&mut self, old: &Archived) -> Result<(File, Attr)> {
        let store = self.store;
        // Even a small file shares its data, so that a deletion works in a full cluster.
        let file = self.new_file(Some(old.attr.replication)).await?;
        store.dfs.share_content(&ROOT, &file, &old.attr).await?;
        let now = store.dfs.getattr(&ROOT, old.attr.inode).await?;
        let permissions = self.copy_access(&now, file.inode()).await?;
        let set = SetAttr { mtime: Some(SetTime::At(now.mtime)), ..SetAttr::default() };
        let attr = store.dfs.setattr(&ROOT, file.inode(), set, None).await?;
        self.rewrite(now.inode, &Entry { promoted: Some(Content::of(&attr)), permissions, ..old.entry.clone() })
            .await?;
        Ok((file, attr))
    }

    /// Gives a file the owner and both ACLs of another, and returns those permissions.
    async fn copy_access(&mut self, from: &Attr, inode: InodeId) -> Result<Permissions> {
        let (store, name) = (self.store, Kind::Acl.xattr());
        let (wanted, to) = (store.permissions(from).await?, store.dfs.getattr(&ROOT, inode).await?);
        let has_other_owner = (to.uid, to.gid) != (from.uid, from.gid);
        if has_other_owner {
            let set = SetAttr { uid: Some(from.uid), gid: Some(from.gid), mode: Some(0o600), ..SetAttr::default() };
            self.lock.mutate(&ROOT, Op::SetAttr { inode, set, grant: None }).await?;
        }
        if has_other_owner || store.permissions(&to).await?.acl()? != wanted.acl()? {
            self.set_xattr(&ROOT, inode, XattrName::new(ACCESS_ACL)?, wanted.acl()?.encode()?).await?;
        }
        match (store.xattr(from, &name).await?, store.xattr(&to, &name).await?) {
            (acl, present) if acl == present => {}
            (Some(acl), _) => self.set_xattr(&ROOT, inode, name, acl).await?,
            (None, _) => self.lock.mutate(&ROOT, Op::RemoveXattr { inode, name }).await?,
        }
        Ok(wanted)
    }
}
