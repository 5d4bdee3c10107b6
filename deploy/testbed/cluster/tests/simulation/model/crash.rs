//! A mount dies with synced changes in its session's journal, and with a lock and a nameless file that its successor keeps.

use anyhow::{Result, ensure};
use dfs_client::{Caller, ErrorKind, InodeId, NewFile, OpenMode, Options};

use super::World;
use super::hand_over::CLAIM;
use crate::bed::ip;
use crate::commits::mkdir;
use crate::faults::part;
use crate::sharing::saver::Saver;

const KEY: u64 = 292;
const MACHINE: u64 = 92;

impl World {
    pub async fn crash_client(&mut self) -> Result<()> {
        let options = || Options { cache_metadata: true, write_behind: true, ..Options::default() };
        let (old, admin) = (self.bed.client_with(MACHINE, KEY, options()).await?, self.user.admin.clone());
        let session = old.lock_session().await?;
        let mut saver = Saver::new(old, mkdir(&admin, InodeId::ROOT, "saved").await?, self.user.number);
        saver.link_temporary("locked").await?;
        let locked = saver.files["locked"].1.inode;
        saver.dfs.lock(session, locked, CLAIM).await?;
        let nameless =
            saver.dfs.create_temporary(&Caller::ROOT, InodeId::ROOT, NewFile::default(), OpenMode::WRITE).await?;
        nameless.write(0, "nameless".into()).await?;
        nameless.sync().await?;
        // No removals, which would put files into the model's trash.
        for number in 0..24 {
            let file = (number % 20).to_string();
            saver.write_and_sync(&file).await?;
            saver.rewrite(&file).await?;
        }
        part(&self.bed, &[ip(3, MACHINE)], &self.bed.machines(), true, true);

        let new = self.bed.client_with(MACHINE + 1, KEY, options()).await?;
        saver.dfs = new.clone();
        let held = new.hold_files_open(vec![nameless.inode()]).await;
        new.inherit_locks(session, &[]).await?;
        new.close_crashed_session(session).await?;
        let kept = new.reopen(&Caller::ROOT, nameless.inode(), OpenMode::READ).await?;
        ensure!(kept.read(0, 9).await? == "nameless", "a nameless file has changed in a crash");
        drop((kept, held));
        saver.check(&admin).await?;
        let rival = admin.lock(admin.lock_session().await?, locked, CLAIM).await;
        ensure!(
            rival.as_ref().is_err_and(|error| error.kind == ErrorKind::WouldBlock),
            "another client's lock gave {rival:?}"
        );
        new.shutdown().await?;
        self.bed.fabric.mend_all();
        self.user.delete_in(InodeId::ROOT, |name| name == "saved").await
    }
}
