//! Ends a long response so that its reader can still cancel it.

use std::time::Duration;

use super::{SendStream, Sending};

/// After this time, the rest of the response is sent whether or not the peer wants it.
const CANCELLABLE: Duration = Duration::from_secs(120);

impl SendStream {
    /// Finishes the stream, and discards its unsent bytes if the peer stops reading. quinn sends all the bytes of a stream that
    /// is finished and dropped, even after `STOP_SENDING`.
    pub async fn deliver(&mut self) {
        self.finish();
        let Sending::Quic(stream) = &self.inner else { return };
        let stopped = tokio::time::timeout(CANCELLABLE, stream.stopped()).await;
        if matches!(stopped, Ok(Ok(Some(_)))) {
            self.reset();
        }
    }
}
