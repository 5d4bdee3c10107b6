//! Owner, mode, times and extended attributes of a copy.
//!
//! A target that refuses an owner or an extended attribute gets a warning, as an ordinary user must be able to use `-a`.
//! A refused mode or time is an error.

use dfs_client::internal::is_secret_xattr;
use dfs_proto::FileKind;
use dfs_proto::xattr::{ACCESS_ACL, CAPABILITY, DEFAULT_ACL};

use super::decide::{self, Keep};
use super::engine::Engine;
use super::progress::add;
use super::tree::{Change, Node, Tree};
use super::work::Item;
use crate::attributes::acl::Acl;
use crate::error::{Exit, Failure, Result};

const SET_ID: u16 = 0o6000;

/// The label that the local security policy gives every file.
const LABEL: &[u8] = b"security.selinux";

#[derive(Clone, Copy)]
pub enum Age<'a> {
    New {
        /// The file that the copy replaces. It supplies the attributes that the source does not.
        replaced: Option<&'a Node>,
        /// The mode, if neither supplies one and the target does not have it yet.
        mode: Option<u16>,
    },
    /// The target has the right content already, and only differences are applied.
    Existing,
}

/// Extended attributes to set, or with `None` to remove.
type Xattrs = Vec<(Vec<u8>, Option<Vec<u8>>)>;

fn is_acl(name: &[u8]) -> bool {
    name == ACCESS_ACL || name == DEFAULT_ACL
}

/// The gateways' secrets belong to the cluster and not to a tree, so a copy neither reads, sets nor removes them.
fn xattr_names(tree: &dyn Tree, node: &Node) -> Result<Vec<Vec<u8>>> {
    Ok(tree.xattr_names(node)?.into_iter().filter(|name| !is_secret_xattr(name)).collect())
}

/// Whether a file that looks unchanged needs a comparison of extended attributes.
pub fn may_have_other_xattrs(engine: &Engine, item: &Item<'_>) -> bool {
    let has_any = |tree: &dyn Tree, node: Node| {
        node.meta.may_have_xattrs && (tree.is_cluster() || !tree.xattr_names(&node).is_ok_and(|names| names.is_empty()))
    };
    engine.options.keep >= Keep::Permissions
        && (has_any(&*engine.source, item.source())
            || item.existing().is_some_and(|node| has_any(&*engine.target, node)))
}

/// Whether `copy` would change an existing target.
pub fn differ(engine: &Engine, source: &Node, target: &Node) -> Result<bool> {
    let keep = engine.options.keep;
    Ok(decide::attributes_differ(keep, &source.meta, &target.meta)
        || keep >= Keep::Permissions && !xattr_changes(engine, source, target, None, false)?.is_empty())
}

pub fn copy(engine: &Engine, source: &Node, target: &Node, age: Age<'_>) -> Result {
    let keep = engine.options.keep;
    let (replaced, mode) = match age {
        Age::New { replaced, mode } => (replaced, mode),
        Age::Existing => (None, None),
    };
    if matches!(age, Age::New { .. }) && keep < Keep::Everything {
        count_omissions(engine, source);
    }
    let model = if keep >= Keep::Permissions { Some(source) } else { replaced }.map(|node| &node.meta);
    // New content does not inherit the privileges of the old.
    let mask = if keep >= Keep::Permissions { 0o7777 } else { 0o7777 & !SET_ID };
    let mut change = Change {
        uid: model.map(|model| model.uid).filter(|uid| *uid != target.meta.uid),
        gid: model.map(|model| model.gid).filter(|gid| *gid != target.meta.gid),
        mode: model.map(|model| model.mode & mask).or(mode).filter(|_| target.meta.kind != FileKind::Symlink),
        times: decide::keeps_times(keep, &source.meta).then_some((source.meta.atime, source.meta.mtime)),
    };
    let owner = Change { uid: change.uid, gid: change.gid, ..Change::default() };
    let has_owner = owner != Change::default();
    let xattrs = if model.is_some() { xattr_changes(engine, source, target, replaced, has_owner)? } else { Vec::new() };
    if xattrs.is_empty() && change == Change::default() {
        return Ok(());
    }
    if xattrs.is_empty() {
        match engine.target.change(target, change) {
            Err(failure) if has_owner && !is_fatal(&failure) => {}
            changed => return changed,
        }
    }
    // A new owner clears the set-ID bits and the capability, so it comes first.
    (change.uid, change.gid) = (None, None);
    if has_owner && tolerate(engine, "owner", engine.target.change(target, owner))?.is_none() {
        if owner.uid.is_some() && owner.gid.is_some() {
            // The user may still be a member of the group.
            let _ = engine.target.change(target, Change { uid: None, ..owner });
        }
        // The copy must not run as the user who made it.
        change.mode = change.mode.map(|mode| if target.meta.is_dir() { mode } else { mode & !SET_ID });
    }
    if !xattrs.is_empty() && target.meta.mode & 0o200 == 0 && change.mode.is_some() {
        // Setting an attribute needs write permission. The final mode follows.
        let _ =
            engine.target.change(target, Change { mode: Some(target.meta.mode & 0o777 | 0o200), ..Change::default() });
    }
    for (name, value) in xattrs {
        let kept = tolerate(engine, &describe(&name), engine.target.set_xattr(target, &name, value.as_deref()))?;
        if kept.is_none()
            && name == ACCESS_ACL
            && let Some(acl) = value.as_deref().and_then(Acl::decode)
        {
            change.mode = change.mode.map(|mode| acl.restrict(mode));
        }
    }
    engine.target.change(target, change)
}

