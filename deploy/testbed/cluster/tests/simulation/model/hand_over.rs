//! A mount's client passes its state to a successor, with unsynced data, a lock and an open file that has no name.

use anyhow::{Result, ensure};
use dfs_client::api::restart::{SavedClient, SavedHandle};
use dfs_client::{ErrorKind, File, InodeId, OpenMode};
use dfs_proto::msg::locks::{LockClaim, LockMode, LockOwner, LockRange, LockSpace};

use super::plan::Feature;
use super::state::{Version, content};
use super::{ROOT, World};
use crate::bed::ip;
use crate::faults::part;

const OWNER: LockOwner = LockOwner { space: LockSpace::Range, number: 2 };
pub const CLAIM: LockClaim = LockClaim { owner: OWNER, range: LockRange::ALL, mode: LockMode::Exclusive, process: 0 };
const KEY: u64 = 290;
/// The old client has a machine of its own, because cutting that off stands for the end of its process.
const OLD_MACHINE: u64 = 90;

impl World {
    /// Each client appends to the newest file of the model, through the same handle.
    pub async fn hand_client_over(&mut self) -> Result<()> {
        let Some(file) = self.user.state.tree.files.keys().next_back().copied() else { return Ok(()) };
        let ((path, before), added) = (self.user.current(file), content(!self.user.number, 6000));
        let (admin, end) = (self.user.admin.clone(), before.bytes.len() as u64);
        let options = || dfs_client::Options { cache_metadata: true, write_behind: true, ..Default::default() };

        let old = self.bed.client_with(OLD_MACHINE, KEY, options()).await?;
        old.write_file(&ROOT, "/unlinked", content(0, 0)).await?;
        let handles = [
            old.open_file(&ROOT, &path, OpenMode::WRITE).await?,
            old.open_file(&ROOT, "/unlinked", OpenMode::READ_WRITE).await?,
        ];
        self.user.delete_in(InodeId::ROOT, |name| name == "unlinked").await?;
        let (session, inode) = (old.lock_session().await?, handles[0].inode());
        old.lock(session, inode, CLAIM).await?;
        handles[0].write(end, added.slice(..3000)).await?;
        handles[1].write(0, added.clone()).await?;
        let state = serde_json::to_vec(&(old.save_client().await?, handles.each_ref().map(File::save_handle)))?;
        part(&self.bed, &[ip(3, OLD_MACHINE)], &self.bed.machines(), true, true);
        drop((handles, old));

        let new = self.bed.client_with(OLD_MACHINE + 1, KEY, options()).await?;
        let (client, handles): (SavedClient, [SavedHandle; 2]) = serde_json::from_slice(&state)?;
        let [named, unlinked] = new.restore_client(client, || handles.map(|saved| new.restore_handle(saved)));
        let (named, unlinked) = (named?, unlinked?);
        named.write(end + 3000, added.slice(3000..)).await?;
        named.sync().await?;
        ensure!(unlinked.read(0, 2 * added.len()).await? == added, "the file without a name has lost its data");
        let rival = admin.lock(admin.lock_session().await?, inode, CLAIM).await;
        ensure!(
            rival.as_ref().is_err_and(|error| error.kind == ErrorKind::WouldBlock),
            "another client's lock gave {rival:?}"
        );
        new.unlock(session, inode, OWNER, LockRange::ALL).await?;
        named.close().await?;
        unlinked.close().await?;
        new.shutdown().await?;
        self.bed.fabric.mend_all();

        let after = Version { bytes: [before.bytes, added].concat().into(), directory: before.directory };
        self.user.change(Feature::HandOvers, file, Some(after), async |_| Ok(())).await?;
        self.user.read(file).await
    }
}
