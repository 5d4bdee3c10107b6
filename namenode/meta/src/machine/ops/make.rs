//! Make: a new file, directory, symlink or special file under a new name; or, for O_CREAT without
//! O_EXCL, the regular file that has the name already.

use dfs_proto::limits::PATH_MAX;
use dfs_proto::msg::gateway::NewFile;
use dfs_proto::msg::meta::{NewNode, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{Caller, ErrorKind, FileKind, Grant, InodeId, Name, XattrKinds};

use crate::machine::apply::Client;
use crate::machine::domain::{self, Pending};
use crate::machine::ops::{delegate, reserve, trash};
use crate::machine::permission::{self, EXECUTE, READ, WRITE};
use crate::machine::scope::Guard;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::{chunks, rules, tree, xattrs};
use crate::state::acl::{self, Which};
use crate::state::rows::{self, Content, DentryRow, FIRST_COOKIE, InodeRow};
use crate::state::view::Fault;

pub(crate) struct Make<'a> {
    pub new: NewInode<'a>,
    pub name: &'a Name,
    pub exclusive: bool,
    /// Also open the file; the flags are for reading and for writing.
    pub open: Option<(bool, bool)>,
}

impl Make<'_> {
    pub fn apply(self, tx: &mut Tx<'_>, client: &Client<'_>) -> Result<OpReply, Failure> {
        let directory = tree::directory(tx.view(), self.new.parent)?;
        permission::require(tx.view(), self.new.parent, &directory, client.caller, EXECUTE)?;
        match rows::dentry(tx.view(), self.new.parent, self.name)? {
            Some(entry) => self.existing(tx, client, &entry),
            None => self.new_inode(tx, client, &directory),
        }
    }

    fn existing(&self, tx: &Tx<'_>, client: &Client<'_>, entry: &DentryRow) -> Result<OpReply, Failure> {
        let wants_file = !self.exclusive && *self.new.node == NewNode::File;
        match entry.kind {
            FileKind::File if wants_file => {}
            FileKind::Directory if wants_file => {
                return Err(refuse(ErrorKind::IsADirectory, format!("`{}` is a directory", self.name)));
            }
            _ => return Err(refuse(ErrorKind::Exists, format!("`{}` already exists", self.name))),
        }
        let row = tree::named_inode(tx.view(), entry)?;
        if let Some((read, write)) = self.open {
            let mask = READ * u8::from(read) + WRITE * u8::from(write);
            permission::require(tx.view(), entry.inode, &row, client.caller, mask)?;
        }
        let grant = self.grant(tx, client, entry.inode)?;
        Ok(OpReply::Made { attr: row.attr(entry.inode), created: false, grant })
    }

    fn new_inode(&self, tx: &mut Tx<'_>, client: &Client<'_>, directory: &InodeRow) -> Result<OpReply, Failure> {
        let (inode, row) = self.new.allocate(tx, client, directory)?;
        tx.put(InodeRow::key(inode), &row)?;
        tree::insert(tx, self.new.parent, self.name, inode, row.kind(), client.now)?;
        // The leader must find the directory if it leaves the key's scope.
        if row.delegated_to().is_some()
            && Guard::of_session(tx, client.session)?.is_some_and(|guard| guard.is_confined())
            && rules::hold(tx.view(), 6)?
        {
            delegate::record(tx, client.session, inode)?;
        }

        let grant = self.grant(tx, client, inode)?;
        Ok(OpReply::Made { attr: row.attr(inode), created: true, grant })
    }

    fn grant(&self, tx: &Tx<'_>, client: &Client<'_>, inode: InodeId) -> Result<Option<Grant>, Failure> {
        let Some((read, write)) = self.open else { return Ok(None) };
        let keys = rows::capability_keys(tx.view())?;
        Ok(Some(Grant::sign(keys.newest()?, inode, client.session, read, write)))
    }
}

/// An inode that inherits from the directory `parent`.
pub(crate) struct NewInode<'a> {
    pub parent: InodeId,
    pub node: &'a NewNode,
    pub mode: u16,
    /// The bits to clear in `mode`, unless the parent has a default ACL.
    pub umask: u16,
    pub replication: Option<u8>,
    /// A new directory is delegated to this session.
    pub delegated: bool,
}

