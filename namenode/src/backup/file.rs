//! The format of a backup file: `CONSISTENCY.md`, section 13.2.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::sync::Arc;

use dfs_meta::{Change, Table};
use dfs_proto::limits::CONTROL_FRAME_MAX;
use dfs_proto::msg::backup::{BackupCursor, BackupManifest, BackupPage};
use dfs_proto::version::STATE_VERSION;
use dfs_proto::{NodeId, codec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::store::hash::StateHash;

const MAGIC: &[u8; 8] = b"DFSBACK\n";
const PLAIN_FORMAT: u32 = 1;
const ENCRYPTED_FORMAT: u32 = 2;

/// The size of a page plus its encryption overhead.
const BLOCK_MAX: usize = CONTROL_FRAME_MAX + 4096;

/// Why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error("the file is not a dfs backup")]
    NotABackup,
    #[error("a newer version of dfs wrote the backup (file format {format}, state format {state})")]
    Newer { format: u32, state: u32 },
    #[error("the backup is damaged: {0}")]
    Damaged(String),
    #[error("the backup is encrypted for the administrator's key {0}")]
    Encrypted(NodeId),
    #[error(transparent)]
    Io(io::Error),
}

impl From<io::Error> for BackupError {
    /// A reader that decrypts another backup file reports that file's faults as I/O errors.
    fn from(error: io::Error) -> BackupError {
        error.downcast().unwrap_or_else(BackupError::Io)
    }
}

/// Encrypts and decrypts the pages of a backup file.
pub trait Cipher: Send + Sync {
    /// The public key.
    fn recipient(&self) -> &str;
    fn encrypt(&self, page: Vec<u8>) -> io::Result<Vec<u8>>;
    fn decrypt(&self, stored: &[u8]) -> io::Result<Vec<u8>>;
}

/// The unencrypted header of an encrypted file, apart from its manifest.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Label {
    /// The ID of the administrator's key that made the backup.
    pub key: NodeId,
    /// The public key of the cipher.
    pub recipient: String,
    /// In the file of group 0, the numbers of the cluster's other metadata groups.
    pub groups: Vec<u64>,
}

/// Writes a backup file block by block.
pub struct Writer<W> {
    pub(super) out: W,
    /// Has been fed every byte so far, except the checksums.
    hasher: blake3::Hasher,
    cipher: Option<Arc<dyn Cipher>>,
}

impl<W: Write> Writer<W> {
    /// Begins an unencrypted file. `state_version` is that of the cluster's rows, which is older than this program's
    /// until an upgrade is finalized.
    pub fn new(out: W, manifest: &BackupManifest, state_version: u32) -> io::Result<Writer<W>> {
        Writer::begin(out, PLAIN_FORMAT, manifest, state_version)
    }

    /// As `new`, for a file whose pages are encrypted.
    pub fn encrypted(
        out: W,
        manifest: &BackupManifest,
        state_version: u32,
        label: &Label,
        cipher: Arc<dyn Cipher>,
    ) -> io::Result<Writer<W>> {
        let mut writer = Writer::begin(out, ENCRYPTED_FORMAT, manifest, state_version)?;
        writer.block(&encode(label)?)?;
        Ok(Writer { cipher: Some(cipher), ..writer })
    }

    fn begin(mut out: W, format: u32, manifest: &BackupManifest, state_version: u32) -> io::Result<Writer<W>> {
        let header = [&MAGIC[..], &format.to_le_bytes(), &state_version.to_le_bytes()].concat();
        out.write_all(&header)?;
        let mut writer = Writer { out, hasher: blake3::Hasher::new(), cipher: None };
        writer.hasher.update(&header);
        writer.block(&encode(manifest)?)?;
        Ok(writer)
    }

    pub fn page(&mut self, page: &BackupPage) -> io::Result<()> {
        let mut payload = encode(page)?;
        if let Some(cipher) = &self.cipher {
            payload = cipher.encrypt(payload)?;
        }
        self.block(&payload)
    }

    /// Writes the end mark. The caller flushes and syncs the output.
    pub fn finish(mut self) -> io::Result<W> {
        self.block(&[])?;
        Ok(self.out)
    }

    pub(super) fn block(&mut self, payload: &[u8]) -> io::Result<()> {
        let len = (payload.len() as u32).to_le_bytes();
        let checksum = self.hasher.update(&len).update(payload).finalize();
        [&len[..], payload, checksum.as_bytes()].into_iter().try_for_each(|bytes| self.out.write_all(bytes))
    }
}

/// Reads a backup file. The rows are verified only when `next_rows` has returned `None`.
pub struct Reader<R> {
    blocks: Blocks<R>,
    pub manifest: BackupManifest,
    pub(super) state_version: u32,
    /// `None` if the file is not encrypted.
    pub label: Option<Label>,
    cipher: Option<Arc<dyn Cipher>>,
    hash: StateHash,
}

