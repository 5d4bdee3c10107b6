//! A cluster frees its dead data while snapshots roll and the trash is on.
//!
//! Each round overwrites a tenth of a database, unpacks a tree, removes most of the previous tree, and appends to a
//! rotating log. It then takes a snapshot and removes the oldest one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use dfs_client::admin::Trash;
use dfs_client::{Caller, Dfs, InodeId, Name, OpenMode, RenameMode};
use dfs_proto::FileKind;
use dfs_proto::msg::history::present;
use tokio::time::{Instant, sleep};

use crate::buckets::on_a_cluster;

const ROOT: Caller = Caller::ROOT;

const ROUNDS: usize = 30;
const SNAPSHOTS_KEPT: usize = 2;
const ROUNDS_PER_LOG: usize = 4;

const DATABASE: &str = "/database";
const PAGES: usize = 512;
const PAGE_BYTES: usize = 16 << 10;
const TREE_FILES: usize = 12;
const FILE_BYTES: usize = 24 << 10;

/// Longer than a client keeps an idle chunk open. All times are virtual.
const PAUSE: Duration = Duration::from_secs(5);
const SETTLED: Duration = Duration::from_secs(180);

/// The content of the files outside the trash, by path.
type Files = BTreeMap<String, Bytes>;

#[test]
fn rolling_snapshots_and_the_trash_leave_at_most_twice_the_needed_data() {
    on_a_cluster(async |bed| {
        let mut cluster = Ageing { dfs: &bed.observer, files: Files::new(), snapshots: VecDeque::new(), random: 1 };
        cluster.dfs.admin().set_trash(Trash { keep_s: 10, min_age_s: 0 }).await?;
        cluster.put(DATABASE.into(), PAGES * PAGE_BYTES).await?;
        for round in 0..ROUNDS {
            cluster.overwrite_database().await?;
            cluster.replace_tree(round).await?;
            cluster.write_log(round).await?;
            cluster.roll_snapshots(round).await?;
            sleep(PAUSE).await;
            if round % 10 == 5 {
                cluster.check_contents().await?;
            }
        }
        let end = Instant::now() + SETTLED;
        while let Err(error) = cluster.check_space().await {
            ensure!(Instant::now() < end, "after {SETTLED:?}: {error:#}");
            sleep(2 * PAUSE).await;
        }
        cluster.check_contents().await?;
        let report = cluster.dfs.admin().fsck(InodeId::ROOT).await?;
        ensure!(report.problems.is_empty(), "fsck reports {:?}", report.problems);
        Ok(())
    });
}

struct Ageing<'a> {
    dfs: &'a Dfs,
    files: Files,
    /// Each snapshot's name and files, oldest first.
    snapshots: VecDeque<(Name, Files)>,
    random: u64,
}

