//! The two halves of a stream over a Unix socket of its own. A closed socket does not tell a finished stream from a
//! failed one, so data travels in runs: a four-byte little-endian length, then that many bytes. An empty run ends the
//! stream.

use std::io::{self, IoSlice};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use rustix::io::Errno;
use rustix::net::{SendFlags, Shutdown, send, shutdown};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::endpoint::Connection;
use crate::error::{RpcError, lost};
use crate::unix;

const HEADER: usize = 4;

const END: [u8; HEADER] = [0; HEADER];

/// The slices in one system call. The kernel accepts up to 1024.
const PIECES_MAX: usize = 512;

/// The read size when the wanted length is unknown, as for messages and for the headers between bulk data.
const READ_AHEAD: usize = 4 << 10;

/// The read size for consecutive frames. One system call for each header and each frame would cost more than copying
/// them.
const FRAMES_AHEAD: usize = 256 << 10;

/// The deadline for sending the end of a stream whose reader accepts no data.
const END_DEADLINE: Duration = Duration::from_secs(30);

/// How often the writer checks whether the peer still reads, because the kernel sends no notification.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct SendStream {
    /// `None` once the stream is finished or reset.
    half: Option<unix::WriteHalf>,
    /// A write was cancelled in the middle of a run, so nothing can follow it.
    broken: bool,
    beside: Option<Connection>,
}

pub(crate) struct RecvStream {
    half: unix::ReadHalf,
    /// Received bytes that have not been consumed. They can reach beyond the current run.
    ahead: BytesMut,
    /// The remaining length of the current run.
    run: usize,
    ended: bool,
    beside: Option<Connection>,
}

/// Makes a stream of a socket. The stream fails when the connection `beside` ends.
pub(crate) fn halves(
    (read, write): (unix::ReadHalf, unix::WriteHalf),
    beside: Option<Connection>,
) -> (SendStream, RecvStream) {
    let send = SendStream { half: Some(write), broken: false, beside: beside.clone() };
    (send, RecvStream { half: read, ahead: BytesMut::new(), run: 0, ended: false, beside })
}

/// Runs I/O that may wait for the peer, and fails if the stream's associated connection ends first.
async fn beside<T>(connection: &Option<Connection>, work: impl Future<Output = io::Result<T>>) -> Result<T, RpcError> {
    let Some(connection) = connection else { return work.await.map_err(lost) };
    tokio::select! {
        biased;
        done = work => done.map_err(lost),
        () = connection.closed() => Err(RpcError::Closed("the stream's control connection was closed".into())),
    }
}

impl SendStream {
    pub async fn write(&mut self, bytes: Bytes) -> Result<(), RpcError> {
        self.write_all(&mut [bytes]).await
    }

    /// Sends several pieces in order, without a copy. Cancelling the call breaks the stream.
    pub async fn write_all(&mut self, pieces: &mut [Bytes]) -> Result<(), RpcError> {
        let Some(half) = self.half.as_mut().filter(|_| !self.broken) else {
            return Err(RpcError::Closed("the stream was aborted".into()));
        };
        for pieces in pieces.chunks_mut(PIECES_MAX) {
            let len = pieces.iter().map(Bytes::len).sum::<usize>();
            if len == 0 {
                continue;
            }
            let len = u32::try_from(len)
                .map_err(|_| RpcError::Malformed(format!("{len} bytes are too many for one write")))?;
            let header = len.to_le_bytes();
            let mut slices: Vec<IoSlice<'_>> =
                std::iter::once(IoSlice::new(&header)).chain(pieces.iter().map(|piece| IoSlice::new(piece))).collect();
            let mut left = &mut slices[..];
            while !left.is_empty() {
                match beside(&self.beside, half.write_vectored(left)).await? {
                    0 => return Err(lost(io::Error::from(io::ErrorKind::WriteZero))),
                    written => IoSlice::advance_slices(&mut left, written),
                }
                self.broken = !left.is_empty();
            }
            pieces.iter_mut().for_each(Bytes::clear);
        }
        Ok(())
    }

