//! Datanodes compress replicas a second after their seal, so all other steps meet both forms.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;

use anyhow::{Result, bail, ensure};
use dfs_proto::msg::compression::{CompressionReply, CompressionRequest};

use super::World;
use super::checks::disks::Replicas;
use super::checks::eventually;
use super::plan::Feature;

/// Where a compressed chunk file has its table and its blocks, according to datanode/FORMAT.md.
pub fn stored_range(file: &File) -> Result<Option<Range<u64>>> {
    let number = |at| {
        let mut bytes = [0; 4];
        file.read_exact_at(&mut bytes, at).map(|()| u64::from(u32::from_le_bytes(bytes)))
    };
    Ok(if number(8)? & 0xffff == 2 { Some(4096 + 64 * number(1024)?..number(1032)?) } else { None })
}

impl World {
    /// The leader's figure equals what the disks have, which is nothing while the setting is off.
    pub async fn check_compression(&mut self) -> Result<()> {
        let count = eventually(async || {
            let mut sizes = Vec::new();
            for replica in Replicas::list(&self.bed)?.0 {
                sizes.extend(stored_range(&File::open(replica.path)?)?.map(|range| range.end - range.start));
            }
            let reply = self.bed.observer.ask_leader(CompressionRequest::Total).await?;
            let CompressionReply::Total(saving) = reply else { bail!("{reply:?}") };
            ensure!(saving.stored_bytes == sizes.iter().sum::<u64>(), "{saving:?}, but the disks have {sizes:?}");
            Ok(sizes.len())
        })
        .await?;
        ensure!(count == 0 || self.features.contains(&Feature::Compression), "{count} replicas are compressed");
        self.user.exercised.extend(vec![Feature::Compression; count]);
        Ok(())
    }
}
