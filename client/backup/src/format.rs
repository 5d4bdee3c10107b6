//! Keys, indexes and manifests: `FORMAT.md`, section 1.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use dfs_client::Result;
use dfs_proto::limits::CHUNK_MAX;
use dfs_proto::msg::backup::FULL_BACKUP_MARK;
use dfs_proto::msg::groups::GroupId;
use dfs_proto::{ChunkId, Epoch, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

use crate::damaged;

/// 2: signed keys, and a fingerprint in place of the recipients. 3: signatures need the signing secret.
pub const FORMAT: u32 = 3;
pub const PIECE_BYTES: u32 = 8 << 20;
pub const OBJECT_BYTES_MAX: u64 = 64 << 20;
const GROUP_CHUNKS: u64 = 4096;

pub const HEADER: &str = "repository.json";
pub const BACKUPS: &str = "backups";
pub const METADATA: &str = "metadata";
pub const DATA: &str = "data";
pub const KEYS: &str = "keys";
pub const NODES: &str = "nodes";

#[derive(Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    pub id: String,
    pub cluster: String,
    /// Only in format 1.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub recipients: Vec<String>,
    /// From format 2 on.
    #[serde(default)]
    pub fingerprint: String,
}

#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Manifest {
    pub name: String,
    pub cluster: String,
    pub taken: Timestamp,
    pub files: u64,
    pub directories: u64,
    pub chunks: u64,
    pub bytes: u64,
    pub late: u32,
    pub lost_chunks: u64,
    pub datanodes: Vec<NodeId>,
    pub(crate) epoch: Epoch,
    /// The parts of all metadata groups, so that version 0.4.0 prunes none of them.
    pub(crate) metadata: Vec<String>,
    pub(crate) indexes: BTreeMap<u64, String>,
    /// The runs that uploaded the pieces of metadata group 0.
    pub(crate) runs: BTreeSet<String>,
    /// The name sorts after those of all earlier backups. Version 0.3.0 named a backup by its machine's clock alone.
    #[serde(default)]
    pub(crate) ordered: bool,
    /// The other metadata groups, by number.
    #[serde(default)]
    pub(crate) other_groups: BTreeMap<usize, OtherGroup>,
    /// The voting namenodes of all metadata groups.
    #[serde(default)]
    pub(crate) namenodes: Vec<NodeId>,
    /// The generation of the oldest certificate authority that the writer trusted.
    pub authority: Option<u32>,
    /// The mount points of the data disks, for each datanode that had reported them.
    #[serde(default)]
    pub disks: BTreeMap<NodeId, Vec<PathBuf>>,
}

#[derive(Clone, Serialize, Deserialize, Default, Debug)]
pub(crate) struct OtherGroup {
    /// Where its parts begin in `Manifest::metadata`.
    pub first_part: usize,
    pub runs: BTreeSet<String>,
}

impl Manifest {
    pub fn metadata_groups(&self) -> Vec<GroupId> {
        GroupId::all().filter(|group| group.is_first() || self.other_groups.contains_key(&group.index())).collect()
    }

    /// The keys of one metadata group's backup file.
    pub(crate) fn parts_of(&self, group: GroupId) -> Option<&[String]> {
        let start = if group.is_first() { 0 } else { self.other_groups.get(&group.index())?.first_part };
        let next = self.other_groups.range(group.index() + 1..).next();
        self.metadata.get(start..next.map_or(self.metadata.len(), |(_, next)| next.first_part))
    }

    pub(crate) fn runs_of(&mut self, group: GroupId) -> &mut BTreeSet<String> {
        if group.is_first() { &mut self.runs } else { &mut self.other_groups.entry(group.index()).or_default().runs }
    }
}

/// A name that sorts after the `earlier` stems.
pub fn new_name(now: Timestamp, earlier: &[(String, String)]) -> String {
    let time = crate::next_time(now, earlier.iter().map(|(stem, _)| stem));
    format!("{time}{FULL_BACKUP_MARK}{:08x}", rand::random::<u32>())
}

pub fn group_of(chunk: ChunkId) -> u64 {
    chunk.0 / GROUP_CHUNKS
}

pub fn group_dir(group: u64) -> String {
    format!("{DATA}/{group}")
}

