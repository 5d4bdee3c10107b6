//! Torn writes: what an interrupted write leaves after the end of a file. Only bytes after everything that the node has
//! written are changed, so the node loses nothing that it acknowledged. The node must not be running.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::damage::{DATA_START, ENTRY_BYTES, INDEX_START};
use crate::audit::{files_of, named};
use crate::dice::Dice;
use crate::local::Cluster;

/// What is left of a record in RocksDB's write-ahead log (WAL).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LogTail {
    /// The header was written, and the payload reads as zeros.
    ZeroedPayload,
    /// The file ends within the payload.
    ShortPayload,
    /// The file ends within the header.
    ShortHeader,
    /// The file grew, and none of the new bytes were written.
    Zeros,
    /// The file grew, and the new blocks hold unrelated data.
    Noise,
}

impl LogTail {
    pub const ALL: [LogTail; 5] =
        [LogTail::ZeroedPayload, LogTail::ShortPayload, LogTail::Noise, LogTail::ShortHeader, LogTail::Zeros];

    fn bytes(self, dice: &mut Dice) -> Vec<u8> {
        // A checksum, the length of the payload, and the type of a record that is not fragmented.
        let len = dice.between(16, 2000);
        let header = [&noise(4, dice)[..], &(len as u16).to_le_bytes(), &[1]].concat();
        match self {
            LogTail::ZeroedPayload => [header, vec![0; len as usize]].concat(),
            LogTail::ShortPayload => [header, noise(len / 2, dice)].concat(),
            LogTail::ShortHeader => header[..dice.between(1, 6) as usize].to_vec(),
            LogTail::Zeros => vec![0; dice.between(1, TAIL_MAX) as usize],
            LogTail::Noise => noise(dice.between(1, TAIL_MAX), dice),
        }
    }
}

/// More than two of the WAL's blocks of 32 KiB.
const TAIL_MAX: u64 = 80_000;

/// Appends a torn record to the newest WAL file of a namenode's Raft log.
pub fn tear_log(cluster: &Cluster, node: &str, tail: LogTail, dice: &mut Dice) -> Result<()> {
    ensure!(!cluster.is_running(node), "{node} is running");
    let dir = cluster.dir().join(node).join("data/log");
    let path = newest_wal(&dir).with_context(|| dir.display().to_string())?;
    let appended = OpenOptions::new().write(true).open(&path).and_then(|file| {
        let end = end_of_records(&fs::read(&path)?) as u64;
        // A record may or may not have padding after it.
        if dice.between(0, 1) == 0 {
            file.set_len(end)?;
        }
        file.write_all_at(&tail.bytes(dice), end)?;
        file.sync_all()
    });
    appended.with_context(|| path.display().to_string())
}

/// Where the zeros begin with which a namenode pads its WAL. No header of a fragment crosses a block.
fn end_of_records(wal: &[u8]) -> usize {
    const BLOCK: usize = 32 << 10;
    const HEADER: usize = 7;
    let mut end: usize = 0;
    loop {
        let at = if BLOCK - end % BLOCK < HEADER { end.next_multiple_of(BLOCK) } else { end };
        match wal.get(at..at + HEADER) {
            Some(header) if header[6] != 0 => end = at + HEADER + number(&header[4..6]) as usize,
            _ => return end.min(wal.len()),
        }
    }
}

fn newest_wal(dir: &Path) -> Result<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let number = path.file_name().and_then(|name| name.to_str()?.strip_suffix(".log")?.parse::<u64>().ok());
        files.extend(number.map(|number| (number, path)));
    }
    Ok(files.into_iter().max().context("the database has no WAL file")?.1)
}

/// What is left of an append to a chunk file (datanode/FORMAT.md).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ChunkTail {
    /// A frame's data, without its index entry.
    DataOnly,
    /// A valid index entry, without its data.
    EntryOnly,
    /// A valid index entry, and the first half of its data.
    ShortData,
    /// A frame's data, and the first half of its index entry.
    ShortEntry,
    /// Two valid index entries, and only the second frame's data.
    Reordered,
}

impl ChunkTail {
    pub const ALL: [ChunkTail; 5] =
        [ChunkTail::Reordered, ChunkTail::ShortData, ChunkTail::ShortEntry, ChunkTail::EntryOnly, ChunkTail::DataOnly];

    /// The bytes to write, each with its offset in the file. They never complete the frame at `end`.
    fn writes(self, chunk: u64, end: End, dice: &mut Dice) -> Vec<(u64, Vec<u8>)> {
        // Long enough that half of the data never equals what the file already holds there.
        let [data, entry] = frame(chunk, end, noise(dice.between(64, FRAME_MAX), dice));
        let half = |(at, bytes): (u64, Vec<u8>)| (at, bytes[..bytes.len() / 2].to_vec());
        match self {
            ChunkTail::DataOnly => vec![data],
            ChunkTail::EntryOnly => vec![entry],
            ChunkTail::ShortData => vec![half(data), entry],
            ChunkTail::ShortEntry => vec![data, half(entry)],
            ChunkTail::Reordered => {
                let next = End { frames: end.frames + 1, bytes: end.bytes + data.1.len() as u64 };
                let [next_data, next_entry] = frame(chunk, next, noise(dice.between(1, FRAME_MAX), dice));
                vec![entry, next_data, next_entry]
            }
        }
    }
}

