//! Short-circuit reads: the client reads the chunk files of datanodes on this machine directly, and verifies every
//! frame. For an open chunk it knows only the frames that existed when it received the file; it reads the rest over the
//! network.
//!
//! One task owns the connection to each datanode. When the connection ends, the client closes that datanode's files so
//! that their disk can be unmounted.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::fd::AsRawFd;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use dfs_proto::limits::CHUNK_FRAMES_MAX;
use dfs_proto::msg::data::{FRAME_HEADER_LEN, LocalChunk, LocalOpen, LocalUse};
use dfs_proto::msg::meta::{ChunkLocation, ReplicaAt};
use dfs_proto::{Capability, ChunkId, Extent, FrameHeader, NodeId, Role, WireError};
use dfs_rpc::cold::{self, COLD_MIN};
use dfs_rpc::{LocalStream, RpcError, buffers};
use parking_lot::Mutex;
use rustix::buffer::spare_capacity;
use rustix::fs::{Advice, fadvise, fstat};
use rustix::io::{Errno, ReadWriteFlags, pread, preadv2};
use rustix::system::uname;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::chunk::busy_poll::Patience;
use crate::chunk::read_order::Turn;
use crate::cluster::datanodes::Datanodes;

/// Files held open.
const FILES_MAX: usize = 256;

/// Frame headers of all these files: 40 MiB.
const FRAMES_MAX: usize = 1 << 20;

/// A file that was not read for so long is closed.
const IDLE: Duration = Duration::from_secs(60);

/// A chunk whose file does not reach as far as it has been written since is not asked for again sooner: each answer has
/// all its frames in it.
const REFRESH: Duration = Duration::from_secs(1);

/// Longer reads are for a thread of their own, also if all is in memory: verifying them takes time.
const CACHED_READ_MAX: u32 = 128 << 10;

/// For asking a datanode of this machine for a file. Longer than that, and the network is quicker.
const OPEN_DEADLINE: Duration = Duration::from_millis(500);

/// A datanode that owes an answer for so long gets no more questions through this stream.
const ANSWER_DEADLINE: Duration = Duration::from_secs(10);

/// Questions that wait for one datanode.
const ASKS_MAX: usize = 16;

/// How long a datanode that is elsewhere, or whose door is shut, is not asked again.
const ELSEWHERE: Duration = Duration::from_secs(60);
const SHUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Local {
    doors: Mutex<HashMap<NodeId, Arc<Door>>>,
    /// Also in the hands of the tasks that keep the streams, which must not keep these alive.
    files: Arc<Mutex<Files>>,
    patience: Patience,
    /// Bytes read from each datanode's files since the last report to the leader.
    unreported: Mutex<HashMap<NodeId, u64>>,
}

impl Local {
    pub fn count_read(&self, node: NodeId, bytes: u32) {
        *self.unreported.lock().entry(node).or_default() += u64::from(bytes);
    }

    pub fn take_counts(&self) -> Vec<(NodeId, u64)> {
        self.unreported.lock().drain().collect()
    }

    /// Whether a file of the chunk is open here.
    pub fn has(&self, location: &ChunkLocation) -> bool {
        let files = self.files.lock();
        location.replicas.iter().any(|replica| files.open.contains_key(&(location.chunk, replica.node)))
    }
}

/// The way to one datanode.
#[derive(Default)]
struct Door {
    /// To the task that keeps the stream.
    asks: tokio::sync::Mutex<Option<mpsc::Sender<Ask>>>,
    shut_until: Mutex<Option<Instant>>,
}

/// A question for a chunk's file.
struct Ask {
    chunk: ChunkId,
    /// So far the file has to reach.
    end: u32,
    capability: Capability,
    answer: oneshot::Sender<Option<Arc<ChunkFile>>>,
}

impl Door {
    fn is_shut(&self) -> bool {
        self.shut_until.lock().is_some_and(|until| Instant::now() < until)
    }

