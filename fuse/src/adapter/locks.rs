//! Lock requests, which alone may wait without a deadline and be interrupted by any signal.

use std::pin::pin;
use std::sync::Arc;

use fuser::{FileHandle, INodeNo, ReplyEmpty, Request};
use tokio_util::sync::CancellationToken;

use super::Adapter;
use super::answer::empty;
use super::call::{Call, call};
use super::convert::{errno, handle_in};
use crate::fs::Fs;
use crate::fs::admission::Gate;
use crate::fs::errno::Errno;
use crate::fs::interrupted::{Answer, cancelling};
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
        let waiter = self.waiter(&call);
        if !sleep {
            let lock = move |fs: Arc<Fs>| async move {
                let locked = fs.set_lock(who, handle, asked).await;
                fs.unlock_if_released(handle, waiter.inode).await;
                locked
            };
            return self.start(call, lock, empty(reply));
        }
        // A waiter has no deadline and does not count as a running operation, or it could keep the holder from running.
        let (fs, waiting) = (self.fs.clone(), self.waiting.clone());
        let (id, interrupt, earlier) = (request.request_id(), CancellationToken::new(), fs.interrupted.before(waiter));
        let answer = Answer::new(cancelling(interrupt.clone(), empty(reply)));
        waiting.insert(id, interrupt.clone());
        self.runtime.spawn(call.traced(async move {
            let work = pin!(async {
                earlier.ended().await;
                let mut pass = None;
                let locked = fs.wait_for_lock(who, handle, asked, &interrupt, &mut pass).await;
                fs.unlock_if_released(handle, waiter.inode).await;
                answer.give(locked);
            });
            fs.interrupted.run::<(), _, _>(waiter, &answer, work).await;
            waiting.remove(&id);
        }));
    }
}
