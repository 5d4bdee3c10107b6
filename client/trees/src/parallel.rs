//! Runs independent steps at the same time.

use dfs_client::Result;
use futures::StreamExt;
use futures::stream::FuturesUnordered;

/// After an error it starts no further step, but lets those in flight end.
pub(crate) async fn for_each<T, F: Future<Output = Result<()>>>(
    items: impl IntoIterator<Item = T>,
    limit: usize,
    step: impl Fn(T) -> F,
) -> Result<()> {
    let (mut items, mut running, mut outcome) = (items.into_iter().fuse(), FuturesUnordered::new(), Ok(()));
    loop {
        while outcome.is_ok()
            && running.len() < limit
            && let Some(item) = items.next()
        {
            running.push(step(item));
        }
        match running.next().await {
            Some(done) => outcome = outcome.and(done),
            None => return outcome,
        }
    }
}