    fn shut(&self, time: Duration) {
        *self.shut_until.lock() = Some(Instant::now() + time);
    }
}

#[derive(Default)]
struct Files {
    open: HashMap<(ChunkId, NodeId), Held>,
    frames: usize,
}

struct Held {
    file: Arc<ChunkFile>,
    given: Instant,
    used: Instant,
}

/// What is known of the file of a chunk.
enum Known {
    Here(Arc<ChunkFile>),
    /// It is here, too short, and too new to be asked for again.
    Short,
    No,
}

impl Files {
    /// A file that reaches `end`.
    fn get(&mut self, key: (ChunkId, NodeId), end: u32, now: Instant) -> Known {
        match self.open.get_mut(&key) {
            Some(held) if held.file.end() >= end => {
                held.used = now;
                Known::Here(held.file.clone())
            }
            Some(held) if now.duration_since(held.given) < REFRESH => Known::Short,
            _ => Known::No,
        }
    }

    fn insert(&mut self, key: (ChunkId, NodeId), file: Arc<ChunkFile>, now: Instant) {
        self.remove(key);
        self.frames += file.frames.len();
        self.open.insert(key, Held { file, given: now, used: now });
        while self.open.len() > FILES_MAX || self.frames > FRAMES_MAX {
            let Some((&oldest, _)) = self.open.iter().min_by_key(|(_, held)| held.used) else { return };
            self.remove(oldest);
        }
    }

    fn remove(&mut self, key: (ChunkId, NodeId)) {
        if let Some(held) = self.open.remove(&key) {
            self.frames -= held.file.frames.len();
        }
    }

    fn close_idle(&mut self, now: Instant) {
        self.close(|_, held| now.duration_since(held.used) >= IDLE);
    }

    fn close_of(&mut self, node: NodeId) {
        self.close(|of, _| of == node);
    }

    fn close(&mut self, which: impl Fn(NodeId, &Held) -> bool) {
        let keys: Vec<_> =
            self.open.iter().filter(|((_, node), held)| which(*node, held)).map(|(key, _)| *key).collect();
        keys.into_iter().for_each(|key| self.remove(key));
    }
}

/// A chunk's file, as far as its frames are known.
pub(crate) struct ChunkFile {
    chunk: ChunkId,
    file: File,
    data_start: u64,
    /// One behind the other from the start of the chunk on.
    frames: Vec<FrameHeader>,
}

impl ChunkFile {
    /// `None` if the frames leave gaps or do not end where the chunk does.
    fn new(chunk: ChunkId, found: &LocalChunk, file: File, frames: Vec<FrameHeader>) -> Option<ChunkFile> {
        let mut end = 0;
        for frame in &frames {
            if frame.offset != end {
                return None;
            }
            end = frame.end();
        }
        (end == found.len).then_some(ChunkFile { chunk, file, data_start: found.data_start, frames })
    }

    fn end(&self) -> u32 {
        self.frames.last().map_or(0, FrameHeader::end)
    }

    /// The frames that overlap a range, if they reach its end.
    fn frames_in(&self, offset: u32, end: u32) -> Option<&[FrameHeader]> {
        let first = self.frames.partition_point(|frame| frame.end() <= offset);
        let behind = self.frames.partition_point(|frame| frame.offset < end);
        self.frames.get(first..behind).filter(|wanted| wanted.last().is_some_and(|last| last.end() >= end))
    }

