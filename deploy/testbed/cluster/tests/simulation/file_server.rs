//! Samba's lock tests and listings need few requests, and their cached answers hide no change.

use anyhow::ensure;
use dfs_client::{Caller, Dfs, ErrorKind, InodeId, MakeOptions, NewNode, RenameMode, SetAttr};
use dfs_cluster::Dice;
use dfs_proto::limits::READDIR_PAGE_MAX;
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};
use dfs_proto::msg::meta::DirEntry;

use crate::bed::Bed;
use crate::commits::{TWO_MOUNTS, mkdir, name};
use crate::reads::requests;

const ROOT: Caller = Caller::ROOT;

fn claim(number: u64, byte: u64, mode: LockMode) -> LockClaim {
    LockClaim {
        owner: LockOwner { space: LockSpace::Range, number },
        range: LockRange { first: byte, last: byte },
        mode,
        process: 0,
    }
}

async fn touch(dfs: &Dfs, dir: InodeId, text: &str) -> dfs_client::Result<InodeId> {
    Ok(dfs.make(&ROOT, dir, &name(text), NewNode::File, 0o644, MakeOptions::default()).await?.attr.inode)
}

async fn list(dfs: &Dfs, caller: &Caller, dir: InodeId) -> dfs_client::Result<Vec<DirEntry>> {
    // As the kernel does for its permission check.
    dfs.getattr(caller, dir).await?;
    let mut all = Vec::<DirEntry>::new();
    loop {
        let after = all.last().map_or(0, |last| last.cookie);
        let page = dfs.read_dir(caller, dir, after, READDIR_PAGE_MAX, false).await?;
        all.extend(page.entries);
        if page.end {
            return Ok(all);
        }
    }
}

#[test]
fn lock_tests_are_cached_and_hide_no_lock() {
    let run = async {
        let bed = Bed::start(TWO_MOUNTS).await?;
        let (server, mount) = (bed.client(9, true, false).await?, &bed.clients[0].dfs);
        let file = touch(&server, InodeId::ROOT, "file").await?;
        let before = requests(&bed).await;
        for byte in 0..200 {
            ensure!(server.test_lock(file, claim(0, byte, LockMode::Exclusive)).await?.is_none());
        }
        let needed = requests(&bed).await - before;
        ensure!(needed <= 20, "{needed} requests for 200 lock tests");

        let (mut dice, modes) = (Dice::new(1), [LockMode::Shared, LockMode::Exclusive]);
        for step in 0..60 {
            let holder = [&server, mount][dice.between(0, 1) as usize];
            let (session, held) = (holder.lock_session().await?, claim(1, dice.between(0, 3), modes[step % 2]));
            holder.lock(session, file, held).await?;
            for tester in [&server, mount] {
                for tested in (0..4).flat_map(|byte| modes.map(|mode| claim(0, byte, mode))) {
                    let conflicts =
                        tested.range == held.range && [tested.mode, held.mode].contains(&LockMode::Exclusive);
                    ensure!(
                        tester.test_lock(file, tested).await?.is_some() == conflicts,
                        "step {step}: {tested:?}, {held:?}"
                    );
                }
            }
            holder.unlock(session, file, held.owner, held.range).await?;
        }
        server.shutdown().await?;
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}

#[test]
fn listings_are_cached_and_hide_no_change() {
    let run = async {
        let bed = Bed::start(TWO_MOUNTS).await?;
        let (server, mount) = (bed.client(9, true, false).await?, &bed.clients[0].dfs);
        let dir = mkdir(mount, InodeId::ROOT, "large").await?;
        for number in 0..2100 {
            touch(mount, dir, &number.to_string()).await?;
        }
        for _ in 0..3 {
            list(&server, &ROOT, dir).await?;
        }
        let before = requests(&bed).await;
        for _ in 0..10 {
            touch(&server, dir, "new").await?;
            list(&server, &ROOT, dir).await?;
            server.rename(&ROOT, dir, &name("new"), dir, &name("renamed"), RenameMode::Replace).await?;
            server.unlink(&ROOT, dir, &name("renamed")).await?;
            for _ in 0..3 {
                ensure!(list(&server, &ROOT, dir).await?.len() == 2100);
            }
        }
        let needed = requests(&bed).await - before;
        ensure!(needed <= 65, "{needed} requests for 30 changes and 40 listings of three pages");

        let mut dice = Dice::new(1);
        for step in 0..120 {
            let author = [&server, &server, mount][dice.between(0, 2) as usize];
            let [from, to] = [0; 2].map(|_| dice.between(2096, 2103).to_string());
            let outcome = match dice.between(0, 5) {
                0 | 1 => touch(author, dir, &from).await.map(drop),
                2 => author.unlink(&ROOT, dir, &name(&from)).await.map(drop),
                kind => {
                    let mode = if kind == 3 { RenameMode::Exchange } else { RenameMode::Replace };
                    author.rename(&ROOT, dir, &name(&from), dir, &name(&to), mode).await.map(drop)
                }
            };
            ensure!(outcome.as_ref().err().is_none_or(|error| error.kind == ErrorKind::NotFound), "{outcome:?}");
            if dice.between(0, 1) == 0 {
                let (cached, stored) = (list(&server, &ROOT, dir).await?, list(&bed.observer, &ROOT, dir).await?);
                let is_current = cached == stored;
                ensure!(is_current, "step {step}: {:?}, not {:?}", &cached[2096..], &stored[2096..]);
            }
        }
        let user = Caller::new(1, 1, Vec::new());
        for mode in [0o755, 0o700] {
            mount.setattr(&ROOT, dir, SetAttr { mode: Some(mode), ..SetAttr::default() }, None).await?;
            list(&server, &ROOT, dir).await?;
            ensure!(list(&server, &user, dir).await.is_ok() == (mode == 0o755));
        }
        server.shutdown().await?;
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap_or_else(|error| panic!("{error:?}"));
}
