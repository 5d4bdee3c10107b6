//! The qualifiers `Marked` and `UnlessMarked`. An attribute tells the S3 gateway whether a directory is an object, so the
//! gateway needs to set or check it in the command that creates or removes the directory.

use dfs_proto::msg::meta::{Op, OpReply};
use dfs_proto::msg::qualifier::Qualifier;
use dfs_proto::{ErrorKind, InodeId, Name, XattrMode, XattrName, XattrValue};

use crate::machine::apply::{Client, operate};
use crate::machine::permission::{self, READ};
use crate::machine::tree;
use crate::machine::tx::{Failure, Tx, refuse};
use crate::machine::xattrs::Namespace;
use crate::state::rows::{self, InodeRow};

/// Performs the `MakeMasked` of a directory, and repeats it for the path `below`.
pub(crate) fn make(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    op: &Op,
    below: &[Name],
    mark: (&XattrName, &XattrValue),
) -> Result<OpReply, Failure> {
    let client = &Client { qualifier: None, ..*client };
    let top = make_one(tx, client, op, mark)?;
    let (mut op, mut directory) = (op.clone(), top);
    for next in below {
        if let Op::MakeMasked { parent, name, .. } = &mut op {
            (*parent, *name) = (directory, next.clone());
        }
        directory = make_one(tx, client, &op, mark)?;
    }
    Ok(OpReply::Made { attr: tree::existing(tx.view(), top)?.attr(top), created: true, grant: None })
}

fn make_one(
    tx: &mut Tx<'_>,
    client: &Client<'_>,
    op: &Op,
    (name, value): (&XattrName, &XattrValue),
) -> Result<InodeId, Failure> {
    let OpReply::Made { attr, .. } = operate(tx, client, op, &[])? else {
        return Err(refuse(ErrorKind::Malformed, "the operation creates no directory"));
    };
    let mark = Op::SetXattr { inode: attr.inode, name: name.clone(), value: value.clone(), mode: XattrMode::Set };
    operate(tx, client, &mark, &[]).map(|_| attr.inode)
}

/// Checks the condition of an `Rmdir`, if it has one.
pub(crate) fn require_unmarked(
    tx: &Tx<'_>,
    client: &Client<'_>,
    (directory, row): (InodeId, &InodeRow),
    entry: &Name,
) -> Result<(), Failure> {
    let Some(Qualifier::UnlessMarked { name, prefix }) = client.qualifier else { return Ok(()) };
    permission::require_xattr(tx.view(), directory, row, client.caller, Namespace::of(name)?, READ)?;
    match rows::xattr(tx.view(), directory, name)? {
        Some(xattr) if xattr.value.as_bytes().starts_with(prefix.as_bytes()) => {
            Err(refuse(ErrorKind::NotEmpty, format!("the attribute `{name}` keeps the directory `{entry}`")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::msg::meta::NewNode;

    use super::*;
    use crate::machine::command::{Command, Outcome};
    use crate::testing::{Rig, kind_of, name, xattr_name};

    fn send(rig: &mut Rig, op: Op, qualifier: Qualifier) -> Outcome {
        let command = Box::new(rig.client(op, Vec::new()));
        rig.apply(Command::Qualified { qualifier, command })
    }

    fn make_path(rig: &mut Rig, parent: InodeId, path: &[&str], mode: u16, attribute: &str) -> Outcome {
        let op = Op::MakeMasked {
            parent,
            name: name(path[0]),
            node: NewNode::Directory,
            mode,
            umask: 0o022,
            exclusive: true,
            open: None,
            replication: None,
            delegated: false,
        };
        let (below, value) = (path[1..].iter().copied().map(name).collect(), XattrValue::new(*b"mark").unwrap());
        send(rig, op, Qualifier::Marked { below, name: xattr_name(attribute), value })
    }

    #[test]
    fn one_command_creates_and_marks_a_whole_path_or_nothing() {
        let mut rig = Rig::new();
        rig.chmod(InodeId::ROOT, 0o777).unwrap();
        rig.become_user(7, 7);
        // The caller cannot search the first directory.
        let refused = make_path(&mut rig, InodeId::ROOT, &["a", "b"], 0o600, "user.m");
        assert_eq!(kind_of(refused), Some(ErrorKind::AccessDenied));
        assert_eq!(kind_of(rig.lookup(InodeId::ROOT, "a")), Some(ErrorKind::NotFound));

        make_path(&mut rig, InodeId::ROOT, &["a", "b", "c"], 0o777, "user.m").unwrap();
        let mut parent = InodeId::ROOT;
        for text in ["a", "b", "c"] {
            let attr = rig.lookup(parent, text).unwrap();
            assert_eq!((attr.uid, attr.mode), (7, 0o755));
            assert_eq!(rig.xattr(attr.inode, "user.m").unwrap(), b"mark");
            parent = attr.inode;
        }
        rig.recount();
    }

    #[test]
    fn a_long_path_and_a_mark_of_another_namespace_are_refused() {
        let mut rig = Rig::new();
        for (depth, attribute) in [(65, "user.m"), (1, "trusted.dfs.m")] {
            let refused = make_path(&mut rig, InodeId::ROOT, &vec!["a"; depth], 0o777, attribute);
            assert_eq!(kind_of(refused), Some(ErrorKind::Malformed));
        }
    }

    #[test]
    fn a_conditional_rmdir_keeps_a_directory_with_the_mark() {
        let mut rig = Rig::new();
        make_path(&mut rig, InodeId::ROOT, &["a"], 0o777, "user.m").unwrap();
        for (prefix, expected) in [("ma", Some(ErrorKind::NotEmpty)), ("other", None)] {
            let unless =
                Qualifier::UnlessMarked { name: xattr_name("user.m"), prefix: XattrValue::new(prefix).unwrap() };
            assert_eq!(kind_of(send(&mut rig, Op::Rmdir { parent: InodeId::ROOT, name: name("a") }, unless)), expected);
        }
    }
}
