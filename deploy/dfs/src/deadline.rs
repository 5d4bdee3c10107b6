//! Requests without whose answer a command can continue.

use std::time::Duration;

use futures::FutureExt;

/// The answer, or `None` if the request fails or the deadline passes.
pub fn within<T, E>(
    deadline: Duration,
    request: impl Future<Output = Result<T, E>>,
) -> impl Future<Output = Option<T>> {
    tokio::time::timeout(deadline, request).map(|answer| answer.ok()?.ok())
}
