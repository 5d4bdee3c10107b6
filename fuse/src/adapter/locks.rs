//! Lock requests, which alone may wait without a deadline and be interrupted.

use fuser::{FileHandle, INodeNo, ReplyEmpty, Request};
use tokio_util::sync::CancellationToken;

use super::Adapter;
use super::answer::empty;
use super::call::{Call, call};
use super::convert::{errno, handle_in};
use crate::fs::admission::Gate;
use crate::fs::errno::Errno;
use crate::fs::locks::LockRequest;

impl Adapter {
    pub(super) fn lock(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        asked: Option<LockRequest>,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let (who, handle) = (self.requester(request), handle_in(fh));
        let Some(asked) = asked else { return reply.error(errno(Errno::INVALID)) };
        let call = Call { gate: Gate::Locks, ..call!("setlk", request, ino) };
        if !sleep {
            return self.start(call, move |fs| async move { fs.set_lock(who, handle, asked).await }, empty(reply));
        }
        // A waiter has no deadline and does not count as a running operation, or it could keep the holder from running.
        let (fs, waiting, answer) = (self.fs.clone(), self.waiting.clone(), empty(reply));
        let (id, interrupt) = (request.request_id(), CancellationToken::new());
        waiting.insert(id, interrupt.clone());
        self.runtime.spawn(call.traced(async move {
            let mut pass = None;
            answer(fs.wait_for_lock(who, handle, asked, &interrupt, &mut pass).await);
            waiting.remove(&id);
        }));
    }
}
