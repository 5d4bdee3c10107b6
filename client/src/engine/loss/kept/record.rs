//! The file in a recovery folder from which the next mount replays the changes. `namenode/CONSISTENCY.md`, section 6.6,
//! specifies it.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use dfs_proto::msg::meta::Step;
use dfs_proto::{Attr, Caller, ClusterId, InodeId, Name, NodeId, SessionId, Timestamp, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::engine::delegated::{InodeState, Unsent};
use crate::engine::locks::reclaim::HeldLocks;
use crate::engine::loss::Unsaved;
use crate::engine::loss::folder::file_name;
use crate::engine::loss::order::first_possible_dependent;
use crate::engine::loss::replay::Pending;
use crate::inode::state::FileState;

const NAME: &str = "replay";
const MAGIC: &[u8] = b"dfs replay 1\n";

/// Far more than a mount's queue takes.
const BYTES_MAX: u64 = 1 << 30;

pub(super) struct Record {
    pub header: Header,
    pub steps: Vec<StepRecord>,
    /// In the order of the folder's data files.
    pub files: Vec<FileRecord>,
    /// One for each file. `None` in a folder of version 0.6.0.
    pub places: Option<Vec<Places>>,
}

/// Where a file is in the tree, and its data among the steps. As in `Unsaved`.
#[derive(Serialize, Deserialize)]
pub(super) struct Places {
    entry: Option<(InodeId, Name)>,
    before_step: Option<usize>,
}

impl Places {
    pub fn of(unsaved: &Unsaved) -> Places {
        Places { entry: unsaved.entry.clone(), before_step: unsaved.before_step }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub owner: Owner,
    /// The creation time of the mount's top directory. It is unknown if version 0.5.0 has mounted it.
    pub created: Option<Timestamp>,
    pub session: SessionId,
    /// `None` if programs had locks that the client could not list.
    pub locks: Option<HeldLocks>,
}

/// The mount that may replay the changes.
#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub cluster: ClusterId,
    pub key: NodeId,
    pub mountpoint: Vec<u8>,
}

/// As `Unsent`.
#[derive(Serialize, Deserialize)]
pub(super) struct StepRecord {
    step: Step,
    source: Option<InodeId>,
    target: Option<InodeId>,
    states: Vec<(InodeId, u64, Timestamp)>,
    /// The change as the log shows it.
    pub what: Option<String>,
}

/// As `Unsaved`.
#[derive(Serialize, Deserialize)]
pub(super) struct FileRecord {
    pub path: String,
    pub attr: Attr,
    opener: Caller,
    /// The offset and the length of each piece.
    ranges: Vec<(u64, u32)>,
    hash: [u8; 32],
    in_doubt: Vec<u64>,
    sent_times: Vec<Timestamp>,
    size_bytes: u64,
    mtime: Option<Timestamp>,
    is_open: bool,
    is_removed: bool,
}

fn damaged(what: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, format!("the file {what} is damaged or was changed"))
}

fn hash(pieces: &[(u64, Bytes)]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    pieces.iter().for_each(|(_, bytes)| _ = hasher.update(bytes));
    hasher.finalize().into()
}

impl StepRecord {
    pub fn of(Unsent { step, source, target, states, .. }: &Unsent, what: Option<String>) -> StepRecord {
        let states = states.iter().map(|state| (state.inode, state.version, state.ctime)).collect();
        StepRecord { step: step.clone(), source: *source, target: *target, states, what }
    }

    fn unsent(&self) -> Unsent {
        let states = self.states.iter().map(|&(inode, version, ctime)| InodeState { inode, version, ctime });
        Unsent::new(self.step.clone(), self.source, self.target, states.collect())
    }
}

impl FileRecord {
    pub fn of(unsaved: &Unsaved, path: String) -> FileRecord {
        FileRecord {
            path,
            attr: unsaved.attr.clone(),
            opener: unsaved.opener.clone(),
            ranges: unsaved.pieces.iter().map(|(offset, bytes)| (*offset, bytes.len() as u32)).collect(),
            hash: hash(&unsaved.pieces),
            in_doubt: unsaved.in_doubt.clone(),
            sent_times: unsaved.sent_times.clone(),
            size_bytes: unsaved.size_bytes,
            mtime: unsaved.mtime,
            // No program can use a file without a name any more.
            is_open: unsaved.is_open && !unsaved.is_removed,
            is_removed: unsaved.is_removed,
        }
    }

    fn unsaved(&self, folder: &Path, number: u64, places: &Places) -> io::Result<Unsaved> {
        let name = file_name(number, &self.path);
        let read = || -> io::Result<Vec<(u64, Bytes)>> {
            let file = File::open(folder.join(&name))?;
            let piece = |&(offset, len): &(u64, u32)| {
                let mut bytes = vec![0; len as usize];
                file.read_exact_at(&mut bytes, offset).map(|()| (offset, Bytes::from(bytes)))
            };
            self.ranges.iter().map(piece).collect()
        };
        let pieces = read().map_err(|error| io::Error::new(error.kind(), format!("cannot read {name}: {error}")))?;
        if hash(&pieces) != self.hash {
            return Err(damaged(&name));
        }
        Ok(Unsaved {
            file: Arc::new(FileState::new(self.attr.clone())),
            pieces,
            in_doubt: self.in_doubt.clone(),
            sent_times: self.sent_times.clone(),
            size_bytes: self.size_bytes,
            attr: self.attr.clone(),
            opener: self.opener.clone(),
            mtime: self.mtime,
            is_open: self.is_open,
            is_closed: true,
            is_removed: self.is_removed,
            entry: places.entry.clone(),
            before_step: places.before_step,
            _recorded: None,
        })
    }
}