impl<R: Read> Reader<R> {
    pub fn new(mut input: R) -> Result<Reader<R>, BackupError> {
        let mut header = Vec::new();
        input.by_ref().take(16).read_to_end(&mut header)?;
        let Some(&[a, b, c, d, e, f, g, h]) = header.strip_prefix(MAGIC) else { return Err(BackupError::NotABackup) };
        let (format, state) = (u32::from_le_bytes([a, b, c, d]), u32::from_le_bytes([e, f, g, h]));
        let mut blocks = Blocks { input, hasher: blake3::Hasher::new(), offset: header.len() as u64 };
        blocks.hasher.update(&header);
        // Every format keeps the framing of the first block, so a damaged version number is not mistaken for a newer
        // one.
        let first = blocks.read()?;
        if format > ENCRYPTED_FORMAT || state > STATE_VERSION {
            return Err(BackupError::Newer { format, state });
        }
        let label = if format == ENCRYPTED_FORMAT { Some(decode(&blocks.read()?)?) } else { None };
        let (manifest, hash) = (decode(&first)?, StateHash::default());
        Ok(Reader { blocks, manifest, state_version: state, label, cipher: None, hash })
    }

    /// Makes the pages readable if the file is encrypted with this cipher, and returns whether it is.
    pub fn unlock(&mut self, cipher: Arc<dyn Cipher>) -> bool {
        let fits = self.label.as_ref().is_some_and(|label| label.recipient == cipher.recipient());
        if fits {
            self.cipher = Some(cipher);
        }
        fits
    }

    /// The key that the reader lacks to decrypt the pages.
    pub fn missing_key(&self) -> Option<NodeId> {
        self.label.as_ref().filter(|_| self.cipher.is_none()).map(|label| label.key)
    }

    /// Reads the rest of the file and checks every checksum. It also checks the state hash, unless it lacks the key.
    pub fn verify(mut self) -> Result<BackupManifest, BackupError> {
        if self.missing_key().is_some() {
            while self.blocks.read_until_end()?.is_some() {}
        } else {
            while self.next_rows()?.is_some() {}
        }
        Ok(self.manifest)
    }

    /// The next page in the wire encoding.
    pub(super) fn next_page(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        if let Some(key) = self.missing_key() {
            return Err(BackupError::Encrypted(key));
        }
        match (self.blocks.read_until_end()?, &self.cipher) {
            (Some(stored), Some(cipher)) => {
                cipher.decrypt(&stored).map(Some).map_err(|error| BackupError::Damaged(error.to_string()))
            }
            (page, _) => Ok(page),
        }
    }

    pub fn next_rows(&mut self) -> Result<Option<Vec<Change>>, BackupError> {
        let Some(page) = self.next_page()? else { return self.check_hash().map(|()| None) };
        let BackupPage { table: name, rows } = decode(&page)?;
        let table = table_named(&name)?;
        rows.iter().for_each(|(key, value)| self.hash.change(table, key, None, Some(value)));
        Ok(Some(rows.into_iter().map(|(key, value)| Change { table, key, value: Some(value) }).collect()))
    }

    fn check_hash(&self) -> Result<(), BackupError> {
        if self.hash.to_bytes() != self.manifest.state_hash {
            return Err(BackupError::Damaged("its rows do not match the leader's state hash".into()));
        }
        Ok(())
    }
}

struct Blocks<R> {
    input: R,
    hasher: blake3::Hasher,
    /// Where the next block starts.
    offset: u64,
}

impl<R: Read> Blocks<R> {
    /// `None` at the end mark, which nothing may follow.
    fn read_until_end(&mut self) -> Result<Option<Vec<u8>>, BackupError> {
        let block = self.read()?;
        if block.is_empty() && self.input.read(&mut [0])? > 0 {
            return Err(BackupError::Damaged(format!("bytes follow its end at offset {}", self.offset)));
        }
        Ok(Some(block).filter(|block| !block.is_empty()))
    }

    fn read(&mut self) -> Result<Vec<u8>, BackupError> {
        let offset = self.offset;
        let damaged = |what: &str| BackupError::Damaged(format!("the block at offset {offset} {what}"));
        let mut fill = |buffer: &mut [u8]| match self.input.read_exact(buffer) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(damaged("is truncated")),
            read => read.map_err(BackupError::from),
        };
        let (mut len, mut checksum) = ([0; 4], [0; 32]);
        fill(&mut len)?;
        let bytes = u32::from_le_bytes(len) as usize;
        if bytes > BLOCK_MAX {
            return Err(damaged("has an invalid length"));
        }
        let mut payload = vec![0; bytes];
        fill(&mut payload)?;
        fill(&mut checksum)?;
        if self.hasher.update(&len).update(&payload).finalize() != checksum {
            return Err(damaged("has a wrong checksum"));
        }
        self.offset += (len.len() + bytes + checksum.len()) as u64;
        Ok(payload)
    }
}

