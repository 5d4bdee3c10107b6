//! Verifies a replica on disk frame by frame, in a running datanode or offline.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::{ChunkId, Epoch};
use tracing::warn;

use super::chunk_file::{ChunkFile, ReadFault};
use super::error::{self, StoreError};
use super::format::{Header, HeaderFault, State};
use super::recover::Walk;
use super::volume::chunk_of;
use super::{Form, Replica, Store};
use crate::clock;
use crate::monitoring::events::TOTALS;

/// A verification in progress. It advances in steps, so that its caller controls the rate.
pub struct Verification {
    chunk: ChunkId,
    examined: Replica,
    file: ChunkFile,
    walk: Walk,
}

/// What a verification found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    Whole {
        epoch: Epoch,
        len: u32,
    },
    Damaged {
        epoch: Epoch,
        reason: String,
    },
    /// The replica was sealed, replaced or deleted meanwhile, so there is no result.
    Changed,
}

impl Store {
    /// Starts to verify a replica, which is read from the disk and not from the page cache.
    pub fn begin_verification(&self, chunk: ChunkId) -> Result<Verification, StoreError> {
        let examined = self.check(chunk)?.ok_or(StoreError::NotHere(chunk))?;
        // A replica on a failed volume does not count, even if it is readable.
        if examined.lost {
            self.volume_of(&examined).check()?;
        }
        if examined.state == State::Damaged {
            return Err(StoreError::Damaged { chunk, reason: "an earlier check marked it as damaged".into() });
        }
        let volume = self.volume_of(&examined);
        volume.watch.require_progress()?;
        let pending = volume.watch.begin();
        let opened = ChunkFile::open(&volume.chunk_path(chunk), chunk).and_then(|file| Ok((file.read_header()?, file)));
        drop(pending);
        let reason = match opened {
            Ok((Ok(header), file)) if examined.state != State::Sealed || describes(&header, &examined) => {
                file.forget_cached();
                return Ok(Verification { chunk, examined, file, walk: Walk::default() });
            }
            Ok((Ok(_), _)) => "its header does not match the sealed replica".to_owned(),
            Ok((Err(fault), _)) => fault.to_string(),
            Err(source) if error::is_shortage(&source) => return Err(StoreError::opening(source)),
            Err(source) => format!("cannot be opened: {source}"),
        };
        match self.found_damaged(chunk, &examined, 0, &reason) {
            true => Err(StoreError::Damaged { chunk, reason }),
            // Moved to another volume, or deleted, since it was looked up.
            false => Err(StoreError::NotHere(chunk)),
        }
    }

    /// Verifies about 1 MiB more, and returns whether any bytes remain.
    pub fn step_verification(&self, verification: &mut Verification) -> bool {
        let Verification { chunk, examined, file, walk } = verification;
        let volume = self.volume_of(examined);
        let _pending = volume.watch.begin();
        walk.step(file, *chunk, examined.frames)
    }

    /// Returns the verdict and records it: the time of a success, or the mark of damage.
    pub fn end_verification(&self, verification: Verification) -> Verdict {
        let Verification { chunk, examined, file, walk } = verification;
        let epoch = examined.epoch;
        let reason = match walk.fault {
            None if walk.len == examined.len => {
                let now_s = clock::now_s();
                let same = |replica: &Replica| (replica.epoch, replica.volume) == (epoch, examined.volume);
                let inode = file.inode();
                let note = |replica: &mut Replica| {
                    replica.verified_s = now_s;
                    // An administrator may have overwritten the file with a copy in the other form.
                    if replica.inode == inode {
                        replica.form = replica.form.updated(Form::of(file.layout()));
                    }
                };
                let gate = self.gate(chunk);
                if self.chunks.get(chunk).is_some_and(|replica| same(&replica))
                    && let Some(verified) = self.chunks.update(chunk, note)
                {
                    self.index(chunk, &verified);
                }
                drop(gate);
                if examined.state == State::Sealed
                    && let Err(error) = file.set_verified(SystemTime::now())
                {
                    warn!(%chunk, %error, "cannot record the verification time");
                }
                TOTALS.verified_bytes.increment(examined.len.into());
                return Verdict::Whole { epoch, len: examined.len };
            }
            None => format!("only {} of {} bytes are intact", walk.len, examined.len),
            Some(ReadFault::Io(source)) if error::is_shortage(&source) => return Verdict::Changed,
            Some(fault) => fault.to_string(),
        };
        match self.found_damaged(chunk, &examined, walk.len, &reason) {
            true => Verdict::Damaged { epoch, reason },
            false => Verdict::Changed,
        }
    }
}

