//! Mirrors random trees between a cluster with junctions and one without.

use anyhow::{Context, Result};
use dfs_client::{Dfs, FileKind, Name};
use dfs_cluster::Dice;

use super::pair::Pair;
use super::{FAILBACK, RESET, ROOT, RUN, at, start, stop};
use crate::history::{TREE, change_something};

#[test]
fn random_trees_with_junctions_survive_killed_passes_failovers_and_failbacks() {
    crate::in_virtual_time(Box::pin(random_trees())).unwrap();
}

async fn random_trees() -> Result<()> {
    let (mut beds, mut dice) = (start().await?, Dice::new(1));
    Box::pin(beds[0].add_group(1)).await?;
    let (mut pair, east) = (Pair { source: &beds[0], target: &beds[1], path: TREE }, &beds[0].observer);
    for round in 0_usize..std::env::var("DFS_MIRROR_ROUNDS").map_or(Ok(7), |text| text.parse())? {
        let command = if round > 0 && round.is_multiple_of(3) { FAILBACK } else { RUN };
        if command == FAILBACK {
            pair.promote().await?;
            pair = pair.reversed();
        }
        if round % 6 < 3 {
            replace_by_junction(east, ["a", "b", "c"][round % 3]).await?;
        }
        for _ in 0..40 {
            change_something(&pair.source.observer, &mut dice).await?;
        }
        let polls = dice.between(1, 400);
        let pass = async {
            pair.kill_after(command, polls).await?;
            pair.complete(command).await
        };
        let outcome = match Box::pin(pass).await {
            Err(error) if is_conflict(&error.to_string()) => {
                println!("round {round}: {error}");
                pair.check_copy().await?;
                for junction in east.list_junctions_below(&ROOT, east.resolve(&ROOT, TREE).await?.inode).await? {
                    let (parent, name) = east.parent_and_name(&ROOT, at(str::from_utf8(&junction.path)?)).await?;
                    east.remove_tree(&ROOT, parent, &name).await?;
                }
                pair.complete(RESET).await
            }
            outcome => outcome,
        };
        outcome.with_context(|| format!("round {round}"))?;
        pair.remove_saved().await?;
    }
    stop(beds).await
}

fn is_conflict(error: &str) -> bool {
    error.contains("a junction of the target") || error.contains("a junction at the target")
}

async fn replace_by_junction(dfs: &Dfs, text: &str) -> Result<()> {
    let (top, name) = (dfs.resolve(&ROOT, TREE).await?.inode, Name::new(text)?);
    match dfs.lookup(&ROOT, top, &name).await {
        Ok(old) if old.kind == FileKind::Directory => dfs.remove_tree(&ROOT, top, &name).await?,
        Ok(_) => _ = dfs.unlink(&ROOT, top, &name).await?,
        Err(_) => {}
    }
    crate::junctions::add(dfs, top, text).await.map(drop)
}
