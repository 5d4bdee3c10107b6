//! Lock requests, which alone may wait without a deadline and be interrupted by any signal.

use std::pin::pin;
use std::sync::Arc;

use fuser::{FileHandle, INodeNo, ReplyEmpty, Request};

use super::Adapter;
use super::answer::empty;
use super::call::call;
use super::convert::handle_in;
use crate::fs::Fs;
use crate::fs::interrupted::{Answer, cancelling};
use crate::fs::locks::LockRequest;

impl Adapter {
    pub(super) fn lock(
        &self,
        request: &Request,
        ino: INodeNo,
        fh: FileHandle,
        asked: LockRequest,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        let (who, handle) = (self.requester(request), handle_in(fh));
        let call = call!("setlk", request, ino);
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
        let (fs, interrupt) = (self.fs.clone(), self.await_interrupt(call.request));
        let earlier = fs.interrupted.before(waiter);
        let answer = Answer::new(cancelling(interrupt.token.clone(), empty(reply)));
        self.runtime.spawn(call.traced(async move {
            let work = pin!(async {
                earlier.ended().await;
                let mut pass = None;
                let locked = fs.wait_for_lock(who, handle, asked, &interrupt.token, &mut pass).await;
                fs.unlock_if_released(handle, waiter.inode).await;
                answer.give(locked);
            });
            let unseen = (waiter.thread == 0).then_some(&interrupt.token);
            fs.interrupted.run::<(), _, _>(waiter, unseen, &answer, work).await;
        }));
    }
}