    pub fn finish(&mut self) {
        // A broken stream must not look finished. If the connection has closed, the stream counts as broken too.
        let broken = self.broken || self.beside.as_ref().is_some_and(Connection::is_closed);
        let Some(mut half) = self.half.take().filter(|_| !broken) else { return self.reset() };
        let written = half.try_write(&END).unwrap_or(0);
        if written < HEADER
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            // The socket's buffer is full.
            runtime.spawn(async move { _ = tokio::time::timeout(END_DEADLINE, half.write_all(&END[written..])).await });
        }
    }

    /// Returns when the peer does not want to read any more, or is gone.
    pub async fn stopped(&mut self) {
        // Even an empty write fails once the peer has stopped reading.
        let is_read = |half: &unix::WriteHalf| send(half, &[], SendFlags::NOSIGNAL) != Err(Errno::PIPE);
        while self.half.as_ref().is_some_and(is_read) {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    }

    /// Aborts the stream, so that the peer sees an error.
    pub fn reset(&mut self) {
        self.half = None;
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        self.finish();
    }
}

impl RecvStream {
    /// The next received bytes, at most `max`, or `None` at the end.
    pub async fn read(&mut self, max: usize) -> Result<Option<Bytes>, RpcError> {
        if !self.next_run().await? {
            return Ok(None);
        }
        if self.ahead.is_empty() {
            self.receive(READ_AHEAD).await?;
        }
        let len = max.min(self.run).min(self.ahead.len());
        self.run -= len;
        Ok(Some(self.ahead.split_to(len).freeze()))
    }

    /// Copies the next received bytes to the start of `buf`, and returns their number, or 0 at the end.
    pub async fn read_slice(&mut self, buf: &mut [u8]) -> Result<usize, RpcError> {
        if !self.next_run().await? {
            return Ok(0);
        }
        if self.ahead.is_empty() {
            self.receive(if buf.len() > READ_AHEAD { FRAMES_AHEAD } else { READ_AHEAD }).await?;
        }
        let len = buf.len().min(self.run).min(self.ahead.len());
        self.ahead.copy_to_slice(&mut buf[..len]);
        self.run -= len;
        Ok(len)
    }

    /// Appends at most `max` received bytes to `target`, and returns their number, or 0 at the end.
    pub async fn read_into(&mut self, target: &mut BytesMut, max: usize) -> Result<usize, RpcError> {
        if !self.next_run().await? {
            return Ok(0);
        }
        let max = max.min(self.run);
        let len = if self.ahead.is_empty() {
            match beside(&self.beside, self.half.read_buf(&mut target.limit(max))).await? {
                0 => return Err(broken_off()),
                len => len,
            }
        } else {
            let len = max.min(self.ahead.len());
            target.extend_from_slice(&self.ahead[..len]);
            self.ahead.advance(len);
            len
        };
        self.run -= len;
        Ok(len)
    }

    /// The next `len` bytes as one slice. It shares its allocation with neighbouring data, so do not keep it for long.
    /// Returns `None` and consumes nothing if the bytes span several runs or exceed `FRAMES_AHEAD`.
    pub async fn read_shared(&mut self, len: usize) -> Result<Option<Bytes>, RpcError> {
        // An empty read must not wait for the next run.
        if len == 0 {
            return Ok(Some(Bytes::new()));
        }
        if len > FRAMES_AHEAD || !self.next_run().await? || len > self.run {
            return Ok(None);
        }
        while self.ahead.len() < len {
            // After an error, the partial bytes must not be mistaken for later data.
            self.receive_frames(len - self.ahead.len()).await.inspect_err(|_| self.ahead.clear())?;
        }
        self.run -= len;
        Ok(Some(self.ahead.split_to(len).freeze()))
    }

    /// Advances to the next run if the current one is exhausted. Returns `false` at the end of the stream.
    async fn next_run(&mut self) -> Result<bool, RpcError> {
        while self.run == 0 && !self.ended {
            match self.ahead.first_chunk::<HEADER>() {
                Some(header) => {
                    self.run = u32::from_le_bytes(*header) as usize;
                    self.ended = self.run == 0;
                    self.ahead.advance(HEADER);
                }
                None => self.receive(READ_AHEAD).await?,
            }
        }
        Ok(!self.ended)
    }

    /// Receives more bytes, of which `missing` are needed. Frames that arrive one at a time share an allocation until
    /// it is full. Otherwise each would keep a whole allocation alive, however short it is.
    async fn receive_frames(&mut self, missing: usize) -> Result<(), RpcError> {
        let room = self.ahead.capacity() - self.ahead.len();
        self.receive(if room < missing { FRAMES_AHEAD } else { room }).await
    }