fn describes(header: &Header, replica: &Replica) -> bool {
    (header.state, header.epoch, header.len, header.frames)
        == (State::Sealed, replica.epoch, replica.len, replica.frames)
}

/// The result of `dfs datanode verify FILE`, which `Display` prints.
#[derive(Clone, Debug)]
pub struct FileReport {
    pub path: PathBuf,
    /// The format version of the file.
    pub version: u16,
    pub header: Header,
    /// The number of intact frames at the start of the chunk, and their total length.
    pub frames: u32,
    pub whole: u32,
    /// The problems found. The list is empty for a healthy file, which includes an open chunk with a torn tail.
    pub problems: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum VerifyError {
    #[error("{}: {source}", .path.display())]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{}: {fault}", .path.display())]
    Header { path: PathBuf, fault: HeaderFault },
}

/// Reads a chunk file without a running node and verifies every frame. Changes nothing.
pub fn verify_file(path: &Path) -> Result<FileReport, VerifyError> {
    let io = |source| VerifyError::Io { path: path.to_owned(), source };
    // The header contains the chunk's ID, and can be read without knowing it.
    let probe = ChunkFile::open_read_only(path, ChunkId(0)).map_err(io)?;
    let header = probe.read_header().map_err(io)?;
    let header = header.map_err(|fault| VerifyError::Header { path: path.to_owned(), fault })?;
    let file = ChunkFile::open_read_only(path, header.chunk).map_err(io)?;
    let open = header.state == State::Open;
    let walk = Walk::whole(&file, header.chunk, if open { CHUNK_FRAMES_MAX } else { header.frames });
    let mut problems = Vec::new();
    if chunk_of(path).is_some_and(|named| named != header.chunk) {
        problems.push(format!("the file name does not match the chunk id in the header, {}", header.chunk));
    }
    match &walk.fault {
        Some(fault) if !open => problems.push(fault.to_string()),
        None if !open && walk.len != header.len => {
            problems.push(format!("only {} of {} bytes are intact", walk.len, header.len));
        }
        _ => {}
    }
    if header.state == State::Damaged {
        problems.push(format!("marked as damaged after byte {}", header.whole));
    }
    Ok(FileReport {
        path: path.to_owned(),
        version: file.version(),
        header,
        frames: walk.frames,
        whole: walk.len,
        problems,
    })
}

impl FileReport {
    pub fn is_healthy(&self) -> bool {
        self.problems.is_empty()
    }
}

impl fmt::Display for FileReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Header { cluster, chunk, epoch, state, len, generation, .. } = self.header;
        let state = match state {
            State::Open => "open",
            State::Sealed => "sealed",
            State::Damaged => "damaged",
        };
        writeln!(f, "{}", self.path.display())?;
        writeln!(f, "  chunk file version {}", self.version)?;
        writeln!(f, "  cluster    {cluster}")?;
        writeln!(f, "  chunk      {chunk}")?;
        writeln!(f, "  epoch      {epoch}")?;
        writeln!(f, "  state      {state}")?;
        if self.header.state != State::Open {
            writeln!(f, "  length     {len} bytes")?;
        }
        writeln!(f, "  generation {generation}")?;
        writeln!(f, "  intact     {} bytes in {} frames", self.whole, self.frames)?;
        self.problems.iter().try_for_each(|problem| writeln!(f, "  problem: {problem}"))
    }
}
