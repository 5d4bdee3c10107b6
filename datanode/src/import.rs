//! Writes the replicas of a full backup into a stopped datanode.
//!
//! The volumes must be usable, and may hold only replicas with the import's epoch. Each chunk arrives in order, and
//! becomes a replica only when it is complete and synced.

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use dfs_proto::{ChunkId, Epoch, FrameHeader};

use crate::config::Config;
use crate::store::{Incoming, Store, forget_unused_default_volume};

/// The frame size that clients use for large writes.
const FRAME_BYTES: usize = 16 << 10;
const FRAMES_PER_WRITE: usize = 64;

pub struct Import {
    /// The replica that is being written.
    current: Option<Incoming>,
    store: Store,
    epoch: Epoch,
}

impl Import {
    /// Creates and locks the datanode's directories. They may have only the replicas of an import with the same epoch.
    pub fn open(config: &Config, epoch: Epoch) -> anyhow::Result<Import> {
        config.check()?;
        forget_unused_default_volume(config).context("cannot check whether the default volume is unused")?;
        let store = Store::open(&Config { must_exist: false, ..config.clone() })?;
        store.scan();
        for volume in store.volume_status() {
            if let Some(reason) = volume.failed {
                bail!(
                    "the volume {} cannot be used: {reason}; correct that, or move the data directory of {} and the \
                     contents of its volumes away",
                    volume.path,
                    config.name
                );
            }
        }
        let mut sealed = store.usable_volumes().into_iter().flat_map(|volume| store.chunks.sealed_on(volume));
        ensure!(
            sealed.all(|(_, chunk)| store.get(chunk).is_some_and(|replica| replica.epoch == epoch))
                && store.chunks.unsealed(None, usize::MAX).iter().all(|replica| replica.epoch == epoch),
            "{} has replicas that are not from this backup; move its data directory and the contents of its volumes away",
            config.name
        );
        drop(sealed);
        store.forget_forming().context("cannot remove the record of the earlier cluster")?;
        Ok(Import { current: None, store, epoch })
    }

    pub fn has(&self, chunk: ChunkId, len: u32) -> bool {
        self.store.check(chunk).is_ok() && self.store.has_sealed(chunk, self.epoch, len)
    }

    /// Writes the next bytes of a chunk of `len` bytes. The replica is durable once its last byte is written.
    pub fn write(&mut self, chunk: ChunkId, len: u32, offset: u32, bytes: &Bytes) -> anyhow::Result<()> {
        let mut incoming = match self.current.take() {
            None if offset == 0 => self.store.begin_copy(chunk, self.epoch, len)?,
            current => {
                current.filter(|it| (it.chunk, it.have()) == (chunk, offset)).context("the data is out of order")?
            }
        };
        let frame = |(data, at): (&[u8], u32)| (FrameHeader::new(chunk, at, data), bytes.slice_ref(data));
        let frames: Vec<_> = bytes.chunks(FRAME_BYTES).zip((offset..).step_by(FRAME_BYTES)).map(frame).collect();
        for batch in frames.chunks(FRAMES_PER_WRITE) {
            self.store.copy_frames(&mut incoming, batch)?;
        }
        if incoming.have() == len {
            return Ok(self.store.publish(incoming)?);
        }
        self.current = Some(incoming);
        Ok(())
    }
}