    /// Exactly these bytes, verified. Blocks for the disk. Who goes through the file has a `turn`, which is over when the
    /// bytes have come from the disk; he gets them past the page cache. The error says what is wrong with the replica, and
    /// has the bytes in front of that.
    pub fn read(&self, offset: u32, len: u32, turn: Option<Turn>) -> Result<Bytes, (Bytes, String)> {
        let end = offset + len;
        let Some(wanted) = self.frames_in(offset, end) else {
            let here = self.end();
            let front = if here > offset { self.read(offset, here - offset, turn) } else { Ok(Bytes::new()) };
            return Err((front.unwrap_or_else(|(front, _)| front), format!("the replica ends before offset {end}")));
        };
        let (place, total) = self.place_of(wanted);
        let read = match turn {
            Some(turn) => self.read_cold(place, total).map(Ok).unwrap_or_else(|| {
                turn.wait();
                let read = buffers::filled(total, |bytes| read_once(&self.file, place, bytes));
                drop(turn);
                read
            }),
            None => read_at(&self.file, place, total).map(Bytes::from),
        };
        let bytes = read.map_err(|e| (Bytes::new(), e.to_string()))?;
        self.verified(wanted, bytes, offset, len)
    }

    /// Straight from the disk, which takes a descriptor of its own. Only root and the datanode's user can be sure to get one.
    fn read_cold(&self, place: u64, len: usize) -> Option<Bytes> {
        if len < COLD_MIN as usize {
            return None;
        }
        let own = File::open(format!("/proc/self/fd/{}", self.file.as_raw_fd())).ok()?;
        cold::read(&own, place, len).ok()?
    }

    /// Whether the datanode has deleted it meanwhile, and cut it off.
    pub fn is_removed(&self) -> bool {
        fstat(&self.file).is_ok_and(|stat| stat.st_nlink == 0)
    }

    /// As `read`, if none of it has to come from the disk and all of it is right.
    pub fn read_cached(&self, offset: u32, len: u32) -> Option<Bytes> {
        let wanted = self.frames_in(offset, offset + len)?;
        let (place, total) = self.place_of(wanted);
        let mut bytes = vec![0; total];
        let read = preadv2(&self.file, &mut [IoSliceMut::new(&mut bytes)], place, ReadWriteFlags::NOWAIT);
        read.ok().filter(|read| *read == total)?;
        self.verified(wanted, bytes.into(), offset, len).ok()
    }

    /// Where frames that follow each other lie in the file, and how many bytes they have.
    fn place_of(&self, frames: &[FrameHeader]) -> (u64, usize) {
        let (start, end) = (frames[0].offset, frames[frames.len() - 1].end());
        (self.data_start + u64::from(start), (end - start) as usize)
    }

    /// Verifies the bytes of these frames, and cuts the range out of them.
    fn verified(&self, frames: &[FrameHeader], bytes: Bytes, offset: u32, len: u32) -> Result<Bytes, (Bytes, String)> {
        let start = frames[0].offset;
        let skip = (offset - start) as usize;
        for frame in frames {
            let at = (frame.offset - start) as usize;
            if !frame.matches(self.chunk, &bytes[at..at + frame.len as usize]) {
                let front = if at > skip { bytes.slice(skip..at) } else { Bytes::new() };
                return Err((front, format!("checksum mismatch in the frame at offset {}", frame.offset)));
            }
        }
        Ok(bytes.slice(skip..skip + len as usize))
    }
}

/// What is read with this does not stay in the page cache.
static DONT_CACHE: LazyLock<ReadWriteFlags> = LazyLock::new(|| dont_cache(uname().release().to_bytes()));

/// `RWF_DONTCACHE`, unless it is dangerous: in Linux 6.14, the first that has it, a page could go that had been written to
/// meanwhile.
fn dont_cache(release: &[u8]) -> ReadWriteFlags {
    if release.starts_with(b"6.14") { ReadWriteFlags::empty() } else { ReadWriteFlags::from_bits_retain(0x80) }
}

