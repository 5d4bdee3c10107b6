//! Moves between metadata groups that are interrupted, or whose source changes.

use std::collections::BTreeSet;
use std::future::pending;

use anyhow::{Result, ensure};
use dfs_client::{Caller, Dfs, InodeId, Name, SetAttr};
use dfs_proto::msg::groups::GroupId;
use dfs_trees::moving::Move;
use tokio::time::{Instant, sleep};

use crate::groups::run;

const ROOT: Caller = Caller::ROOT;

/// The moments of a move at which each event strikes.
const MOMENTS: u32 = 24;

/// Creates `/NAME/dir/file`, and returns the name and the file.
async fn tree(dfs: &Dfs, name: String) -> Result<(Name, InodeId)> {
    dfs.mkdir_all(&ROOT, format!("/{name}/dir"), 0o755).await?;
    let file = dfs.write_file(&ROOT, format!("/{name}/dir/file"), "data".into()).await?;
    Ok((Name::new(name)?, file.inode))
}

async fn move_tree(dfs: &Dfs, name: &Name, to: InodeId, stop: impl Future<Output = ()>) -> bool {
    let one = Move { dfs, caller: &ROOT, from: (InodeId::ROOT, name), to: (to, name), replaces: false };
    Box::pin(one.run(stop)).await.is_ok()
}

/// The size of the file in the source and in the destination.
async fn sizes(dfs: &Dfs, name: &Name) -> [Option<u64>; 2] {
    let size = async |top| dfs.resolve(&ROOT, format!("{top}/{name}/dir/file")).await.ok().map(|attr| attr.size_bytes);
    [size("").await, size("/far").await]
}

#[test]
fn a_move_leaves_no_partial_copy_and_loses_no_concurrent_change() {
    run(async |bed| {
        bed.observer.admin().set_trash(Default::default()).await?;
        bed.add_group(1).await?;
        let (dfs, other, group) = (&bed.client(7, false, false).await?, &bed.observer, GroupId::new(1).unwrap());
        let far = other.admin().add_junction(&ROOT, InodeId::ROOT, &Name::new("far")?, group, 0o755, 0).await?.inode;
        let mut duration = std::time::Duration::ZERO;
        for name in ["cold", "warm"] {
            let ((name, _), start) = (tree(dfs, name.into()).await?, Instant::now());
            ensure!(move_tree(dfs, &name, far, pending()).await);
            duration = start.elapsed();
        }
        let (mut stopped, mut changed) = (BTreeSet::new(), BTreeSet::new());
        for moment in 0..MOMENTS {
            let wait = || sleep(duration * moment / MOMENTS);
            let (name, _) = tree(dfs, format!("stopped{moment}")).await?;
            move_tree(dfs, &name, far, wait()).await;
            let found = sizes(other, &name).await;
            let has_copy = other.lookup(&ROOT, far, &name).await.is_ok();
            ensure!(found[usize::from(has_copy)] == Some(4), "{name}: {found:?}");
            stopped.insert(has_copy);

            let (name, file) = tree(dfs, format!("changed{moment}")).await?;
            let change = async {
                wait().await;
                let grown =
                    other.setattr(&ROOT, file, SetAttr { size_bytes: Some(9), ..SetAttr::default() }, None).await;
                // A removed inode exists until the leader reclaims it.
                grown.is_ok_and(|attr| attr.nlink == 1)
            };
            if let (is_moved, true) = tokio::join!(move_tree(dfs, &name, far, pending()), change) {
                let found = sizes(other, &name).await;
                ensure!(found[usize::from(is_moved)] == Some(9), "{name}: {found:?}");
                changed.insert(found[1]);
            }
        }
        ensure!(
            stopped.len() == 2 && changed.contains(&None) && changed.contains(&Some(4)),
            "a phase was missed: {stopped:?} {changed:?}"
        );
        let left = other.read_dir(&ROOT, far, 0, 100, false).await?.entries;
        ensure!(left.iter().all(|entry| !entry.name.as_bytes().starts_with(b".")), "{left:?}");
        Ok(())
    });
}
