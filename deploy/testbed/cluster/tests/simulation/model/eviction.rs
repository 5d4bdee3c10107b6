//! The administrator finds the holder of a lock, and evicts it while it has unsynced data.

use anyhow::{Result, ensure};
use dfs_client::OpenMode;
use dfs_proto::msg::clients::PendingChanges;

use super::hand_over::CLAIM;
use super::plan::Feature;
use super::state::{Version, content};
use super::{ROOT, World};

const MACHINE: u64 = 87;

impl World {
    pub async fn evict_client(&mut self) -> Result<()> {
        let Some(file) = self.user.state.tree.files.keys().next_back().copied() else { return Ok(()) };
        let ((path, before), added) = (self.user.current(file), content(!self.user.number, 3000));
        let (admin, client) = (self.user.admin.clone(), self.bed.client(MACHINE, true, true).await?);
        let handle = client.open_file(&ROOT, &path, OpenMode::WRITE).await?;
        let (session, inode) = (client.lock_session().await?, handle.inode());
        // Another owner's test is cached, and must see the lock all the same.
        let mut rival = CLAIM;
        rival.owner.number += 1;
        ensure!(client.test_lock(inode, rival).await?.is_none(), "the file is already locked");
        client.lock(session, inode, CLAIM).await?;
        ensure!(client.test_lock(inode, rival).await?.is_some(), "a cached lock test hides the lock");
        let listed = admin.admin().locks(Some(inode)).await?.locks;
        ensure!(matches!(&listed[..], [lock] if (lock.session, lock.claim) == (session, CLAIM)), "{listed:?}");

        handle.write(before.bytes.len() as u64, added.clone()).await?;
        let eviction = admin.admin().evict(session).await?;
        ensure!(eviction.changes == PendingChanges::Stored && eviction.has_ended, "{eviction:?}");
        ensure!(!client.holds_session(session).await?, "the client still relies on its locks");
        ensure!(admin.test_lock(inode, CLAIM).await?.is_none(), "the lock has outlived its session");
        handle.close().await?;
        client.shutdown().await?;

        let after = Version { bytes: [before.bytes, added].concat().into(), directory: before.directory };
        self.user.change(Feature::Evictions, file, Some(after), async |_| Ok(())).await?;
        self.user.read(file).await
    }
}
