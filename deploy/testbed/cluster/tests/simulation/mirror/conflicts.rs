//! Another client changes attributes in the target that the running pass also sets.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_client::{Dfs, InodeId, SetAttr, XattrMode, XattrName, XattrValue};
use tokio::time::sleep;

use super::pair::Pair;
use super::{RESET, ROOT, RUN, at, start, stop};
use crate::history::TREE;

const FOREIGN_MODE: u16 = 0o705;
const PATHS: [&str; 3] = ["d", "d/kept", "d/rewritten"];

#[test]
fn a_pass_undoes_no_change_of_attributes() {
    crate::in_virtual_time(Box::pin(changed_during_a_pass(false, 3))).unwrap();
}

#[test]
fn a_pass_undoes_no_change_of_attributes_in_a_junction() {
    crate::in_virtual_time(Box::pin(changed_during_a_pass(true, 17))).unwrap();
}

async fn set_mode(dfs: &Dfs, inode: InodeId, mode: u16) -> Result<()> {
    Ok(dfs.setattr(&ROOT, inode, SetAttr { mode: Some(mode), ..SetAttr::default() }, None).await.map(drop)?)
}

/// Each round changes one attribute after more steps of the pass. Some rounds kill the pass after that.
async fn changed_during_a_pass(has_junction: bool, stride: usize) -> Result<()> {
    let mut beds = start().await?;
    if has_junction {
        Box::pin(beds[1].add_group(1)).await?;
        crate::junctions::add(&beds[1].observer, beds[1].observer.resolve(&ROOT, TREE).await?.inode, "d").await?;
    }
    let pair = Pair { source: &beds[0], target: &beds[1], path: TREE };
    let (source, target) = (&beds[0].observer, &beds[1].observer);
    let (name, foreign) = (XattrName::new("user.note")?, XattrValue::new("foreign")?);
    source.mkdir_all(&ROOT, at("d"), 0o755).await?;
    for path in &PATHS[1..] {
        source.write_file(&ROOT, at(path), "first".into()).await?;
    }
    for (round, polls) in (1_u64..).step_by(stride).enumerate() {
        pair.complete(RESET).await.with_context(|| format!("round {round}"))?;
        pair.remove_saved().await?;
        source.write_file(&ROOT, at("d/rewritten"), polls.to_string().into()).await?;
        for path in PATHS {
            set_mode(source, source.resolve(&ROOT, at(path)).await?.inode, [0o750, 0o770][round % 2]).await?;
        }
        let (path, sets_mode, is_killed) = (PATHS[round % 3], round.is_multiple_of(2), round % 5 < 2);
        let (inode, mut has_changed) = (target.resolve(&ROOT, at(path)).await?.inode, false);
        let change = async {
            // The requests in flight arrive first.
            sleep(Duration::from_millis(100)).await;
            match sets_mode {
                true => set_mode(target, inode, FOREIGN_MODE).await?,
                false => _ = target.set_xattr(&ROOT, inode, &name, foreign.clone(), XattrMode::Set).await?,
            }
            has_changed = true;
            Ok(if is_killed { 0 } else { u64::MAX })
        };
        let first = Box::pin(pair.run_in_two(RUN, polls, change)).await;
        if !has_changed {
            ensure!(first?.is_some() && polls > 50, "the pass has only {polls} steps");
            break;
        }
        let second = pair.run(RUN).await;
        let is_kept = match sets_mode {
            true => target.getattr(&ROOT, inode).await?.mode == FOREIGN_MODE,
            false => target.get_xattr(&ROOT, inode, &name).await.is_ok(),
        };
        ensure!(is_kept && second.is_err(), "`{path}` after {polls} steps: {first:?}, {second:?}");
        pair.check_copy().await?;
    }
    stop(beds).await
}