pub(super) fn table_named(name: &str) -> Result<Table, BackupError> {
    let table = Table::ALL.into_iter().find(|table| table.name() == name && *table != Table::Meta);
    table.ok_or_else(|| BackupError::Damaged(format!("it has rows of the unknown table {name:?}")))
}

fn encode(value: &impl Serialize) -> io::Result<Vec<u8>> {
    codec::encode(value).map_err(io::Error::other)
}

fn decode<T: DeserializeOwned>(block: &[u8]) -> Result<T, BackupError> {
    codec::decode(block).map_err(|error| BackupError::Damaged(error.to_string()))
}

/// Reads a whole backup as [`Reader::verify`] does, and returns its manifest.
pub fn verify(input: impl Read) -> Result<BackupManifest, BackupError> {
    Reader::new(input)?.verify()
}

/// Cuts an unfinished file after its last intact page. Returns a writer that continues there, and the next row to fetch.
/// The file must have been begun with the same `cipher`.
pub fn resume(
    mut file: &File,
    cipher: Option<Arc<dyn Cipher>>,
) -> Result<(Writer<BufWriter<&File>>, BackupManifest, BackupCursor), BackupError> {
    file.rewind()?;
    let (mut reader, mut next) = (Reader::new(BufReader::new(file))?, BackupCursor::default());
    if cipher.is_some_and(|cipher| !reader.unlock(cipher)) {
        return Err(BackupError::Damaged("it is not encrypted for this key".into()));
    }
    let (end, hasher) = loop {
        let intact = (reader.blocks.offset, reader.blocks.hasher.clone());
        let last = match reader.next_rows() {
            Ok(Some(mut rows)) => rows.pop(),
            Ok(None) | Err(BackupError::Damaged(_)) => break intact,
            Err(error) => return Err(error),
        };
        if let Some(Change { table, key, .. }) = last {
            let before =
                Table::ALL.into_iter().filter(|other| *other != Table::Meta).take_while(|other| *other != table);
            next = BackupCursor { table: before.count() as u32, key: [&key[..], &[0]].concat() };
        }
    };
    file.set_len(end)?;
    file.seek(SeekFrom::Start(end))?;
    Ok((Writer { out: BufWriter::new(file), hasher, cipher: reader.cipher }, reader.manifest, next))
}

#[cfg(test)]
mod tests {
    use dfs_proto::{ClusterId, Timestamp};

    use super::*;

    fn sample(stored_value: &[u8]) -> Vec<u8> {
        let mut hash = StateHash::default();
        hash.change(Table::Inodes, b"key", None, Some(b"value"));
        let manifest = BackupManifest {
            name: "b".into(),
            cluster: ClusterId([1; 16]),
            taken: Timestamp::default(),
            log_index: 7,
            term: 2,
            namenodes: Vec::new(),
            files: 1,
            directories: 1,
            state_hash: hash.to_bytes(),
            late: 0,
        };
        let mut writer = Writer::new(Vec::new(), &manifest, STATE_VERSION).unwrap();
        let rows = vec![(b"key".to_vec(), stored_value.to_vec())];
        writer.page(&BackupPage { table: "inodes".into(), rows }).unwrap();
        writer.finish().unwrap()
    }

    #[test]
    fn every_changed_missing_or_added_byte_is_detected() {
        let file = sample(b"value");
        assert_eq!(verify(&file[..]).unwrap().log_index, 7);
        let is_refused = |bytes: &[u8]| matches!(verify(bytes), Err(BackupError::Damaged(_) | BackupError::NotABackup));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 0x40;
            assert!(is_refused(&changed) && is_refused(&file[..at]), "byte {at}");
        }
        assert!(is_refused(&[&file[..], &[0]].concat()));
    }

    #[test]
    fn rows_that_differ_from_the_state_hash_are_refused() {
        assert!(verify(&sample(b"other")[..]).unwrap_err().to_string().contains("state hash"));
    }

    #[test]
    fn a_backup_of_a_newer_version_is_not_reported_as_damaged() {
        let header = [&MAGIC[..], &PLAIN_FORMAT.to_le_bytes(), &(STATE_VERSION + 1).to_le_bytes()].concat();
        let mut writer = Writer { out: header.clone(), hasher: blake3::Hasher::new(), cipher: None };
        writer.hasher.update(&header);
        writer.block(b"a manifest with other fields").unwrap();
        assert!(matches!(verify(&writer.out[..]), Err(BackupError::Newer { .. })));
    }
}
