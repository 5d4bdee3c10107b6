//! Runs a command's action on each path that its operands stand for.

use super::{expand, expand_to_change, require_changeable};
use crate::context::Context;
use crate::error::{Result, Tally};
use crate::path::DfsPath;
use crate::remote::Remote;

/// What a command does to the paths.
#[derive(Clone, Copy)]
pub enum Effect {
    Reads,
    /// With `follow` it follows their last name, and with `is_tree` it also changes everything below them.
    Changes {
        follow: bool,
        is_tree: bool,
    },
}

/// Expands all operands before the command changes anything. One that fails is reported and counted in `tally`.
pub async fn expand_all(
    context: &Context,
    remote: &Remote,
    paths: &[DfsPath],
    effect: Effect,
    tally: &mut Tally,
) -> Result<Vec<DfsPath>> {
    let mut all = Vec::new();
    for path in paths {
        let expanded = match effect {
            Effect::Reads => expand(context, remote, path).await,
            Effect::Changes { .. } => expand_to_change(context, remote, path).await,
        };
        context.out.keep_going(tally, expanded.map(|paths| all.extend(paths)))?;
    }
    if let Effect::Changes { follow, is_tree } = effect {
        require_changeable(remote, &all, follow, is_tree).await?;
    }
    Ok(all)
}

/// Opens a session, and calls `action` for each path. A failure is reported, and the command continues with the next path.
pub async fn for_each(
    context: &Context,
    paths: &[DfsPath],
    effect: Effect,
    action: impl AsyncFn(&Remote, &DfsPath, &mut Tally) -> Result,
) -> Result {
    context.with_remote(async |remote| for_each_in(context, remote, paths, effect, action).await).await
}

/// As `for_each`, in a session that the command has opened.
pub async fn for_each_in(
    context: &Context,
    remote: &Remote,
    paths: &[DfsPath],
    effect: Effect,
    action: impl AsyncFn(&Remote, &DfsPath, &mut Tally) -> Result,
) -> Result {
    let mut tally = Tally::default();
    for path in expand_all(context, remote, paths, effect, &mut tally).await? {
        let done = action(remote, &path, &mut tally).await;
        context.out.keep_going(&mut tally, done)?;
    }
    tally.end()
}
