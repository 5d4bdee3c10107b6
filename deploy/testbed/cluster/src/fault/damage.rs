//! Corrupts replicas on disk. These faults have no undo, because the tests check that the cluster repairs the damage.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::audit::DiskReplica;
use crate::dice::Dice;

/// The ways in which a disk can corrupt a file.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Damage {
    /// One bit of the data.
    FlippedBit,
    /// One bit of an index entry.
    FlippedIndexBit,
    /// 512 bytes of the data that read as zeros.
    ZeroedSector,
    /// The end is missing.
    Truncated,
    /// The file has extra bytes after its end.
    Grown,
}

impl Damage {
    pub const ALL: [Damage; 5] =
        [Damage::FlippedBit, Damage::FlippedIndexBit, Damage::ZeroedSector, Damage::Truncated, Damage::Grown];

    pub fn text(self) -> &'static str {
        match self {
            Damage::FlippedBit => "a flipped bit",
            Damage::FlippedIndexBit => "a flipped bit in the index",
            Damage::ZeroedSector => "a zeroed sector",
            Damage::Truncated => "the end cut off",
            Damage::Grown => "garbage behind the end",
        }
    }
}

/// The offsets of a chunk file's index and data, and the size of an index entry, from datanode/FORMAT.md.
pub(super) const INDEX_START: u64 = 4096;
pub(super) const ENTRY_BYTES: u64 = 64;
pub(super) const DATA_START: u64 = 1_052_672;

const SECTOR: usize = 512;

/// Damages a chunk file in place, and returns a description of the damage. The modification time stays the same, as it
/// does with bit rot.
pub fn damage(replica: &DiskReplica, damage: Damage, dice: &mut Dice) -> Result<String> {
    ensure!(replica.len_bytes > 0, "{} holds nothing that could be damaged", replica.path.display());
    let path = &replica.path;
    let times = fs::metadata(path)?.modified()?;
    let file = OpenOptions::new().read(true).write(true).open(path).with_context(|| path.display().to_string())?;
    let at = apply(&file, replica, damage, dice).with_context(|| path.display().to_string())?;
    file.set_modified(times)?;
    file.sync_all()?;
    Ok(format!("{} at byte {at} of chunk {} on {}", damage.text(), replica.chunk, replica.node))
}

fn apply(file: &File, replica: &DiskReplica, damage: Damage, dice: &mut Dice) -> Result<u64> {
    let len = replica.len_bytes;
    match damage {
        Damage::FlippedBit => flip(file, DATA_START + dice.between(0, len - 1), dice),
        Damage::FlippedIndexBit => {
            // An entry has 8 unused bytes, which are checked too.
            flip(file, INDEX_START + dice.between(0, replica.frames * ENTRY_BYTES - 1), dice)
        }
        Damage::ZeroedSector => {
            let sectors = len.div_ceil(SECTOR as u64);
            let at = DATA_START + dice.between(0, sectors - 1) * SECTOR as u64;
            let bytes = (DATA_START + len - at).min(SECTOR as u64) as usize;
            let mut old = vec![0; bytes];
            file.read_exact_at(&mut old, at)?;
            if old.iter().all(|byte| *byte == 0) {
                // Zeroing the sector would not change it.
                return flip(file, at, dice);
            }
            file.write_all_at(&vec![0; bytes], at)?;
            Ok(at)
        }
        Damage::Truncated => {
            let at = DATA_START + dice.between(0, len - 1);
            file.set_len(at)?;
            Ok(at)
        }
        Damage::Grown => {
            let at = DATA_START + len;
            file.write_all_at(&[0xa5; SECTOR], at)?;
            Ok(at)
        }
    }
}

fn flip(file: &File, at: u64, dice: &mut Dice) -> Result<u64> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, at)?;
    byte[0] ^= 1 << dice.between(0, 7);
    file.write_all_at(&byte, at)?;
    Ok(at)
}

/// Flips a bit in one byte of the chunk. If this is done to all replicas, that byte has no intact copy.
pub fn flip_at(replica: &DiskReplica, chunk_offset: u64) -> Result<()> {
    let file = OpenOptions::new().read(true).write(true).open(&replica.path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, DATA_START + chunk_offset)?;
    byte[0] ^= 1;
    file.write_all_at(&byte, DATA_START + chunk_offset)?;
    Ok(file.sync_all()?)
}

/// Swaps the names of two chunk files.
pub fn swap(a: &DiskReplica, b: &DiskReplica) -> Result<String> {
    let aside = a.path.with_extension("swap");
    fs::rename(&a.path, &aside)?;
    fs::rename(&b.path, &a.path)?;
    fs::rename(&aside, &b.path)?;
    Ok(format!("chunks {} and {} swapped on {}", a.chunk, b.chunk, a.node))
}

/// Flips a bit in any file, such as a database's, and returns the offset.
pub fn flip_somewhere(path: &Path, dice: &mut Dice) -> Result<u64> {
    let file = OpenOptions::new().read(true).write(true).open(path).with_context(|| path.display().to_string())?;
    let len = file.metadata()?.len();
    ensure!(len > 0, "{} is empty", path.display());
    // Most of a short write-ahead log is padding.
    let last = std::fs::read(path)?.iter().rposition(|byte| *byte != 0).unwrap_or(0);
    flip(&file, dice.between(0, last as u64), dice)
}
