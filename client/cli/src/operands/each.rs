//! Runs a command's action on each path that its operands stand for.

use std::collections::BTreeSet;
use std::iter::successors;
use std::pin::pin;

use dfs_proto::{ErrorKind, FileKind};
use futures::StreamExt;

use super::{expand_each, require_changeable};
use crate::context::Context;
use crate::error::{Result, Tally};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::walk::{Kind, Step, Walk};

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
    let mut operands = pin!(expand_each(context, remote, paths.iter(), effect));
    while let Some(expanded) = operands.next().await {
        context.out.keep_going(tally, expanded.map(|paths| all.extend(paths)))?;
    }
    if let Effect::Changes { follow, is_tree } = effect {
        require_changeable(remote, &all, follow, is_tree).await?;
    }
    Ok(all)
}

/// Opens a session, runs `ask` for each path as a task of this kind, and passes the answers to `show` in order. A failure
/// is reported, and the command continues with the next path.
pub async fn for_each<T: Send + 'static, F: Future<Output = Result<T>> + Send + 'static>(
    context: &Context,
    paths: &[DfsPath],
    (effect, kind): (Effect, Kind),
    ask: impl FnOnce(Remote, DfsPath) -> F + Clone + Send + 'static,
    show: impl AsyncFn(&DfsPath, T) -> Result,
) -> Result {
    context
        .with_remote(async |remote| {
            let start = |path: DfsPath| {
                let (remote, ask) = (remote.clone(), ask.clone());
                Step::asking(kind, move || async move { ask(remote, path.clone()).await.map(|answer| (path, answer)) })
            };
            let show = async |(path, answer): (DfsPath, T)| show(&path, answer).await;
            for_each_in(context, remote, paths, effect, start, show).await
        })
        .await
}

/// As `for_each`, in a session that the command has opened. `start` returns the step for a path.
pub async fn for_each_in<T: Send + 'static>(
    context: &Context,
    remote: &Remote,
    paths: &[DfsPath],
    effect: Effect,
    start: impl Fn(DfsPath) -> Step<T>,
    show: impl AsyncFnMut(T) -> Result,
) -> Result {
    let mut tally = Tally::default();
    let paths = expand_all(context, remote, paths, effect, &mut tally).await?;
    for_each_of(context, remote, &paths, effect, &mut tally, start, show).await?;
    tally.end()
}

/// As `for_each_in`, for expanded paths. A change of a path waits for the changes of the earlier paths that overlap it.
pub async fn for_each_of<T: Send + 'static>(
    context: &Context,
    remote: &Remote,
    mut paths: &[DfsPath],
    effect: Effect,
    tally: &mut Tally,
    start: impl Fn(DfsPath) -> Step<T>,
    mut show: impl AsyncFnMut(T) -> Result,
) -> Result {
    let is_serial =
        matches!(effect, Effect::Changes { .. }) && paths.len() > 1 && may_hide_overlap(remote, paths).await?;
    while !paths.is_empty() {
        let (now, later) = paths.split_at(match effect {
            Effect::Reads => paths.len(),
            Effect::Changes { .. } if is_serial => 1,
            Effect::Changes { .. } => count_disjoint(paths),
        });
        let mut walk = Walk::new(now.iter().cloned().map(&start));
        while let Some(found) = walk.next_reporting(&context.out, tally).await? {
            let shown = show(found).await;
            context.out.keep_going(tally, shown)?;
        }
        paths = later;
    }
    Ok(())
}

/// Whether the paths can overlap although their names do not: one has a symlink in it, or cannot be examined yet.
async fn may_hide_overlap(remote: &Remote, paths: &[DfsPath]) -> Result<bool> {
    let mut seen = BTreeSet::new();
    let with_parents = |path: &DfsPath| successors(Some(path.clone()), |path| path.split().map(|(parent, _)| parent));
    let examine = |path: DfsPath| {
        let remote = remote.clone();
        Step::asking(Kind::Request, move || async move {
            Ok(match remote.lstat(&path).await {
                Ok(attr) => attr.kind == FileKind::Symlink,
                Err(failure) => failure.wire_kind() != Some(ErrorKind::NotFound),
            })
        })
    };
    let mut walk =
        Walk::new(paths.iter().flat_map(with_parents).filter(|path| seen.insert(path.to_bytes())).map(examine));
    while let Some(may_hide) = walk.next().await? {
        if may_hide {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The number of paths before the first one that equals, contains or lies in an earlier one.
fn count_disjoint(paths: &[DfsPath]) -> usize {
    let mut earlier = BTreeSet::<Vec<u8>>::new();
    for path in paths {
        let mut prefix = path.to_bytes();
        prefix.extend((!path.is_root()).then_some(b'/'));
        let lies_in = earlier.range::<Vec<u8>, _>(..&prefix).next_back().is_some_and(|other| prefix.starts_with(other));
        if lies_in || earlier.range::<Vec<u8>, _>(&prefix..).next().is_some_and(|other| other.starts_with(&prefix)) {
            break;
        }
        earlier.insert(prefix);
    }
    earlier.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_that_overlaps_an_earlier_one_waits_for_it() {
        for (paths, expected) in [
            ("/a/b /a/bc /a/b-c /c /a/d/e", 5),
            ("/a /a-b /a/b /c", 2),
            ("/a/b /a-b /a /c", 2),
            ("/a /b /a", 2),
            ("/ /a", 1),
            ("/a /", 1),
        ] {
            let parsed: Vec<_> = paths.split(' ').map(|path| DfsPath::from_bytes(path.as_bytes()).unwrap()).collect();
            assert_eq!(count_disjoint(&parsed), expected, "{paths}");
        }
    }
}