impl NewInode<'_> {
    pub fn file(parent: InodeId, NewFile { mode, umask, replication }: NewFile) -> NewInode<'static> {
        NewInode { parent, node: &NewNode::File, mode, umask, replication, delegated: false }
    }

    /// Checks that the client may add to `directory`, and numbers and counts the inode. The caller stores its row.
    pub fn allocate(
        &self,
        tx: &mut Tx<'_>,
        client: &Client<'_>,
        directory: &InodeRow,
    ) -> Result<(InodeId, InodeRow), Failure> {
        trash::require_outside(tx, self.parent, directory)?;
        permission::require_add(tx.view(), self.parent, directory, client.caller)?;
        let content = self.content(tx, client)?;
        let kind = content.kind();
        let is_directory = kind == FileKind::Directory;
        let owner = match client.qualifier {
            Some(Qualifier::Owner { .. }) if client.caller.uid != 0 => {
                return Err(refuse(ErrorKind::NotPermitted, "only root may create a file for another user"));
            }
            Some(&Qualifier::Owner { uid }) => &Caller { uid, ..client.caller.clone() },
            _ => client.caller,
        };
        let (gid, mode) = match kind {
            // The permission bits of a symlink are never checked.
            FileKind::Symlink => (permission::of_new(directory, owner, 0, false).0, 0o777),
            _ => permission::of_new(directory, owner, self.mode, is_directory),
        };
        let gid = if tx.for_hadoop { directory.gid } else { gid };
        let mut row = InodeRow { gid, ..InodeRow::new(content, mode, owner.uid, client.now) };

        let inode = match (client.chosen, client.qualifier) {
            (Some(chosen), _) => reserve::take(tx, client.session, chosen)?,
            (_, Some(&Qualifier::Numbered { from, inode }))
                if super::expired::take_number(tx, client.session, from, inode)? =>
            {
                inode
            }
            _ => crate::machine::groups::take_inodes(tx, 1)?,
        };
        let counts = &mut tx.totals.counts;
        match kind {
            FileKind::File => counts.files += 1,
            FileKind::Directory => counts.directories += 1,
            _ => counts.symlinks_and_specials += 1,
        }
        self.settle_rights(tx, directory, inode, &mut row)?;
        if tx.has_domains {
            tx.pending.push(Pending::Created { inode, parent: self.parent });
        }
        Ok((inode, row))
    }

    /// Applies the parent's default ACL, which a new directory also inherits, or else the umask.
    fn settle_rights(
        &self,
        tx: &mut Tx<'_>,
        directory: &InodeRow,
        inode: InodeId,
        row: &mut InodeRow,
    ) -> Result<(), Fault> {
        if row.kind() == FileKind::Symlink {
            return Ok(());
        }
        if !directory.xattrs.contains(XattrKinds::DEFAULT_ACL) {
            row.mode &= !(self.umask & 0o777);
            return Ok(());
        }
        let default = acl::stored(tx.view(), self.parent, Which::Default)?;
        xattrs::inherit_acl(tx, inode, row, row.mode, &default)
    }

    fn content(&self, tx: &Tx<'_>, client: &Client<'_>) -> Result<Content, Failure> {
        Ok(match self.node {
            NewNode::File => {
                let inherited =
                    if tx.has_domains { domain::policy_of(tx.view(), self.parent)?.replication } else { None };
                let replication = self.replication.or(inherited).unwrap_or(tx.config()?.default_replication);
                chunks::require_valid_replication(replication)?;
                Content::File { size_bytes: 0, mapped_bytes: 0, replication }
            }
            NewNode::Directory => Content::Directory {
                parent: self.parent,
                next_cookie: FIRST_COOKIE,
                delegated_to: self.delegated.then_some(client.session),
            },
            NewNode::Symlink(target) if target.is_empty() => {
                return Err(refuse(ErrorKind::NotFound, "the symlink's target is empty"));
            }
            NewNode::Symlink(target) if target.len() > PATH_MAX => {
                return Err(refuse(ErrorKind::NameTooLong, "the symlink's target is too long"));
            }
            NewNode::Symlink(target) => Content::Symlink { target: target.clone() },
            NewNode::Special(kind, rdev) => match kind {
                FileKind::Fifo | FileKind::Socket => Content::Special { kind: *kind, rdev: 0 },
                FileKind::CharDevice | FileKind::BlockDevice if client.caller.uid == 0 => {
                    Content::Special { kind: *kind, rdev: *rdev }
                }
                FileKind::CharDevice | FileKind::BlockDevice => {
                    return Err(refuse(ErrorKind::NotPermitted, "only root may create a device node"));
                }
                FileKind::File | FileKind::Directory | FileKind::Symlink => {
                    return Err(refuse(ErrorKind::InvalidArgument, "invalid type for a special file"));
                }
            },
        })
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::ErrorKind;
    use dfs_proto::msg::meta::Op;

    use super::*;
    use crate::machine::command::Command;
    use crate::testing::{Rig, kind_of, mkdir, name};

    fn make(parent: InodeId, text: &str, node: NewNode, mode: u16) -> Op {
        Op::Make { parent, name: name(text), node, mode, exclusive: true, open: None, replication: None }
    }

    fn open_or_create(text: &str, access: (bool, bool)) -> Op {
        let (node, open) = (NewNode::File, Some(access));
        Op::Make {
            parent: InodeId::ROOT,
            name: name(text),
            node,
            mode: 0o600,
            exclusive: false,
            open,
            replication: None,
        }
    }

    #[test]
    fn each_kind_is_made_with_its_links_and_counted() {
        let mut rig = Rig::new();
        let dir = rig.mkdir(InodeId::ROOT, "dir");
        assert_eq!((dir.nlink, dir.kind, dir.mode), (2, FileKind::Directory, 0o755));
        assert_eq!(rig.attr(InodeId::ROOT).nlink, 3);
        let file = rig.create(dir.inode, "file");
        assert_eq!((file.nlink, file.replication, file.version), (1, 3, 1));
        let link = rig.op(make(dir.inode, "link", NewNode::Symlink(b"file".to_vec()), 0)).unwrap();
        assert!(matches!(link, OpReply::Made { attr, .. } if attr.mode == 0o777 && attr.size_bytes == 4));
        rig.op(make(dir.inode, "dev", NewNode::Special(FileKind::CharDevice, 259), 0o600)).unwrap();
        let counts = rig.totals().counts;
        assert_eq!((counts.files, counts.directories, counts.symlinks_and_specials), (1, 2, 2));
    }

    #[test]
    fn a_name_is_made_once() {
        let mut rig = Rig::new();
        rig.create(InodeId::ROOT, "a");
        assert_eq!(kind_of(rig.op(make(InodeId::ROOT, "a", NewNode::File, 0o644))), Some(ErrorKind::Exists));
        assert_eq!(kind_of(rig.op(mkdir(InodeId::ROOT, "a"))), Some(ErrorKind::Exists));
    }

    #[test]
    fn creating_without_exclusion_returns_the_file_that_is_there_with_a_grant() {
        let mut rig = Rig::new();
        let made = rig.op(open_or_create("a", (true, true))).unwrap();
        let OpReply::Made { attr: first, created: true, grant: Some(_) } = made else { panic!("{made:?}") };
        let found = rig.op(open_or_create("a", (true, true))).unwrap();
        let OpReply::Made { attr: second, created: false, grant: Some(grant) } = found else { panic!("{found:?}") };
        assert_eq!(first, second);
        assert_eq!(grant.check(&rig.keys(), first.inode, rig.session, true), Ok(()));

        // Only root may use the file, but the directory is open to all.
        rig.chmod(InodeId::ROOT, 0o777).unwrap();
        rig.become_user(7, 7);
        assert_eq!(kind_of(rig.op(open_or_create("a", (true, false)))), Some(ErrorKind::AccessDenied));
        rig.become_root();
        rig.mkdir(InodeId::ROOT, "d");
        assert_eq!(kind_of(rig.op(open_or_create("d", (true, false)))), Some(ErrorKind::IsADirectory));
    }

    #[test]
    fn a_new_file_may_be_written_by_its_maker_whatever_its_mode() {
        let mut rig = Rig::new();
        let op = Op::Make {
            parent: InodeId::ROOT,
            name: name("readonly"),
            node: NewNode::File,
            mode: 0o400,
            exclusive: true,
            open: Some((false, true)),
            replication: None,
        };
        let made = rig.op(op).unwrap();
        assert!(matches!(made, OpReply::Made { grant: Some(grant), .. } if grant.write && !grant.read));
    }

    #[test]
    fn refusals_say_what_is_wrong() {
        let mut rig = Rig::new();
        let file = rig.create(InodeId::ROOT, "file").inode;
        let refused = |rig: &mut Rig, op| kind_of(rig.op(op));
        assert_eq!(refused(&mut rig, mkdir(file, "x")), Some(ErrorKind::NotADirectory));
        assert_eq!(refused(&mut rig, mkdir(InodeId(999), "x")), Some(ErrorKind::Stale));
        let long = NewNode::Symlink(vec![b'x'; PATH_MAX + 1]);
        assert_eq!(refused(&mut rig, make(InodeId::ROOT, "x", long, 0)), Some(ErrorKind::NameTooLong));
        let odd = NewNode::Special(FileKind::Directory, 0);
        assert_eq!(refused(&mut rig, make(InodeId::ROOT, "x", odd, 0)), Some(ErrorKind::InvalidArgument));
        rig.become_user(7, 7);
        assert_eq!(refused(&mut rig, mkdir(InodeId::ROOT, "x")), Some(ErrorKind::AccessDenied));
        rig.become_root();
        rig.chmod(InodeId::ROOT, 0o777).unwrap();
        rig.become_user(7, 7);
        let device = NewNode::Special(FileKind::BlockDevice, 1);
        assert_eq!(refused(&mut rig, make(InodeId::ROOT, "x", device, 0)), Some(ErrorKind::NotPermitted));
        let fifo = NewNode::Special(FileKind::Fifo, 1);
        assert_eq!(refused(&mut rig, make(InodeId::ROOT, "x", fifo, 0)), None);
    }

    #[test]
    fn replication_out_of_range_is_refused() {
        let mut rig = Rig::new();
        for (replication, allowed) in [(0, false), (1, true), (8, true), (9, false)] {
            let op = Op::Make {
                parent: InodeId::ROOT,
                name: name(&format!("r{replication}")),
                node: NewNode::File,
                mode: 0o644,
                exclusive: true,
                open: None,
                replication: Some(replication),
            };
            assert_eq!(rig.op(op).is_ok(), allowed, "{replication}");
        }
    }

    #[test]
    fn only_root_creates_a_file_for_another_user() {
        let mut rig = Rig::new();
        let make = |rig: &mut Rig, parent, name: &str, node, mode| {
            let (name, qualifier) = (Name::new(name).unwrap(), Qualifier::Owner { uid: 7 });
            let op = dfs_proto::msg::meta::Op::MakeMasked {
                parent,
                name,
                node,
                mode,
                umask: 0,
                exclusive: true,
                open: None,
                replication: None,
                delegated: false,
            };
            let command = Box::new(rig.client(op, Vec::new()));
            rig.apply(Command::Qualified { qualifier, command })
        };
        make(&mut rig, InodeId::ROOT, "dir", NewNode::Directory, 0o2777).unwrap();
        let dir = rig.lookup(InodeId::ROOT, "dir").unwrap().inode;
        rig.become_user(0, 70);
        make(&mut rig, dir, "file", NewNode::File, 0o6755).unwrap();
        let file = rig.lookup(dir, "file").unwrap();
        assert_eq!((file.uid, file.gid, file.mode), (7, 0, 0o4755));
        rig.become_user(5, 50);
        assert_eq!(kind_of(make(&mut rig, dir, "other", NewNode::File, 0o4755)), Some(ErrorKind::NotPermitted));
    }
}