impl Ageing<'_> {
    async fn overwrite_database(&mut self) -> Result<()> {
        let file = self.dfs.open_file(&ROOT, DATABASE, OpenMode::READ_WRITE).await?;
        let mut content = self.files[DATABASE].to_vec();
        for _ in 0..PAGES / 10 {
            let (at, page) = (self.next_random() as usize % PAGES * PAGE_BYTES, self.random_bytes(PAGE_BYTES));
            content[at..at + PAGE_BYTES].copy_from_slice(&page);
            file.write(at as u64, page).await?;
        }
        file.sync().await?;
        self.files.insert(DATABASE.into(), content.into());
        Ok(file.close().await?)
    }

    /// The first file of each tree stays, and keeps its chunk in use.
    async fn replace_tree(&mut self, round: usize) -> Result<()> {
        self.dfs.mkdir_all(&ROOT, format!("/tree{round}"), 0o755).await?;
        for number in 0..TREE_FILES {
            self.put(format!("/tree{round}/{number}"), FILE_BYTES).await?;
            if round > 0 && number > 0 {
                let path = format!("/tree{}/{number}", round - 1);
                let (parent, name) = self.dfs.parent_and_name(&ROOT, &path).await?;
                self.dfs.unlink(&ROOT, parent, &name).await?;
                self.files.remove(&path);
            }
        }
        Ok(())
    }

    async fn write_log(&mut self, round: usize) -> Result<()> {
        if round.is_multiple_of(ROUNDS_PER_LOG) {
            if let Some(content) = self.files.remove("/log") {
                let (from, to) = (Name::new("log")?, Name::new("log.1")?);
                self.dfs.rename(&ROOT, InodeId::ROOT, &from, InodeId::ROOT, &to, RenameMode::Replace).await?;
                self.files.insert("/log.1".into(), content);
            }
            self.put("/log".into(), 0).await?;
        }
        let (file, lines) =
            (self.dfs.open_file(&ROOT, "/log", OpenMode::READ_WRITE).await?, self.random_bytes(FILE_BYTES));
        let content = [&self.files["/log"][..], &lines[..]].concat();
        self.files.insert("/log".into(), content.into());
        file.append(lines).await?;
        Ok(file.close().await?)
    }

    async fn roll_snapshots(&mut self, round: usize) -> Result<()> {
        let name = Name::new(format!("round{round}").as_str())?;
        self.dfs.admin().take_snapshot(&name).await?;
        self.snapshots.push_back((name, self.files.clone()));
        if self.snapshots.len() > SNAPSHOTS_KEPT
            && let Some((oldest, _)) = self.snapshots.pop_front()
        {
            self.dfs.admin().remove_snapshot(&oldest).await?;
        }
        Ok(())
    }

    async fn check_contents(&self) -> Result<()> {
        for (root, files) in self.trees() {
            for (path, content) in files {
                let found = self.dfs.read_file(&ROOT, format!("{root}{path}")).await?;
                ensure!(found == *content, "{root}{path} has the wrong content");
            }
        }
        Ok(())
    }

    /// The data that is needed includes the trash, also as it was in each snapshot.
    async fn check_space(&self) -> Result<()> {
        let database = self.dfs.resolve(&ROOT, DATABASE).await?.inode;
        let (mut chunks, mut sizes, mut pages) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::<&[u8]>::new());
        for (root, files) in self.trees() {
            pages.extend(files[DATABASE].chunks(PAGE_BYTES));
            let mut walk = self.dfs.walk(&ROOT, &self.dfs.resolve(&ROOT, format!("{root}/")).await?);
            while let Some(entry) = walk.next().await? {
                if entry.attr.kind != FileKind::File {
                    continue;
                }
                let info = self.dfs.admin().file_info(entry.attr.inode).await?;
                chunks.extend(info.chunks.iter().map(|info| (info.chunk, u64::from(info.len))));
                // The other files only grow, so their longest version contains all others.
                let size = sizes.entry(present(entry.attr.inode)).or_insert(0);
                *size = entry.attr.size_bytes.max(*size);
            }
        }
        sizes.remove(&database).context("the walk has missed the database")?;
        let all_chunks = self.dfs.admin().status_any().await?.counts.chunks;
        ensure!(all_chunks == chunks.len() as u64, "only {} of {all_chunks} chunks are in use", chunks.len());
        let stored: u64 = chunks.values().sum();
        let needed = sizes.values().sum::<u64>() + (pages.len() * PAGE_BYTES) as u64;
        ensure!(stored <= 2 * needed, "the chunks have {stored} bytes, but files and snapshots need only {needed}");
        Ok(())
    }

    /// The present files and those of each snapshot, with the prefix of their paths.
    fn trees(&self) -> impl Iterator<Item = (String, &Files)> {
        let snapshots = self.snapshots.iter().map(|(name, files)| (format!("/.snapshots/{name}"), files));
        snapshots.chain([(String::new(), &self.files)])
    }

    async fn put(&mut self, path: String, len: usize) -> Result<()> {
        let content = self.random_bytes(len);
        self.dfs.write_file(&ROOT, &path, content.clone()).await?;
        self.files.insert(path, content);
        Ok(())
    }

    fn random_bytes(&mut self, len: usize) -> Bytes {
        self.next_random().to_le_bytes().repeat(len / 4).into()
    }

    fn next_random(&mut self) -> u32 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.random >> 32) as u32
    }
}
