//! Removes a torn last record from the write-ahead log (WAL) of the Raft log's database.
//!
//! A power cut during a write can leave any subset of the record's pages on the disk. RocksDB either refuses such a
//! tail or, in another recovery mode, silently drops everything after any damage. Every write to this database is
//! synced before the next one starts, so the two cases can be told apart: unreadable bytes that a later record follows
//! were once durable and are damage; otherwise they are the write that was interrupted.
//!
//! The format is RocksDB's. A file is a sequence of 32 KiB blocks. A record is one fragment, or several if it crosses
//! blocks. A fragment is a masked CRC-32C (4 bytes), a length (2), a type (1) and the payload. A record starts with its
//! sequence number (8) and the count of its changes (4). All numbers are little-endian.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use tracing::warn;

use super::{StoreError, io};

const BLOCK: usize = 32 << 10;
pub(super) const HEADER: usize = 7;
/// Sequence number and count.
const RECORD_HEADER: usize = 12;

/// Types of fragments.
const FULL: u8 = 1;
const FIRST: u8 = 2;
const MIDDLE: u8 = 3;
const LAST: u8 = 4;

/// Truncates the WAL in `dir` after its last whole record. The database must not be open.
///
/// # Errors
/// `Damaged` if a record follows unreadable bytes. That file is left unchanged.
pub fn trim_torn_tail(dir: &Path) -> Result<(), StoreError> {
    for path in newest_first(dir)? {
        let bytes = fs::read(&path).map_err(io(&path))?;
        let whole = whole_records(&bytes).map_err(|offset| {
            StoreError::Damaged(format!("{} is damaged at byte {offset}, before its last record", path.display()))
        })?;
        if whole < bytes.len() {
            let file = OpenOptions::new().write(true).open(&path).map_err(io(&path))?;
            file.set_len(whole as u64).and_then(|()| file.sync_all()).map_err(io(&path))?;
        }
        // Zeros at the end are padding.
        if let Some(last) = bytes[whole..].iter().rposition(|byte| *byte != 0) {
            warn!(
                file = %path.display(), bytes = last + 1,
                "removed a partially written record from the end of the write-ahead log"
            );
        }
        if whole > 0 {
            break;
        }
    }
    Ok(())
}

pub(super) fn newest_first(dir: &Path) -> Result<Vec<PathBuf>, StoreError> {
    if !dir.try_exists().map_err(io(dir))? {
        return Ok(Vec::new());
    }
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(io(dir))? {
        let path = entry.map_err(io(dir))?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
        files.extend(number.map(|number| (number, path)));
    }
    files.sort_unstable();
    Ok(files.into_iter().rev().map(|(_, path)| path).collect())
}

/// The length of the whole records at the start of a file, or the offset of damage that a later record follows.
fn whole_records(file: &[u8]) -> Result<usize, usize> {
    let (mut whole, mut at, mut next_sequence) = (0, 0, None);
    // The first bytes of the record that is being read.
    let mut head: Option<Vec<u8>> = None;
    loop {
        if BLOCK - at % BLOCK < HEADER {
            at = at.next_multiple_of(BLOCK);
        }
        let Some(fragment) = Fragment::at(file, at).filter(Fragment::is_intact) else { break };
        let mut start = match (fragment.kind, head.take()) {
            (FULL | FIRST, None) => Vec::new(),
            (MIDDLE | LAST, Some(start)) => start,
            _ => break,
        };
        let missing = RECORD_HEADER - start.len();
        start.extend(fragment.payload().iter().take(missing));
        let end = at + HEADER + fragment.payload().len();
        if matches!(fragment.kind, FIRST | MIDDLE) {
            head = Some(start);
        } else {
            match sequence_and_count(&start) {
                Some((sequence, count)) if next_sequence.is_none_or(|next| sequence >= next) => {
                    (whole, next_sequence) = (end, Some(sequence.saturating_add(count)));
                }
                _ => break,
            }
        }
        at = end;
    }
    // A length may be damaged too, so every offset is tried.
    if (at..file.len()).any(|offset| starts_later_record(file, offset, next_sequence)) { Err(at) } else { Ok(whole) }
}

/// The sequence number rules out stale disk contents, and file data in an entry that looks like a record.
fn starts_later_record(file: &[u8], at: usize, next_sequence: Option<u64>) -> bool {
    let Some(fragment) = Fragment::at(file, at) else { return false };
    let fills_block = (at + HEADER + fragment.payload().len()).is_multiple_of(BLOCK);
    let is_later = match (sequence_and_count(fragment.payload()), next_sequence) {
        // Each change takes at least one byte.
        (Some((sequence, _)), Some(next)) => sequence.checked_sub(next).is_some_and(|gap| gap <= file.len() as u64),
        _ => true,
    };
    (fragment.kind == FULL || (fragment.kind == FIRST && fills_block)) && is_later && fragment.is_intact()
}

fn sequence_and_count(record: &[u8]) -> Option<(u64, u64)> {
    let (sequence, rest) = record.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*sequence), u32::from_le_bytes(*rest.first_chunk::<4>()?).into()))
}

struct Fragment<'a> {
    checksum: u32,
    kind: u8,
    /// What the checksum covers: the type and the payload.
    covered: &'a [u8],
}

