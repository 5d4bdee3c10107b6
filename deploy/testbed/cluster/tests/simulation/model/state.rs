//! The model: what the cluster must contain.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use dfs_client::admin::{Coding, Policy};
use dfs_client::{ChunkId, InodeId};
use dfs_proto::erasure::Scheme;
use dfs_s3::direct::Listed;
use tokio::time::Instant;

use crate::history::replica::Image;

pub const DIRECTORIES: usize = 3;
pub const BUCKET: &str = "bucket";
pub const TRASH_RETENTION: Duration = Duration::from_secs(120);

/// A file keeps its number, which is part of its name, when it moves. Numbers are not reused.
pub type FileId = u64;

#[derive(Clone, PartialEq)]
pub struct Version {
    pub directory: usize,
    pub bytes: Bytes,
}

#[derive(Clone, Default)]
pub struct Tree {
    pub files: BTreeMap<FileId, Version>,
    /// Files whose last operation failed.
    pub uncertain: BTreeMap<FileId, Uncertain>,
    /// By directory.
    pub buckets: BTreeMap<usize, Objects>,
}

/// The content of a versioned bucket.
#[derive(Clone, Default)]
pub struct Objects {
    /// Otherwise versioning is suspended.
    pub is_enabled: bool,
    /// The versions of each key, newest first.
    pub keys: BTreeMap<&'static str, Vec<Listed>>,
}

#[derive(Clone)]
pub struct Uncertain {
    /// Before and after the operation. `None` means absent.
    pub states: [Option<Version>; 2],
    pub is_atomic: bool,
}

#[derive(Clone)]
pub struct Trashed {
    pub bytes: Bytes,
    /// From this time on, the leader may purge the file.
    pub expires: Instant,
}

#[derive(Clone)]
pub struct Snapshot {
    pub tree: Tree,
    pub chunks: BTreeMap<FileId, BTreeSet<ChunkId>>,
}

/// Everything that a restore brings back.
#[derive(Clone, Default)]
pub struct State {
    pub tree: Tree,
    pub trash: BTreeMap<FileId, Trashed>,
    /// The hash of each version that a replacement may have moved to the trash.
    pub replaced: BTreeSet<(FileId, [u8; 32])>,
    pub snapshots: BTreeMap<String, Snapshot>,
    /// Its root and its content.
    pub directory_snapshot: Option<(InodeId, Image)>,
    /// The pass whose snapshot the mirror keeps in this cluster.
    pub mirrored: Option<dfs_trees::mirror::Pass>,
    pub volumes: super::csi::Volumes,
    pub settings: super::safeguards::Settings,
    pub owned: Option<super::owners::Owned>,
    pub policies: [Policy; DIRECTORIES],
    /// Files whose data no policy has ever allowed to be encoded.
    pub never_encoded: BTreeSet<FileId>,
}

pub struct Backup {
    pub name: String,
    pub file: Vec<u8>,
    pub state: State,
    /// The chunks of its files, and the other members of their stripes.
    pub chunks: BTreeSet<ChunkId>,
}

impl Tree {
    /// Whether the file may be in this state. A failed write may have stored any part of its data.
    pub fn allows(&self, file: FileId, found: Option<&Version>) -> bool {
        let Some(Uncertain { states, is_atomic }) = self.uncertain.get(&file) else {
            return self.files.get(&file) == found;
        };
        if states.iter().any(|state| state.as_ref() == found) {
            return true;
        }
        let (Some(found), [before, Some(after)], false) = (found, states, is_atomic) else { return false };
        let old = before.as_ref().map_or(&[][..], |before| &before.bytes);
        let is_written =
            |(at, byte): (usize, &u8)| byte == old.get(at).unwrap_or(&0) || Some(byte) == after.bytes.get(at);
        found.directory == after.directory
            && (old.len()..=after.bytes.len()).contains(&found.bytes.len())
            && found.bytes.iter().enumerate().all(is_written)
    }
}

impl Trashed {
    /// The trash records whole seconds.
    pub fn from_now(bytes: Bytes) -> Trashed {
        Trashed { bytes, expires: Instant::now() + TRASH_RETENTION - Duration::from_secs(2) }
    }
}

impl Objects {
    /// In the order of a listing.
    pub fn versions(&self) -> impl Iterator<Item = &Listed> {
        self.keys.values().flatten()
    }
}

impl State {
    /// Updates `never_encoded` after an operation.
    pub fn note_policies(&mut self) {
        let is_replicated = |version: &Version| scheme_of(&self.policies[version.directory]).is_none();
        let Tree { files, uncertain, .. } = &self.tree;
        self.never_encoded.retain(|file| !uncertain.contains_key(file) && files.get(file).is_none_or(is_replicated));
    }
}

pub fn scheme_of(policy: &Policy) -> Option<Scheme> {
    match policy.coding {
        Some(Coding::Erasure { scheme, .. }) => Some(scheme),
        _ => None,
    }
}

/// The directory that has the policy and the quota.
pub fn top(directory: usize) -> String {
    format!("/d{directory}")
}

/// The directory that has the files.
pub fn folder(directory: usize) -> String {
    format!("{}/in", top(directory))
}

pub fn bucket(directory: usize) -> String {
    format!("{}/{BUCKET}", top(directory))
}

/// The number that stands for an object's version in the layout. Its size identifies it in the history too.
pub fn file_of_object(size: u64) -> FileId {
    1_000_000_000 + size
}

pub fn path(directory: usize, file: FileId) -> String {
    format!("{}/model-{file}", folder(directory))
}

/// Also accepts the name that the file has in the trash.
pub fn file_of(path: &str) -> Option<FileId> {
    path.rsplit_once("model-")?.1.parse().ok()
}

/// Pseudorandom bytes, which three keys in four make compressible. A shorter result for the same key is a prefix of a
/// longer one.
pub fn content(key: u64, len: usize) -> Bytes {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&key.to_le_bytes()).finalize_xof().fill(&mut bytes);
    if !key.is_multiple_of(4) {
        bytes.iter_mut().for_each(|byte| *byte |= 0xe0);
    }
    bytes.into()
}

#[test]
fn a_failed_write_may_be_partial_but_keeps_the_other_bytes() {
    let version = |text: &'static str| Some(Version { directory: 0, bytes: text.into() });
    let failed = |is_atomic| Uncertain { states: [version("abc"), version("aXYZ")], is_atomic };
    let tree = Tree { uncertain: [(1, failed(false)), (3, failed(true))].into(), ..Tree::default() };
    assert!(tree.allows(3, version("aXYZ").as_ref()) && !tree.allows(3, version("aXc").as_ref()));
    for (text, is_allowed) in [("abc", true), ("aXc", true), ("aXYZ", true), ("ab", false), ("\0XYZ", false)] {
        assert_eq!(tree.allows(1, version(text).as_ref()), is_allowed, "{text}");
    }
    assert!(!tree.allows(1, None) && !tree.allows(2, version("").as_ref()));
}
