//! Gives an inode the attributes of another, as far as the caller may, by the rule in `files::keep`.

use dfs_client::files::acl::is_acl;
use dfs_client::files::apply;
use dfs_client::files::keep::{self, Access, Model, Powers, Step};
use dfs_client::{Dfs, Result};
use dfs_proto::{Attr, Caller, ErrorKind, FileKind, SetAttr, SetTime, XattrKinds};

use crate::diff::readable_xattrs;

/// Returns whether the result is exact. The time of another user's directory does not count.
/// `want` is an inode of `source`, and `current` one of `dfs`.
/// A `model` takes the place of the permissions of `want`.
pub async fn copy(
    source: &Dfs,
    dfs: &Dfs,
    caller: &Caller,
    (want, model): (&Attr, Option<Access>),
    current: &Attr,
) -> Result<bool> {
    let (mut old, mut new) =
        (readable_xattrs(dfs, caller, current).await?, readable_xattrs(source, caller, want).await?);
    if caller.uid != 0 && caller.uid != current.uid {
        return Ok(want.kind == FileKind::Directory && old == new);
    }
    for xattrs in [&mut old, &mut new] {
        xattrs.retain(|name, _| !is_acl(name.as_bytes()));
    }
    let model = match model {
        Some(model) => model,
        None => Access::read(source, caller, want).await?,
    };
    let state = Access::read(dfs, caller, current).await?;
    let sets_attributes = old != new || want.xattrs.contains(XattrKinds::CAPABILITY);
    let mut plan = keep::plan(Model::Preserve(&model), &state, Powers::of(caller, &model), sets_attributes);
    // The last change of the mode goes with the times. That of a symbolic link grants nothing, so no plan has it.
    let mode = match plan.steps.pop_if(|step| matches!(step, Step::Mode(_))) {
        Some(_) => Some(plan.result.mode()),
        None => (want.kind == FileKind::Symlink).then_some(want.mode),
    };
    let (mut now, mut is_exact) = (current.clone(), (plan.result.uid, plan.result.gid) == (want.uid, want.gid));
    for step in &plan.steps {
        if *step == Step::Attributes {
            // A new owner has removed the capability.
            old.retain(|name, _| now.xattrs.contains(name.kind()));
            is_exact &= Box::pin(apply::attributes(dfs, caller, now.inode, &old, &new)).await?;
        } else {
            now = Box::pin(apply::step(dfs, caller, &now, step)).await?;
        }
    }
    let (atime, mtime) = (Some(SetTime::At(want.atime)), Some(SetTime::At(want.mtime)));
    let set = SetAttr { mode, atime, mtime, ..SetAttr::default() };
    let result = match dfs.setattr(caller, now.inode, set.clone(), None).await {
        // A locked version accepts permissions, but no modification time.
        Err(error) if error.kind == ErrorKind::NotPermitted && now.mtime == want.mtime => {
            Box::pin(dfs.setattr(caller, now.inode, SetAttr { mtime: None, ..set }, None)).await?
        }
        result => result?,
    };
    Ok(result.mode == model.mode() && is_exact)
}