    /// Receives at most `max` bytes.
    async fn receive(&mut self, max: usize) -> Result<(), RpcError> {
        self.ahead.reserve(max);
        let mut room = (&mut self.ahead).limit(max);
        match beside(&self.beside, self.half.read_buf(&mut room)).await? {
            0 => Err(broken_off()),
            _ => Ok(()),
        }
    }

    /// Tells the peer to stop sending.
    pub fn stop(&mut self) {
        // Fails only if the peer is gone.
        _ = shutdown(&self.half, Shutdown::Read);
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        if !self.ended {
            self.stop();
        }
    }
}

fn broken_off() -> RpcError {
    RpcError::Closed("the peer disconnected or aborted the stream".into())
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::unix::net::UnixStream;

    use crate::stream::{RecvStream, SendStream};

    use super::*;

    /// One direction of a stream.
    fn pair() -> (SendStream, RecvStream) {
        let (near, far) = sockets();
        let ((send, _), (_, recv)) = (split_whole(near), split_whole(far));
        (send, recv)
    }

    fn sockets() -> (UnixStream, UnixStream) {
        let (near, far) = UnixStream::pair().unwrap();
        near.set_nonblocking(true).unwrap();
        far.set_nonblocking(true).unwrap();
        (near, far)
    }

    fn split_whole(stream: UnixStream) -> (SendStream, RecvStream) {
        let halves = crate::stream::Halves::socket(halves(unix::split(stream.into()).unwrap(), None));
        halves.into_stream(dfs_proto::release::Release::Current, None)
    }

    fn noise(len: usize) -> Bytes {
        (0..len).map(|i| (i * i / 7 + i) as u8).collect()
    }

    /// How long a test waits for something that must not happen.
    const MOMENT: Duration = Duration::from_millis(50);

    #[tokio::test]
    async fn pieces_arrive_in_order_however_they_are_read() {
        let (near, far) = sockets();
        let ((mut send, _back), (_forth, mut recv)) = (split_whole(near), split_whole(far));
        let long = noise(3 << 20);
        let sent = long.clone();
        let sending = tokio::spawn(async move {
            send.send(&"first").await.unwrap();
            for len in [1, 70_000, 0, 5, 1 << 20] {
                let mut many: Vec<Bytes> = sent.slice(..len).chunks(3001).map(Bytes::copy_from_slice).collect();
                send.send_raw_all(&mut many).await.unwrap();
            }
            send.send_raw(sent).await.unwrap();
            send.send_raw(Bytes::new()).await.unwrap();
            send.send(&"last").await.unwrap();
        });
        assert_eq!(recv.recv::<String>().await.unwrap(), "first");
        let mut small = [0; 30_000];
        recv.read_exact(&mut small[..1]).await.unwrap();
        recv.read_exact(&mut small).await.unwrap();
        assert!(small[..] == long[..30_000]);
        assert!(recv.read_whole(40_002).await.unwrap()[..] == [&long[30_000..70_000], &long[..2]].concat());
        assert!(recv.read_whole(3).await.unwrap() == long[2..5]);
        let mut seen = Vec::new();
        while seen.len() < 1 << 20 {
            let chunk = recv.read_chunk((1 << 20) - seen.len()).await.unwrap().unwrap();
            seen.extend_from_slice(&chunk);
        }
        assert!(seen == long[..1 << 20]);
        assert!(recv.read_whole(3 << 20).await.unwrap() == long);
        assert_eq!(recv.recv_optional::<String>().await.unwrap().unwrap(), "last");
        assert!(recv.recv_optional::<String>().await.unwrap().is_none(), "the end, in order");
        assert!(recv.read_chunk(1).await.unwrap().is_none());
        sending.await.unwrap();
    }

    #[tokio::test]
    async fn frames_arrive_whole_wherever_a_read_or_a_run_ends() {
        let (mut send, mut recv) = pair();
        let all = noise(FRAMES_AHEAD + 500);
        let frame = |number: usize| all.slice(number..number * 1009 % FRAMES_AHEAD + number);
        let sending = tokio::spawn({
            let frames: Vec<Bytes> = (0..500).map(frame).collect();
            async move {
                for frames in frames.chunks(7) {
                    let len = |frame: &Bytes| Bytes::copy_from_slice(&(frame.len() as u32).to_le_bytes());
                    // Without the last byte, which begins the next run.
                    let mut pieces: Vec<Bytes> = frames.iter().flat_map(|frame| [len(frame), frame.clone()]).collect();
                    let last = pieces.pop().unwrap();
                    let cut = last.len().saturating_sub(1);
                    pieces.push(last.slice(..cut));
                    send.send_raw_all(&mut pieces).await.unwrap();
                    send.send_raw(last.slice(cut..)).await.unwrap();
                }
            }
        });
        let mut len = [0; 4];
        for number in 0..500 {
            recv.read_exact(&mut len).await.unwrap();
            assert!(recv.read_whole(u32::from_le_bytes(len) as usize).await.unwrap() == frame(number), "{number}");
        }
        sending.await.unwrap();
        assert!(!recv.read_exact_or_end(&mut len).await.unwrap());
    }

    #[tokio::test]
    async fn short_frames_that_come_one_by_one_share_their_memory() {
        let (mut send, mut recv) = pair();
        let mut frames = Vec::new();
        for _ in 0..100 {
            send.send_raw(noise(4100)).await.unwrap();
            recv.read_exact(&mut [0; 4]).await.unwrap();
            frames.push(recv.read_whole(4096).await.unwrap());
        }
        let is_beside = |pair: &&[Bytes]| pair[1].as_ptr().addr().wrapping_sub(pair[0].as_ptr().addr()) < 8192;
        assert!(frames.windows(2).filter(is_beside).count() > 90);
    }

    #[tokio::test]
    async fn a_sender_that_goes_is_told_from_one_that_has_ended() {
        let (mut send, mut recv) = pair();
        send.send_raw(noise(10)).await.unwrap();
        send.reset();
        assert_eq!(recv.read_whole(10).await.unwrap(), noise(10));
        assert!(recv.read_exact_or_end(&mut [0]).await.is_err(), "given up");

        let (mut near, far) = sockets();
        let (_, mut recv) = split_whole(far);
        near.write_all(&[3, 0, 0, 0, 7]).unwrap();
        drop(near);
        let mut bytes = [0; 1];
        recv.read_exact(&mut bytes).await.unwrap();
        assert_eq!(bytes, [7]);
        assert!(recv.read_exact_or_end(&mut bytes).await.is_err(), "within a run");
        assert!(recv.read_whole(1).await.is_err());

        let (mut near, far) = sockets();
        let (_, mut recv) = split_whole(far);
        near.write_all(&[3, 0, 0, 0, 7]).unwrap();
        drop(near);
        assert!(recv.read_whole(2).await.is_err());
        assert!(recv.read_exact_or_end(&mut bytes).await.is_err(), "half of what was lost");
    }

    #[tokio::test]
    async fn a_send_that_was_given_up_half_way_is_no_end() {
        let (mut send, mut recv) = pair();
        let all = noise(64 << 20);
        assert!(tokio::time::timeout(MOMENT, send.send_raw(all.clone())).await.is_err(), "nobody reads");
        assert!(send.send_raw(noise(1)).await.is_err(), "nothing can follow");
        drop(send);
        assert!(recv.read_whole(all.len()).await.is_err());
        assert!(recv.read_exact_or_end(&mut [0]).await.is_err());
    }

    #[tokio::test]
    async fn the_end_arrives_although_there_was_no_room_for_it() {
        let (mut send, mut recv) = pair();
        let mut sent = 0;
        while tokio::time::timeout(MOMENT, send.send_raw(Bytes::from_static(b"x"))).await.is_ok() {
            sent += 1;
        }
        send.finish();
        let mut bytes = vec![0; sent];
        recv.read_exact(&mut bytes).await.unwrap();
        assert!(!recv.read_exact_or_end(&mut [0]).await.unwrap());
    }

    #[tokio::test]
    async fn who_does_not_want_more_is_not_sent_more() {
        let (mut send, mut recv) = pair();
        assert!(tokio::time::timeout(3 * LOOK_INTERVAL, send.abandoned()).await.is_err(), "still read");
        recv.stop();
        send.abandoned().await;
        assert!(send.send_raw(noise(1)).await.is_err());

        let (mut send, recv) = pair();
        send.send_raw(noise(1)).await.unwrap();
        drop(recv);
        assert!(send.send_raw(noise(1)).await.is_err());
    }
}