impl<'a> Fragment<'a> {
    /// `None` if the bytes at this offset cannot be a fragment. The checksum is not verified.
    fn at(file: &'a [u8], at: usize) -> Option<Fragment<'a>> {
        let &[a, b, c, d, low, high, kind] = file.get(at..)?.first_chunk::<HEADER>()?;
        let len = HEADER + usize::from(u16::from_le_bytes([low, high]));
        if !(FULL..=LAST).contains(&kind) || at % BLOCK + len > BLOCK {
            return None;
        }
        Some(Fragment {
            checksum: u32::from_le_bytes([a, b, c, d]),
            kind,
            covered: file.get(at + HEADER - 1..at + len)?,
        })
    }

    fn payload(&self) -> &'a [u8] {
        &self.covered[1..]
    }

    fn is_intact(&self) -> bool {
        crc32c(self.covered).rotate_right(15).wrapping_add(0xa282_ead8) == self.checksum
    }
}

fn crc32c(bytes: &[u8]) -> u32 {
    static TABLE: [u32; 256] = {
        let mut table = [0; 256];
        let mut byte = 0;
        while byte < 256 {
            let (mut crc, mut bit) = (byte as u32, 0);
            while bit < 8 {
                crc = (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
                bit += 1;
            }
            table[byte] = crc;
            byte += 1;
        }
        table
    };
    let mut crc = u32::MAX;
    for byte in bytes {
        crc = TABLE[((crc as u8) ^ byte) as usize] ^ (crc >> 8);
    }
    !crc
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::log::{LogChange, LogDb};

    const PAGE: usize = 4096;

    /// A closed database with one record for each entry size, its WAL, and the offset at which each record ends.
    fn written(sizes: &[usize]) -> (tempfile::TempDir, PathBuf, Vec<usize>) {
        let dir = tempfile::tempdir().unwrap();
        let log = LogDb::open(dir.path()).unwrap();
        let wal = newest_first(dir.path()).unwrap().remove(0);
        let mut ends = Vec::new();
        for (size, index) in sizes.iter().zip(1..) {
            log.write(&[LogChange::Append { index, entry: vec![0x5a; *size] }]).unwrap();
            ends.push(fs::metadata(&wal).unwrap().len() as usize);
        }
        (dir, wal, ends)
    }

    /// How many entries the database has after `change` was made to its WAL.
    fn reopened(sizes: &[usize], change: impl FnOnce(&mut Vec<u8>, &[usize])) -> Result<usize, StoreError> {
        let (dir, wal, ends) = written(sizes);
        let mut bytes = fs::read(&wal).unwrap();
        change(&mut bytes, &ends);
        fs::write(&wal, &bytes).unwrap();
        let log = LogDb::open(dir.path()).inspect_err(|_| assert!(fs::read(&wal).unwrap() == bytes))?;
        Ok(log.entries(0, u64::MAX, usize::MAX)?.len())
    }

    #[test]
    fn the_log_opens_with_garbage_after_its_last_record() {
        let bad_checksum = [&[0x11, 0x22, 0x33, 0x44, 0x40, 0, 1][..], &[0; 64]].concat();
        let mut noise = vec![0; 3 * BLOCK];
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        for tail in [bad_checksum, noise, vec![0; 2 * BLOCK], vec![0xff; 5]] {
            assert_eq!(reopened(&[100, 50_000, 100], |wal, _| wal.extend(&tail)).unwrap(), 3);
            assert_eq!(reopened(&[], |wal, _| wal.extend(&tail)).unwrap(), 0);
        }
    }

    #[test]
    fn a_stale_record_in_the_tail_is_not_taken_for_a_later_one() {
        let stale = |wal: &mut Vec<u8>, ends: &[usize]| {
            wal.extend([0xff; 20]);
            wal.extend_from_within(..ends[0]);
        };
        assert_eq!(reopened(&[100, 100], stale).unwrap(), 2);
    }

    #[test]
    fn a_last_record_that_lacks_any_page_is_dropped() {
        let (_dir, wal, ends) = written(&[100, 100, 3 * BLOCK]);
        let intact = fs::read(wal).unwrap();
        assert_eq!(whole_records(&intact), Ok(ends[2]));
        for page in (0..ends[2]).step_by(PAGE) {
            let mut torn = intact.clone();
            torn[page.max(ends[1])..ends[2].min(page + PAGE)].fill(0);
            assert_eq!(whole_records(&torn), Ok(ends[1]), "page at {page}");
            assert_eq!(whole_records(&intact[..page.max(ends[1])]), Ok(ends[1]), "end at {page}");
        }
        assert_eq!(reopened(&[100, 100, 3 * BLOCK], |wal, _| wal[BLOCK..BLOCK + PAGE].fill(0)).unwrap(), 2);
    }

    #[test]
    fn records_that_end_near_a_block_boundary_are_whole() {
        let overhead = written(&[30_000]).2[0] - 30_000;
        for left in [0, 3, HEADER, HEADER + 5] {
            let (_dir, wal, ends) = written(&[BLOCK - overhead - left, 100, 100]);
            assert_eq!(ends[0], BLOCK - left);
            assert_eq!(whole_records(&fs::read(wal).unwrap()), Ok(ends[2]));
        }
    }

    #[test]
    fn damage_before_the_last_record_is_refused() {
        for last in [100, 2 * BLOCK] {
            let (_dir, wal, ends) = written(&[20, 20, last]);
            let intact = fs::read(wal).unwrap();
            for offset in 0..ends[1] {
                let mut damaged = intact.clone();
                damaged[offset] ^= 0x10;
                assert!(whole_records(&damaged).is_err(), "byte {offset}");
            }
        }
        // RocksDB by itself takes a zeroed header for the end of the file.
        let zeroed = reopened(&[100, 100, 100], |wal, ends| wal[ends[0]..ends[1]].fill(0));
        assert!(zeroed.unwrap_err().is_damage());
    }
}