const FRAME_MAX: u64 = 64 << 10;
const CHUNK_MAX: u64 = 64 << 20;
const FRAMES_MAX: u64 = (DATA_START - INDEX_START) / ENTRY_BYTES;
const SLOT_BYTES: usize = 512;
const STATE_OPEN: u8 = 1;

/// Where the next frame of a chunk would go.
#[derive(Clone, Copy)]
struct End {
    frames: u64,
    bytes: u64,
}

/// Adds a torn append to every open chunk file of a datanode, and returns their number. The shapes take turns,
/// starting with number `first` of `ChunkTail::ALL`.
pub fn tear_open_chunks(cluster: &Cluster, node: &str, first: usize, dice: &mut Dice) -> Result<usize> {
    ensure!(!cluster.is_running(node), "{node} is running");
    let mut files = files_of(cluster, node)?;
    files.sort_unstable();
    let mut torn = 0;
    for path in files {
        let tail = ChunkTail::ALL[(first + torn) % ChunkTail::ALL.len()];
        torn += usize::from(tear_chunk(&path, tail, dice).with_context(|| path.display().to_string())?);
    }
    Ok(torn)
}

/// `false` if the chunk is not open, or too full for two more frames.
fn tear_chunk(path: &Path, tail: ChunkTail, dice: &mut Dice) -> Result<bool> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let head = header_and_index(&file)?;
    let end = end_of_frames(&head[INDEX_START as usize..]);
    if !is_open(&head) || end.frames + 2 > FRAMES_MAX || end.bytes + 2 * FRAME_MAX > CHUNK_MAX {
        return Ok(false);
    }
    for (at, bytes) in tail.writes(named(path), end, dice) {
        file.write_all_at(&bytes, at)?;
    }
    file.sync_all()?;
    Ok(true)
}

/// Padded with zeros if the file is shorter.
///
/// `dfs datanode verify` cannot be asked instead: starting a process closes the files that it inherits on the mounts,
/// and that blocks while the cluster is down.
fn header_and_index(file: &File) -> Result<Vec<u8>> {
    let mut head = vec![0; DATA_START as usize];
    let len = file.metadata()?.len().min(DATA_START) as usize;
    file.read_exact_at(&mut head[..len], 0)?;
    Ok(head)
}

/// Uses the header slot with the higher generation.
fn is_open(head: &[u8]) -> bool {
    let slots = head.chunks(SLOT_BYTES).take(2).filter(|slot| slot.starts_with(b"dfschunk"));
    slots.max_by_key(|slot| number(&slot[16..24])).is_some_and(|slot| slot[10] == STATE_OPEN)
}

/// The end of the consecutive index entries. It is at or after the synced end, because every synced frame has an entry.
fn end_of_frames(index: &[u8]) -> End {
    let mut end = End { frames: 0, bytes: 0 };
    for entry in index.chunks(ENTRY_BYTES as usize) {
        let (offset, len) = (number(&entry[..4]), number(&entry[4..8]));
        if offset != end.bytes || len == 0 {
            break;
        }
        end = End { frames: end.frames + 1, bytes: offset + len };
    }
    end
}

/// The two writes that append a frame: its data and its index entry. The entry does not say how much was synced.
fn frame(chunk: u64, end: End, data: Vec<u8>) -> [(u64, Vec<u8>); 2] {
    let offset = (end.bytes as u32).to_le_bytes();
    let mut digest_key = *b"dfs frame digest v1.............";
    digest_key[20..28].copy_from_slice(&chunk.to_le_bytes());
    digest_key[28..].copy_from_slice(&offset);
    let digest = blake3::keyed_hash(&digest_key, &data);
    let mut entry = [&offset[..], &(data.len() as u32).to_le_bytes(), digest.as_bytes(), &[0; 8]].concat();
    let mut check_key = *b"dfs frame entry v1..............";
    check_key[24..].copy_from_slice(&chunk.to_le_bytes());
    let check = blake3::keyed_hash(&check_key, &[&(end.frames as u32).to_le_bytes()[..], &entry[..]].concat());
    entry.extend_from_slice(&check.as_bytes()[..16]);
    [(DATA_START + end.bytes, data), (INDEX_START + end.frames * ENTRY_BYTES, entry)]
}

/// Little-endian, at most 8 bytes.
fn number(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}

fn noise(len: u64, dice: &mut Dice) -> Vec<u8> {
    let mut bytes = vec![0; len as usize];
    blake3::Hasher::new().update(&dice.throw().to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}
