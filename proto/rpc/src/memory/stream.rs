//! A stream on the in-memory network, with flow control.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit};

use super::line::{Handle, Packet};
use crate::error::RpcError;
use crate::transport::STREAM_WINDOW;

const WINDOW: usize = STREAM_WINDOW as usize;
/// The receiver grants credit after it has read this many bytes. A packet for each read would be too expensive.
const CREDIT: usize = WINDOW / 8;

/// The state of both ends of one direction of a stream.
#[derive(Default)]
pub(super) struct Pipe {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    // At the sender.
    /// The bytes that were sent and not yet credited, at most [`WINDOW`].
    unconfirmed: usize,
    /// The receiver wants no more.
    stopped: bool,
    /// Finished or reset: nothing more may be sent.
    over: bool,
    /// The receiver has everything.
    all_arrived: bool,
    // At the receiver.
    arrived: VecDeque<Bytes>,
    ending: Option<Ending>,
    /// The bytes that were read and not yet credited to the sender.
    read: usize,
    /// The reader has seen the end, or wants no more.
    read_to_end: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Finished,
    Reset,
}

/// What one end of a [`Pipe`] tells the other.
pub(super) enum Frame {
    Data(Bytes),
    Finish,
    /// Discards the unread bytes.
    Reset,
    Stop,
    /// The receiver allows this many more bytes.
    Credit(usize),
}

impl Pipe {
    pub fn receive(&self, frame: Frame) {
        let mut state = self.state.lock();
        match frame {
            Frame::Data(bytes) if state.ending.is_none() && !state.read_to_end => state.arrived.push_back(bytes),
            Frame::Data(_) => {}
            Frame::Finish => {
                state.ending.get_or_insert(Ending::Finished);
                state.all_arrived = true;
            }
            Frame::Reset => {
                state.arrived.clear();
                state.ending = Some(Ending::Reset);
            }
            Frame::Stop => state.stopped = true,
            Frame::Credit(bytes) => state.unconfirmed -= bytes,
        }
        drop(state);
        self.changed.notify_waiters();
    }

    /// Waits until `found` returns a value. Returns `None` if the connection ends first.
    async fn when<T>(&self, line: &Handle, mut found: impl FnMut(&mut State) -> Option<T>) -> Option<T> {
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            // Check this first. Data that has arrived stays readable after the connection ends.
            let over = line.closed().is_cancelled();
            let now = found(&mut self.state.lock());
            if now.is_some() || over {
                return now;
            }
            tokio::select! {
                () = changed => {}
                () = line.closed().cancelled() => {}
            }
        }
    }
}

pub(crate) struct SendStream {
    line: Arc<Handle>,
    pipe: Arc<Pipe>,
    /// The slot of a stream that the peer has opened.
    _place: Option<Arc<OwnedSemaphorePermit>>,
}

impl SendStream {
    pub(super) fn new(line: Arc<Handle>, pipe: Arc<Pipe>, place: Option<Arc<OwnedSemaphorePermit>>) -> SendStream {
        SendStream { line, pipe, _place: place }
    }

    pub async fn write(&mut self, mut bytes: Bytes) -> Result<(), RpcError> {
        while !bytes.is_empty() {
            if self.line.closed().is_cancelled() {
                return Err(self.line.lost());
            }
            let len = bytes.len();
            let room = self.pipe.when(&self.line, |state| match state {
                _ if state.over => Some(Err("the stream is finished")),
                _ if state.stopped => Some(Err("the peer has stopped reading")),
                _ if state.unconfirmed == WINDOW => None,
                _ => {
                    let now = len.min(WINDOW - state.unconfirmed);
                    state.unconfirmed += now;
                    Some(Ok(now))
                }
            });
            match room.await {
                Some(Ok(now)) => self.line.send(Packet::Stream(self.pipe.clone(), Frame::Data(bytes.split_to(now)))),
                Some(Err(why)) => return Err(RpcError::Closed(why.into())),
                None => return Err(self.line.lost()),
            }
        }
        Ok(())
    }

    pub fn finish(&mut self) {
        if !std::mem::replace(&mut self.pipe.state.lock().over, true) {
            self.line.send(Packet::Stream(self.pipe.clone(), Frame::Finish));
        }
    }

    /// Returns when the peer wants no more, has everything, or is gone.
    pub async fn stopped(&mut self) {
        self.pipe.when(&self.line, |state| (state.stopped || state.all_arrived).then_some(())).await;
    }

    pub fn reset(&mut self) {
        let mut state = self.pipe.state.lock();
        // This also applies after a finish, whose bytes may still be in flight.
        if !state.all_arrived {
            state.over = true;
            self.line.send(Packet::Stream(self.pipe.clone(), Frame::Reset));
        }
    }
}

impl Drop for SendStream {
    fn drop(&mut self) {
        self.finish();
    }
}

pub(crate) struct RecvStream {
    line: Arc<Handle>,
    pipe: Arc<Pipe>,
    _place: Option<Arc<OwnedSemaphorePermit>>,
}

impl RecvStream {
    pub(super) fn new(line: Arc<Handle>, pipe: Arc<Pipe>, place: Option<Arc<OwnedSemaphorePermit>>) -> RecvStream {
        RecvStream { line, pipe, _place: place }
    }

    /// The next received bytes, at most `max`, or `None` at the end.
    pub async fn read(&mut self, max: usize) -> Result<Option<Bytes>, RpcError> {
        let next = self.pipe.when(&self.line, |state| {
            if state.read_to_end {
                let finished = state.ending == Some(Ending::Finished);
                return Some(if finished { Ok(None) } else { Err("the receiver stopped the stream") });
            }
            let Some(first) = state.arrived.front_mut() else {
                state.ending?;
                state.read_to_end = true;
                return Some(if state.ending == Some(Ending::Reset) { Err("stream reset by peer") } else { Ok(None) });
            };
            let bytes = first.split_to(max.min(first.len()));
            if first.is_empty() {
                state.arrived.pop_front();
            }
            state.read += bytes.len();
            let credit = if state.read >= CREDIT { std::mem::take(&mut state.read) } else { 0 };
            Some(Ok(Some((bytes, credit))))
        });
        match next.await {
            Some(Ok(Some((bytes, credit)))) => {
                if credit > 0 {
                    self.line.send(Packet::Stream(self.pipe.clone(), Frame::Credit(credit)));
                }
                Ok(Some(bytes))
            }
            Some(Ok(None)) => Ok(None),
            Some(Err(why)) => Err(RpcError::Closed(why.into())),
            None => Err(self.line.lost()),
        }
    }

    pub fn stop(&mut self) {
        let mut state = self.pipe.state.lock();
        if !state.read_to_end {
            state.read_to_end = true;
            state.arrived.clear();
            self.line.send(Packet::Stream(self.pipe.clone(), Frame::Stop));
        }
    }
}

impl Drop for RecvStream {
    fn drop(&mut self) {
        self.stop();
    }
}