fn put(bytes: &mut Vec<u8>, value: &impl Serialize) -> io::Result<()> {
    let encoded = codec::encode(value).map_err(io::Error::other)?;
    bytes.extend((encoded.len() as u32).to_le_bytes());
    bytes.extend(encoded);
    Ok(())
}

fn take<T: DeserializeOwned>(bytes: &mut &[u8]) -> Option<T> {
    let (len, rest) = bytes.split_first_chunk()?;
    let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    *bytes = rest;
    codec::decode_large(value).ok()
}

impl Record {
    fn encode(&self) -> io::Result<Vec<u8>> {
        let mut bytes = MAGIC.to_vec();
        put(&mut bytes, &(&self.header, self.steps.len() as u64, self.files.len() as u64))?;
        self.steps.iter().try_for_each(|step| put(&mut bytes, step))?;
        self.files.iter().try_for_each(|file| put(&mut bytes, file))?;
        self.places.iter().flatten().try_for_each(|places| put(&mut bytes, places))?;
        let hash = blake3::hash(&bytes);
        bytes.extend(hash.as_bytes());
        Ok(bytes)
    }

    fn decode(bytes: &[u8]) -> Option<Record> {
        let (content, _) = bytes.split_last_chunk().filter(|(content, hash)| blake3::hash(content) == **hash)?;
        let rest = &mut content.strip_prefix(MAGIC)?;
        let (header, steps, files): (Header, u64, u64) = take(rest)?;
        let steps = (0..steps).map(|_| take(rest)).collect::<Option<_>>()?;
        let records = (0..files).map(|_| take(rest)).collect::<Option<_>>()?;
        let places = if rest.is_empty() { None } else { Some((0..files).map(|_| take(rest)).collect::<Option<_>>()?) };
        Some(Record { header, steps, files: records, places })
    }

    /// The data files must be on the disk already.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        // A running mount may look for the file at any time.
        let incomplete = folder.join(format!("incomplete-{NAME}"));
        let mut file = File::options().write(true).create_new(true).mode(0o600).open(&incomplete)?;
        file.write_all(&self.encode()?)?;
        file.sync_all()?;
        fs::rename(incomplete, folder.join(NAME))?;
        File::open(folder)?.sync_all()
    }

    /// `None` unless this user has written the file. The steps name their callers, so the mount must not trust a file that
    /// another user has put into a shared recovery directory.
    pub fn open(folder: &Path) -> Option<File> {
        let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
        let file = File::options().read(true).custom_flags(flags).open(folder.join(NAME)).ok()?;
        let user = rustix::process::geteuid().as_raw();
        let is_private = |found: fs::Metadata| found.uid() == user && found.mode() & 0o077 == 0;
        (is_private(file.metadata().ok()?) && is_private(fs::symlink_metadata(folder).ok()?)).then_some(file)
    }

    pub fn read(file: &File) -> io::Result<Record> {
        let mut bytes = Vec::new();
        file.take(BYTES_MAX).read_to_end(&mut bytes)?;
        Record::decode(&bytes).ok_or_else(|| damaged(NAME))
    }

    /// Keeps other mounts from replaying the file while it is open. `false` if one is doing that, or has done it.
    pub fn claim(file: &File) -> io::Result<bool> {
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => Ok(false),
            // The file system may have no locks.
            _ => Ok(file.metadata()?.nlink() > 0),
        }
    }

    /// Afterwards no mount replays the folder, even after a power cut.
    pub fn remove(folder: &Path) -> io::Result<()> {
        fs::remove_file(folder.join(NAME))?;
        File::open(folder)?.sync_all()
    }

    /// Reads the data files.
    pub fn pending(&self, folder: &Path) -> io::Result<Pending> {
        let steps: Vec<_> = self.steps.iter().map(StepRecord::unsent).collect();
        let read = |(index, file): (usize, &FileRecord)| {
            let inode = file.attr.inode;
            let places = match &self.places {
                Some(places) => &places[index],
                None => &Places { entry: None, before_step: Some(first_possible_dependent(&steps, inode)) },
            };
            Ok((inode, file.unsaved(folder, index as u64 + 1, places)?))
        };
        let files = self.files.iter().enumerate().map(read).collect::<io::Result<_>>()?;
        Ok(Pending { session: self.header.session, steps, files })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 0.6.0 kept this folder after `echo x >warm; echo more >>old; echo first >a; chmod 600 a; : >DONE`.
    #[test]
    fn a_folder_without_places_has_its_data_before_the_later_steps() {
        let folder = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/kept-0.6.0"));
        let record = Record::read(&File::open(folder.join(NAME)).unwrap()).unwrap();
        let pending = record.pending(folder).unwrap();
        let found = record.files.iter().map(|file| {
            let Unsaved { pieces, before_step, .. } = &pending.files[&file.attr.inode];
            let next = record.steps[before_step.unwrap()..].iter().find_map(|step| step.what.as_deref());
            (&pieces[0].1[..], next.unwrap())
        });
        let expected: [(&[u8], _); 3] = [
            (b"more\n", "the creation of /mnt/dfs/d/warm"),
            (b"x\n", "the creation of /mnt/dfs/d/a"),
            (b"first\n", "a change of the attributes of /mnt/dfs/d/a"),
        ];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}