/// ACLs come last, because they may take away the permission to set the others.
fn xattr_changes(
    engine: &Engine,
    source: &Node,
    target: &Node,
    replaced: Option<&Node>,
    chown: bool,
) -> Result<Xattrs> {
    let keep = engine.options.keep;
    let from_source = |name: &[u8]| keep >= if is_acl(name) { Keep::Permissions } else { Keep::Everything };
    let (mut changes, mut wanted) = (Xattrs::new(), Vec::new());
    let present = xattr_names(&*engine.target, target)?;
    let origins = [(&*engine.source, Some(source), true), (&*engine.target, replaced, false)];
    for (tree, node, is_source) in origins {
        let Some(node) = node else { continue };
        for name in tolerate(engine, "extended attributes", xattr_names(tree, node))?.unwrap_or_default() {
            if from_source(&name) != is_source || !is_source && name == CAPABILITY {
                continue;
            }
            wanted.push(name.clone());
            let Some(value) = tolerate(engine, &describe(&name), tree.xattr(node, &name))? else { continue };
            let stays = present.contains(&name) && !(chown && name == CAPABILITY);
            if !stays || engine.target.xattr(target, &name).ok().as_ref() != Some(&value) {
                changes.push((name, Some(value)));
            }
        }
    }
    // An ACL may have been inherited from the directory. Only `sync` removes other attributes.
    let is_removed = |name: &[u8]| is_acl(name) || engine.options.sync && from_source(name) && name != LABEL;
    changes
        .extend(present.into_iter().filter(|name| !wanted.contains(name) && is_removed(name)).map(|name| (name, None)));
    changes.sort_by_key(|(name, _)| is_acl(name));
    Ok(changes)
}

/// Counts what only `-a` would keep, for the closing warnings.
fn count_omissions(engine: &Engine, source: &Node) {
    if !source.meta.is_dir() && source.meta.nlink > 1 {
        add(&engine.counts.omitted_links, 1);
    }
    let is_omitted = |name: &Vec<u8>| name != LABEL && !(is_acl(name) && engine.options.keep >= Keep::Permissions);
    if xattr_names(&*engine.source, source).is_ok_and(|names| names.iter().any(is_omitted)) {
        add(&engine.counts.omitted_xattrs, 1);
    }
}

fn describe(name: &[u8]) -> String {
    if is_acl(name) { "ACL".into() } else { format!("attribute {}", String::from_utf8_lossy(name)) }
}

fn is_fatal(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::Temporary | Exit::Interrupted)
}

/// Turns a refusal into a warning.
fn tolerate<T>(engine: &Engine, what: &str, result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(failure) if !is_fatal(&failure) => {
            engine.not_kept(format!("{what} not kept: {failure}"));
            Ok(None)
        }
        result => result.map(Some),
    }
}
