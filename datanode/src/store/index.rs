//! The replica index of a volume: a cache of the headers of its sealed chunk files. See FORMAT.md.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dfs_proto::ChunkId;
use parking_lot::Mutex;

use super::volume::sync_dir;

/// The index is in `incoming/` because versions that do not maintain it empty that directory when they start.
pub const NAME: &str = "REPLICAS";

const RECORD_LEN: usize = 48;
const BODY_LEN: usize = 40;
const KEY: &[u8; 32] = b"dfs replica index v1............";

/// Superseded records that any index may have, so that a small one is not rewritten often.
const SLACK_RECORDS: u64 = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// The inode number of the chunk file. 0 withdraws the earlier records of the chunk.
    pub inode: u64,
    pub epoch: u64,
    pub verified_s: u64,
    pub frames: u32,
    pub len: u32,
    pub is_incompressible: bool,
}

pub struct Index {
    dir: PathBuf,
    /// Held during every write.
    size: Mutex<Size>,
}

struct Size {
    records: u64,
    /// The index is rewritten when it has more records. There is no limit until the volume has been scanned.
    limit: u64,
}

impl Index {
    pub fn in_directory(dir: PathBuf) -> Index {
        Index { dir, size: Mutex::new(Size { records: 0, limit: u64::MAX }) }
    }

    /// Finds the end of the index. Call it before the first write.
    pub fn open(&self) {
        self.size.lock().records = fs::metadata(self.path()).map_or(0, |file| file.len() / RECORD_LEN as u64);
    }

    /// The last valid record of each chunk. The result is empty if the index cannot be read to its end.
    pub fn load(&self) -> HashMap<ChunkId, Record> {
        read(&self.path()).unwrap_or_default()
    }

    /// Appends a record without a sync. A record that is lost costs one `open` at the next start.
    pub fn append(&self, chunk: ChunkId, record: Record) -> io::Result<()> {
        self.write(&mut self.size.lock(), chunk, record).map(drop)
    }

    /// Durably withdraws the records of a chunk. On a full disk this deletes the whole index.
    pub fn withdraw(&self, chunk: ChunkId) -> io::Result<()> {
        let mut size = self.size.lock();
        if self.write(&mut size, chunk, Record::default()).and_then(|file| file.sync_data()).is_ok() {
            return Ok(());
        }
        match fs::remove_file(self.path()) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => size.records = 0,
        }
        sync_dir(&self.dir)
    }

    /// Allows rewrites, now that all `replicas` of the volume are known.
    pub fn scanned(&self, replicas: u64) {
        self.size.lock().limit = 2 * replicas + SLACK_RECORDS;
    }

    /// Replaces the index with the `current` records if it has grown past its limit.
    pub fn compact(&self, current: impl FnOnce() -> Vec<(ChunkId, Record)>) -> io::Result<()> {
        let mut size = self.size.lock();
        if size.records <= size.limit {
            return Ok(());
        }
        // A rewrite that fails is not repeated at once.
        size.limit = size.records + SLACK_RECORDS;
        let (records, new) = (current(), self.dir.join(format!("{NAME}.new")));
        if let Err(error) = write_whole(&new, &records).and_then(|()| fs::rename(&new, self.path())) {
            let _ = fs::remove_file(&new);
            return Err(error);
        }
        let records = records.len() as u64;
        *size = Size { records, limit: 2 * records + SLACK_RECORDS };
        sync_dir(&self.dir)
    }

    /// The file is not kept open, so that a failed disk can be unmounted.
    fn write(&self, size: &mut Size, chunk: ChunkId, record: Record) -> io::Result<File> {
        let file = File::options().write(true).create(true).truncate(false).open(self.path())?;
        file.write_all_at(&record.encode(chunk), size.records * RECORD_LEN as u64)?;
        size.records += 1;
        Ok(file)
    }

    fn path(&self) -> PathBuf {
        self.dir.join(NAME)
    }
}

fn read(path: &Path) -> io::Result<HashMap<ChunkId, Record>> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(path)?);
    let (mut records, mut bytes) = (HashMap::new(), [0; RECORD_LEN]);
    loop {
        match file.read_exact(&mut bytes) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(records),
            other => other?,
        }
        match Record::decode(&bytes) {
            Some((chunk, Record { inode: 0, .. })) => records.remove(&chunk),
            Some((chunk, record)) => records.insert(chunk, record),
            None => None,
        };
    }
}

fn write_whole(path: &Path, records: &[(ChunkId, Record)]) -> io::Result<()> {
    let mut file = BufWriter::with_capacity(1 << 20, File::create(path)?);
    records.iter().try_for_each(|(chunk, record)| file.write_all(&record.encode(*chunk)))?;
    file.flush()?;
    file.get_ref().sync_data()
}

impl Record {
    fn encode(&self, chunk: ChunkId) -> [u8; RECORD_LEN] {
        let sizes = u64::from(self.frames) | (u64::from(self.is_incompressible) << 31) | (u64::from(self.len) << 32);
        let mut bytes = [0; RECORD_LEN];
        for (place, word) in
            bytes.as_chunks_mut::<8>().0.iter_mut().zip([chunk.0, self.inode, self.epoch, self.verified_s, sizes])
        {
            place.copy_from_slice(&word.to_le_bytes());
        }
        let checksum = blake3::keyed_hash(KEY, &bytes[..BODY_LEN]);
        bytes[BODY_LEN..].copy_from_slice(&checksum.as_bytes()[..8]);
        bytes
    }

    fn decode(bytes: &[u8; RECORD_LEN]) -> Option<(ChunkId, Record)> {
        let (words, _) = bytes.as_chunks::<8>();
        let [chunk, inode, epoch, verified_s, sizes] = std::array::from_fn(|at| u64::from_le_bytes(words[at]));
        let (frames, is_incompressible) = (sizes as u32 & !(1 << 31), sizes & (1 << 31) != 0);
        let record = Record { inode, epoch, verified_s, frames, is_incompressible, len: (sizes >> 32) as u32 };
        (record.encode(ChunkId(chunk)) == *bytes).then_some((ChunkId(chunk), record))
    }
}
