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

/// Pieces of one system call; the kernel takes 1024.
const PIECES_MAX: usize = 512;

/// Read at once where nobody has said how much is wanted: messages, and the headers between bulk bytes.
const READ_AHEAD: usize = 4 << 10;

/// Read at once where frame follows frame: a call for each header and one for each frame cost more than copying them.
const FRAMES_AHEAD: usize = 256 << 10;

/// For the end of a stream whose reader takes nothing.
const END_DEADLINE: Duration = Duration::from_secs(30);

/// How often it is looked whether the peer still reads: the kernel does not tell.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

pub(crate) struct SendStream {
    /// `None` once it is finished or given up.
    half: Option<unix::WriteHalf>,
    /// A run was begun, and given up before its end: nothing can follow it.
    broken: bool,
    beside: Option<Connection>,
}

pub(crate) struct RecvStream {
    half: unix::ReadHalf,
    /// Received, of this run and behind it.
    ahead: BytesMut,
    /// What this run still has.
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

/// Does what may have to wait for the peer, unless the connection beside the stream ends meanwhile.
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

    /// Sends several pieces in order, without a copy. A call that is given up breaks the stream.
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
        // What was broken off must not look like something that has ended, and with the connection everything has.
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

    /// The peer sees that the stream broke off.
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
    /// Whatever has arrived next, at most `max` bytes; `None` at the end.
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

    /// Puts what has arrived next at the start of `buf`; 0 at the end.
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

    /// Appends what has arrived next to `target`, at most `max` bytes; 0 at the end.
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

    /// The next `len` bytes in one piece of memory, which they share with what arrives beside them: not to be kept for
    /// long. `None`, and nothing is taken, if they do not lie within one run, or are more than arrive at once.
    pub async fn read_shared(&mut self, len: usize) -> Result<Option<Bytes>, RpcError> {
        // The next run may be long in coming.
        if len == 0 {
            return Ok(Some(Bytes::new()));
        }
        if len > FRAMES_AHEAD || !self.next_run().await? || len > self.run {
            return Ok(None);
        }
        while self.ahead.len() < len {
            // What has come of them is not to be taken for something that follows.
            self.receive_frames(len - self.ahead.len()).await.inspect_err(|_| self.ahead.clear())?;
        }
        self.run -= len;
        Ok(Some(self.ahead.split_to(len).freeze()))
    }

    /// Goes on to the next run if this one is over; `false` at the end of the stream.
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

    /// Takes in what has arrived, where `missing` bytes are wanted. Frames that come one by one lie in the same memory
    /// until it is full: each would keep a piece of its own, however short it is.
    async fn receive_frames(&mut self, missing: usize) -> Result<(), RpcError> {
        let room = self.ahead.capacity() - self.ahead.len();
        self.receive(if room < missing { FRAMES_AHEAD } else { room }).await
    }

    /// Takes in what has arrived, at most `max` bytes.
    async fn receive(&mut self, max: usize) -> Result<(), RpcError> {
        self.ahead.reserve(max);
        let mut room = (&mut self.ahead).limit(max);
        match beside(&self.beside, self.half.read_buf(&mut room)).await? {
            0 => Err(broken_off()),
            _ => Ok(()),
        }
    }

    /// Tells the peer that nothing more is wanted.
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
        let (send, recv) = halves(unix::split(stream.into()).unwrap(), None);
        (SendStream::socket(send), RecvStream::socket(recv))
    }

    fn noise(len: usize) -> Bytes {
        (0..len).map(|i| (i * i / 7 + i) as u8).collect()
    }

    /// Waits so long for what must not happen.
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