/// Fills `bytes` with what is at `offset`, for somebody who goes through all of the file. Mostly the mount's cache has it
/// then, and twice it would only take the room of something else.
fn read_once(file: &File, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
    let (mut filled, mut flags) = (0, *DONT_CACHE);
    while filled < bytes.len() {
        match preadv2(file, &mut [IoSliceMut::new(&mut bytes[filled..])], offset + filled as u64, flags) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(read) => filled += read,
            Err(Errno::INTR) => {}
            // Older kernels do not know it, and some file systems do not take it.
            Err(_) if !flags.is_empty() => flags = ReadWriteFlags::empty(),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Reads exactly `len` bytes into fresh memory, which is not zeroed first.
fn read_at(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(len);
    while bytes.len() < len {
        let at = offset + bytes.len() as u64;
        match pread(file, spare_capacity(&mut bytes), at) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    // The allocator may have given room for more.
    bytes.truncate(len);
    Ok(bytes)
}

impl Local {
    /// The extent's bytes, if they are in this machine's memory and known to be right: nothing is waited for but a quick
    /// disk, by who has a thread of its own.
    pub fn read_cached(&self, location: &ChunkLocation, extent: &Extent) -> Option<Bytes> {
        if extent.len > CACHED_READ_MAX {
            return None;
        }
        let now = Instant::now();
        let known = |node| match self.files.lock().get((extent.chunk, node), extent.chunk_end(), now) {
            Known::Here(file) => Some(file),
            Known::Short | Known::No => None,
        };
        let (node, file) = location.replicas.iter().find_map(|replica| Some((replica.node, known(replica.node)?)))?;
        let look = || file.read_cached(extent.chunk_offset, extent.len);
        look().or_else(|| self.patience.look_again(look)).inspect(|_| self.count_read(node, extent.len))
    }

    /// The replica's file, if its datanode runs on this machine and it reaches to `end`.
    pub async fn file(
        &self,
        datanodes: &Datanodes,
        replica: &ReplicaAt,
        chunk: ChunkId,
        end: u32,
        capability: &Capability,
    ) -> Option<Arc<ChunkFile>> {
        let key = (chunk, replica.node);
        match self.files.lock().get(key, end, Instant::now()) {
            Known::Here(file) => return Some(file),
            Known::Short => return None,
            Known::No => {}
        }
        let door = self.doors.lock().entry(replica.node).or_default().clone();
        if door.is_shut() {
            return None;
        }
        let work = async {
            let asks = {
                let mut kept = door.asks.lock().await;
                match kept.as_ref().filter(|asks| !asks.is_closed()) {
                    Some(asks) => asks.clone(),
                    None if door.is_shut() => return Ok(None),
                    None => {
                        let Some(stream) = enter(datanodes, replica).await? else {
                            door.shut(ELSEWHERE);
                            return Ok(None);
                        };
                        let (asks, asked) = mpsc::channel(ASKS_MAX);
                        let revoked = datanodes.pool.until_revoked(Role::Datanode, replica.node);
                        tokio::spawn(keep(self.files.clone(), replica.node, stream, asked, revoked));
                        kept.insert(asks).clone()
                    }
                }
            };
            let (answer, answered) = oneshot::channel();
            let ended = || RpcError::Closed("the short-circuit connection has closed".into());
            asks.send(Ask { chunk, end, capability: capability.clone(), answer }).await.map_err(|_| ended())?;
            answered.await.map_err(|_| ended())
        };
        match tokio::time::timeout(OPEN_DEADLINE, work)
            .await
            .unwrap_or(Err(RpcError::Timeout(OPEN_DEADLINE.as_millis())))
        {
            Ok(file) => file,
            Err(error) => {
                debug!(node = %datanodes.name(replica.node), %error, "short-circuit read unavailable; using the network");
                door.shut(SHUT);
                None
            }
        }
    }

    /// Not to be read again: it was replaced, or it has decayed.
    pub fn close_file(&self, chunk: ChunkId, node: NodeId) {
        self.files.lock().remove((chunk, node));
    }

    /// Starts a task that closes idle files until `stopped` is cancelled.
    pub fn start_closing_idle(&self, stopped: CancellationToken) {
        tokio::spawn(stopped.run_until_cancelled_owned(close_idle_files(Arc::downgrade(&self.files))));
    }
}

async fn close_idle_files(files: Weak<Mutex<Files>>) {
    loop {
        tokio::time::sleep(IDLE / 2).await;
        let Some(files) = files.upgrade() else { return };
        files.lock().close_idle(Instant::now());
    }
}

/// A connection to a datanode of this machine; `None` if it is elsewhere.
async fn enter(datanodes: &Datanodes, replica: &ReplicaAt) -> Result<Option<LocalStream>, RpcError> {
    let connection = datanodes.connect(replica).await?;
    if !connection.is_local() {
        return Ok(None);
    }
    connection.enter(LocalUse::Files).await.map(Some)
}

/// Asks a datanode for files, one after the other, until the stream ends, the datanode is revoked or the client is dropped.
async fn keep(
    files: Arc<Mutex<Files>>,
    node: NodeId,
    mut stream: LocalStream,
    mut asked: mpsc::Receiver<Ask>,
    revoked: impl Future<Output = ()>,
) {
    let mut revoked = std::pin::pin!(revoked);
    loop {
        let ask = tokio::select! {
            () = stream.ended() => break,
            () = &mut revoked => break,
            ask = asked.recv() => ask,
        };
        let Some(Ask { chunk, end, capability, answer }) = ask else { break };
        let key = (chunk, node);
        // It may have come with a question before this one.
        let known = files.lock().get(key, end, Instant::now());
        let file = match known {
            Known::Here(file) => Some(file),
            Known::Short => None,
            Known::No => {
                let opened = tokio::time::timeout(ANSWER_DEADLINE, open(&mut stream, chunk, &capability)).await;
                match opened.unwrap_or(Err(RpcError::Timeout(ANSWER_DEADLINE.as_millis()))) {
                    Ok(opened) => {
                        let opened = opened.map(Arc::new);
                        if let Some(file) = &opened {
                            files.lock().insert(key, file.clone(), Instant::now());
                        }
                        opened.filter(|file| file.end() >= end)
                    }
                    Err(error) => {
                        debug!(%node, %error, "the short-circuit connection failed");
                        break;
                    }
                }
            }
        };
        // Who asked may not have waited.
        let _ = answer.send(file);
    }
    // Before `asked` is dropped: only then does another stream take the place of this one.
    files.lock().close_of(node);
}

/// Asks for a chunk's file; `None` if the node does not give it, and says so.
async fn open(
    stream: &mut LocalStream,
    chunk: ChunkId,
    capability: &Capability,
) -> Result<Option<ChunkFile>, RpcError> {
    stream.send(&LocalOpen { chunk, capability: capability.clone() }).await?;
    let found = match stream.recv::<Result<LocalChunk, WireError>>().await? {
        Ok(found) => found,
        Err(refusal) => {
            debug!(%chunk, error = refusal.message, "the datanode declined a short-circuit read");
            return Ok(None);
        }
    };
    if found.frames > CHUNK_FRAMES_MAX {
        return Err(RpcError::Malformed(format!("the chunk has too many frames: {}", found.frames)));
    }
    let file = File::from(stream.recv_file().await?);
    // The kernel then reads twice as far ahead. A hint, which only some file systems do not take.
    _ = fadvise(&file, 0, None, Advice::Sequential);
    let mut bytes = vec![0; found.frames as usize * FRAME_HEADER_LEN];
    stream.read_exact(&mut bytes).await?;
    let headers = bytes.as_chunks::<FRAME_HEADER_LEN>().0.iter().map(FrameHeader::from_bytes);
    let frames: Option<Vec<FrameHeader>> = headers.collect();
    let sound = frames.and_then(|frames| ChunkFile::new(chunk, &found, file, frames));
    sound.map(Some).ok_or_else(|| RpcError::Malformed("the frame headers do not cover the chunk".into()))
}

#[cfg(test)]
mod tests;
