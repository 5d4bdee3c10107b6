//! Carries out the steps of a plan on an inode in the cluster.

use std::collections::BTreeMap;

use dfs_proto::xattr::{ACCESS_ACL, DEFAULT_ACL};
use dfs_proto::{Attr, Caller, ErrorKind, InodeId, SetAttr, XattrMode, XattrName, XattrValue};

use super::keep::Step;
use crate::api::dfs::Dfs;
use crate::error::Result;

/// Returns the attributes after the step. For [`Step::Attributes`], call [`attributes`] instead.
pub async fn step(dfs: &Dfs, caller: &Caller, current: &Attr, step: &Step) -> Result<Attr> {
    let inode = current.inode;
    let (name, acl) = match step {
        Step::Attributes => return Ok(current.clone()),
        &Step::Owner { uid, gid } => {
            return dfs.setattr(caller, inode, SetAttr { uid, gid, ..SetAttr::default() }, None).await;
        }
        &Step::Mode(mode) => {
            return dfs.setattr(caller, inode, SetAttr { mode: Some(mode), ..SetAttr::default() }, None).await;
        }
        Step::DefaultAcl(acl) => (XattrName::new(DEFAULT_ACL)?, acl.as_ref()),
        Step::Acl(acl) => (XattrName::new(ACCESS_ACL)?, Some(acl)),
    };
    match acl {
        Some(acl) => dfs.set_xattr(caller, inode, &name, acl.encode()?, XattrMode::Set).await,
        None => dfs.remove_xattr(caller, inode, &name).await,
    }
}

/// Turns the extended attributes `present` into `wanted`. Returns `false` if one of `security.` needed root.
pub async fn attributes(
    dfs: &Dfs,
    caller: &Caller,
    inode: InodeId,
    present: &BTreeMap<XattrName, XattrValue>,
    wanted: &BTreeMap<XattrName, XattrValue>,
) -> Result<bool> {
    let mut names: Vec<_> = present.keys().filter(|name| !wanted.contains_key(*name)).collect();
    names.extend(wanted.keys().filter(|name| present.get(*name) != wanted.get(*name)));
    let mut is_exact = true;
    for name in names {
        let changed = match wanted.get(name) {
            Some(value) => dfs.set_xattr(caller, inode, name, value.clone(), XattrMode::Set).await,
            None => dfs.remove_xattr(caller, inode, name).await,
        };
        match changed {
            Err(error) if error.kind == ErrorKind::NotPermitted && name.as_bytes().starts_with(b"security.") => {
                is_exact = false
            }
            changed => changed.map(drop)?,
        }
    }
    Ok(is_exact)
}