/// The parts of a key that describes its object.
pub struct Key<'a> {
    /// Without the directory.
    pub stem: &'a str,
    pub size: u64,
    hash: blake3::Hash,
}

impl<'a> Key<'a> {
    pub fn of(dir: &str, stem: &str, stored: &[u8]) -> String {
        format!("{dir}/{stem}_{}_{}", stored.len(), blake3::hash(stored))
    }

    pub fn parse(key: &'a str) -> Option<Key<'a>> {
        let (rest, hash) = key.rsplit_once('/')?.1.rsplit_once('_')?;
        let hash = hash.split_once('.').map_or(hash, |(hash, _signature)| hash);
        let (stem, size) = rest.rsplit_once('_')?;
        let is_plain = key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/_.-".contains(&byte));
        is_plain.then_some(Key { stem, size: size.parse().ok()?, hash: hash.parse().ok()? })
    }
}

/// `found` is the size of the object, if it exists.
pub fn check_size(key: &str, found: Option<u64>) -> Result<Key<'_>> {
    match (Key::parse(key), found) {
        (None, _) => Err(damaged(format!("{key:?} is not the key of an object"))),
        (_, None) => Err(damaged(format!("an object is missing: {key}"))),
        (Some(parsed), Some(size)) if parsed.size == size => Ok(parsed),
        (Some(parsed), Some(size)) => {
            Err(damaged(format!("an object has {size} bytes instead of {}: {key}", parsed.size)))
        }
    }
}

pub fn check_content(key: &str, found: Option<&[u8]>) -> Result<()> {
    match Some(check_size(key, found.map(|bytes| bytes.len() as u64))?.hash) == found.map(blake3::hash) {
        true => Ok(()),
        false => Err(damaged(format!("an object has a wrong checksum: {key}"))),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Piece {
    pub chunk: ChunkId,
    pub offset: u32,
    pub len: u32,
}

impl Piece {
    pub fn all_of(chunk: ChunkId, len: u32) -> impl Iterator<Item = Piece> {
        (0..len).step_by(PIECE_BYTES as usize).map(move |offset| Piece {
            chunk,
            offset,
            len: PIECE_BYTES.min(len - offset),
        })
    }

    pub fn end(self) -> u32 {
        self.offset + self.len
    }

    pub fn stem(self, run: &str) -> String {
        format!("{}_{}_{}_{run}", self.chunk, self.offset, self.len)
    }

    /// Also returns the run that uploaded it.
    pub fn parse(key: &str) -> Option<(Piece, &str)> {
        let [chunk, offset, len, run] = Key::parse(key)?.stem.split('_').collect::<Vec<_>>()[..] else { return None };
        let piece = Piece { chunk: ChunkId(chunk.parse().ok()?), offset: offset.parse().ok()?, len: len.parse().ok()? };
        let is_aligned = piece.offset < CHUNK_MAX && piece.offset.is_multiple_of(PIECE_BYTES);
        (is_aligned && (1..=PIECE_BYTES).contains(&piece.len)).then_some((piece, run))
    }
}

/// A line of an index.
#[derive(Clone, PartialEq, Debug)]
pub struct Entry {
    pub piece: Piece,
    pub key: String,
    pub home: NodeId,
}

pub fn encode_index(entries: &[Entry]) -> String {
    entries.iter().map(|entry| format!("{} {}\n", entry.key, entry.home)).collect::<Vec<_>>().concat()
}

/// `None` unless the chunks ascend, and each one's pieces follow each other from its start.
pub fn decode_index(group: u64, bytes: &[u8]) -> Option<Vec<Entry>> {
    let (mut entries, dir) = (Vec::<Entry>::new(), group_dir(group));
    for line in std::str::from_utf8(bytes).ok()?.lines() {
        let (key, home) = line.split_once(' ')?;
        let (piece, home) = (Piece::parse(key)?.0, NodeId(home.parse().ok()?));
        let follows = match entries.last() {
            Some(last) if last.piece.chunk == piece.chunk => (last.piece.end(), last.home) == (piece.offset, home),
            last => piece.offset == 0 && last.is_none_or(|last| last.piece.chunk < piece.chunk),
        };
        if !follows || group_of(piece.chunk) != group || key.rsplit_once('/')?.0 != dir {
            return None;
        }
        entries.push(Entry { piece, key: key.to_owned(), home });
    }
    Some(entries)
}
