//! Runs and kills the mirror's commands between two simulated clusters, and checks the promises of `client/MIRROR.md`.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::AtomicU64;
use std::task::Poll;

use anyhow::{Context, Result, ensure};
use dfs_client::{Dfs, InodeId};
use dfs_trees::mirror::{Kind, Mirror, Mode, Records, Role, Site};

use super::ROOT;
use crate::bed::{Bed, Hardware};
use crate::history::first_names;
use crate::history::replica::{Image, read, require_equal};

/// A cluster that takes little processor time while it is idle.
pub async fn small_cluster() -> Result<Bed> {
    let mut bed = Box::pin(Bed::start_on(Hardware { datanodes: 3, disks: |_| &[], raft_slowdown: 6 }, 1)).await?;
    for client in bed.clients.drain(..) {
        client.dfs.shutdown().await?;
    }
    Ok(bed)
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command {
    Mirror(Mode),
    Promote,
}

/// The content and the hard links.
#[derive(PartialEq)]
pub struct Tree(Image, BTreeMap<String, String>);

impl Tree {
    async fn read(bed: &Bed, top: InodeId) -> Result<Tree> {
        let image = read(&bed.observer, top).await?;
        Ok(Tree(image, first_names(&bed.observer, top).await?))
    }

    fn require(&self, expected: &Tree) -> Result<()> {
        require_equal(&self.0, &expected.0).and(require_equal(&self.1, &expected.1))
    }
}

/// The same path in two clusters.
pub struct Pair<'a> {
    pub source: &'a Bed,
    pub target: &'a Bed,
    pub path: &'a str,
}

impl<'a> Pair<'a> {
    pub fn reversed(&self) -> Pair<'a> {
        Pair { source: self.target, target: self.source, path: self.path }
    }

    /// Returns the bytes sent.
    pub async fn run(&self, command: Command) -> Result<u64> {
        self.run_for(command, u64::MAX).await?.context("the command did not end")
    }

    /// Returns whether the command ended before the kill.
    pub async fn kill_after(&self, command: Command, polls: u64) -> Result<bool> {
        let has_ended = self.run_for(command, polls).await?.is_some();
        self.check_copy().await.map(|_| has_ended)
    }

    async fn run_for(&self, command: Command, polls: u64) -> Result<Option<u64>> {
        self.run_in_two(command, polls, async { Ok(0) }).await
    }

    /// After `polls`, the command waits for `pause`, which returns the further polls until the kill.
    pub async fn run_in_two(
        &self,
        command: Command,
        polls: u64,
        pause: impl Future<Output = Result<u64>>,
    ) -> Result<Option<u64>> {
        let (from, to) = (self.source.client(50, false, false).await?, self.target.client(50, false, false).await?);
        let (source, target, sent_bytes) = (&self.site(&from).await?, &self.site(&to).await?, AtomicU64::new(0));
        let mirror =
            Mirror { source, target, keep: None, on_removed: &|_, _| {}, allow_late: false, sent_bytes: &sent_bytes };
        let mut work = Box::pin(async {
            match command {
                Command::Mirror(mode) => mirror.run(mode).await.map(drop),
                Command::Promote => target.promote().await,
            }
        });
        let mut outcome = poll_at_most(&mut work, polls).await;
        if outcome.is_none()
            && let further @ 1.. = pause.await?
        {
            outcome = poll_at_most(&mut work, further).await;
            // The last request arrives.
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        if outcome.is_none() {
            // The buffered writes and the lock end with the session.
            let heir = self.target.client_with(51, 250, Default::default()).await?;
            heir.close_crashed_session(to.lock_session().await?).await?;
            if let Some(junction) = heir.list_junctions().await?.first() {
                let heir = self.target.group_client(250, Default::default()).await?;
                heir.close_crashed_session(to.lock_session_for(junction.target).await?).await?;
                heir.shutdown().await?;
            }
            heir.shutdown().await?;
        }
        drop(work);
        let closed = from.shutdown().await.and(to.shutdown().await);
        Ok(outcome.map(|outcome| outcome.and(closed)).transpose()?.map(|()| sent_bytes.into_inner()))
    }

    /// Runs a command, after which both trees must be equal and no surplus snapshot may be left.
    pub async fn complete(&self, command: Command) -> Result<u64> {
        let (sent_bytes, wanted) = (self.run(command).await?, self.tree_of(self.source).await?);
        let (source, target) = (self.records(self.source).await?, self.records(self.target).await?);
        Tree::read(self.target, target.newest_copy().context("no copy")?.snapshot.root()).await?.require(&wanted)?;
        ensure!(source.role() == Role::Source && source.of_kind(Kind::Sent).count() == 1);
        ensure!(target.markers().count() == 0 && target.of_kind(Kind::Copy).count() <= 2);
        Ok(sent_bytes)
    }

    pub async fn promote(&self) -> Result<()> {
        let copy = self.check_copy().await?.context("there is no copy to promote")?;
        self.run(Command::Promote).await?;
        ensure!(self.run(Command::Mirror(Mode::Run)).await.is_err(), "the mirror accepts a promoted target");
        self.tree_of(self.target).await?.require(&copy).context("the promoted tree")
    }

    /// The newest copy equals the source's snapshot of its pass.
    pub async fn check_copy(&self) -> Result<Option<Tree>> {
        let (source, target) = (self.records(self.source).await?, self.records(self.target).await?);
        let Some(copy) = target.newest_copy() else { return Ok(None) };
        let sent = source.of_kind(Kind::Sent).chain(source.of_kind(Kind::Copy)).find(|sent| sent.pass == copy.pass);
        let wanted = Tree::read(self.source, sent.context("the source lacks the base")?.snapshot.root()).await?;
        Tree::read(self.target, copy.snapshot.root()).await?.require(&wanted).context("the newest copy")?;
        Ok(Some(wanted))
    }

    pub async fn has_in_a_snapshot(&self, tree: &Tree) -> Result<bool> {
        let records = self.records(self.target).await?;
        for record in records.of_kind(Kind::Saved).chain(records.of_kind(Kind::Copy)) {
            if Tree::read(self.target, record.snapshot.root()).await? == *tree {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub async fn remove_saved(&self) -> Result<()> {
        for saved in self.records(self.target).await?.of_kind(Kind::Saved) {
            self.target.observer.delete_snapshot(&ROOT, &saved.snapshot).await?;
        }
        Ok(())
    }

    pub async fn tree_of(&self, bed: &Bed) -> Result<Tree> {
        Tree::read(bed, bed.observer.resolve(&ROOT, self.path).await?.inode).await
    }

    pub async fn records(&self, bed: &Bed) -> Result<Records> {
        Ok(self.site(&bed.observer).await?.records().await?)
    }

    async fn site(&self, dfs: &Dfs) -> Result<Site> {
        Ok(Site::open(dfs, self.path.as_bytes()).await?)
    }
}

/// Returns `None` as soon as the last of these polls has left the future pending.
pub async fn poll_at_most<F: Future>(future: &mut Pin<Box<F>>, mut polls: u64) -> Option<F::Output> {
    let poll = |context: &mut std::task::Context<'_>| {
        polls -= 1;
        match future.as_mut().poll(context) {
            Poll::Pending if polls == 0 => Poll::Ready(None),
            polled => polled.map(Some),
        }
    };
    std::future::poll_fn(poll).await
}
