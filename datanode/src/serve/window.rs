//! Limits how much of an append stream is in this datanode's memory.
//!
//! A few streams need large windows to keep disks and links busy, while many streams do so with small ones. Each stream
//! therefore has a small window of its own, and borrows more from a shared budget.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The bytes that a stream can always have, and the most that it may borrow.
const OWN_BYTES: usize = 4 << 20;
const BORROWED_BYTES: usize = 12 << 20;

/// A smaller frame counts as this many bytes, which also bounds the number of frames in memory.
const FRAME_CHARGE_MIN: u32 = 4 << 10;

/// The number of minimum-size frames that fit into a stream's own window.
pub const WINDOW_FRAMES: usize = OWN_BYTES / FRAME_CHARGE_MIN as usize;

pub struct Window {
    own: Arc<Semaphore>,
    credit: Arc<Semaphore>,
    shared: Arc<Semaphore>,
}

/// A part of a window, which is released on drop.
#[derive(Default)]
pub struct Room {
    _permits: [Option<OwnedSemaphorePermit>; 2],
}

impl Window {
    /// `shared` has a permit for each byte.
    pub fn new(shared: Arc<Semaphore>) -> Window {
        Window { own: Arc::new(Semaphore::new(OWN_BYTES)), credit: Arc::new(Semaphore::new(BORROWED_BYTES)), shared }
    }

    /// Waits until the window has space for the frames of one item. The wait is bounded, because the disk and the next
    /// datanode either free space or miss their deadlines.
    pub async fn take(&self, frames: u32, bytes: u32) -> Room {
        // The semaphores are never closed.
        let of =
            |semaphore: &Arc<Semaphore>| semaphore.clone().acquire_many_owned(bytes.max(frames * FRAME_CHARGE_MIN));
        let _permits = tokio::select! {
            biased;
            own = of(&self.own) => [own.ok(), None],
            borrowed = async { [of(&self.credit).await.ok(), of(&self.shared).await.ok()] } => borrowed,
        };
        Room { _permits }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_stream_borrows_within_bounds_and_has_its_own_when_nothing_is_left() {
        let shared = Arc::new(Semaphore::new(20 << 20));
        let windows = [(); 3].map(|()| Window::new(shared.clone()));
        let fill = |window: &Window| std::iter::from_fn(|| window.take(256, 256).now_or_never()).collect::<Vec<_>>();
        let mut rooms = windows.each_ref().map(fill);
        assert_eq!(rooms.each_ref().map(Vec::len), [16, 12, 4]);

        let mut waiting = Box::pin(windows[2].take(1, 1 << 20));
        assert!(waiting.as_mut().now_or_never().is_none());
        rooms[0].pop();
        assert!(waiting.now_or_never().is_some(), "what another stream gives back will do");
    }
}
