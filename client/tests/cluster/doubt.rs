//! A change that reaches the leader after the client has given it up.

use super::*;

#[tokio::test(start_paused = true)]
async fn the_cache_resumes_once_an_abandoned_change_can_no_longer_be_applied() {
    let cluster = Cluster::start_with_lease(1, Duration::from_secs(600)).await;
    let namenode = &cluster.namenode;
    let _recalls = namenode.recalls();
    namenode.believed_ms.store(600_000, Ordering::SeqCst);
    let dfs = cluster.client_with(Options { cache_metadata: true, ..Options::default() }).await;
    let mode_once_cached = async || {
        let end = Instant::now() + Duration::from_secs(30);
        loop {
            let asked = namenode.asked.load(Ordering::SeqCst);
            let mode = dfs.getattr(&ROOT, InodeId::ROOT).await.unwrap().mode;
            if namenode.asked.load(Ordering::SeqCst) == asked {
                return mode;
            }
            assert!(Instant::now() < end, "the client does not cache");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let mode = mode_once_cached().await;

    let (diverted, mut delayed) = tokio::sync::mpsc::unbounded_channel();
    *namenode.diverted.lock() = Some(diverted);
    let (caller, set) = (ROOT, SetAttr { mode: Some(0o700), ..SetAttr::default() });
    let (peer, request) = tokio::select! {
        outcome = dfs.setattr(&caller, InodeId::ROOT, set, None) => panic!("{outcome:?}"),
        request = delayed.recv() => request.unwrap(),
    };
    assert_eq!(mode_once_cached().await, mode);
    assert_eq!(namenode.answer(peer, request).unwrap_err().kind, ErrorKind::Malformed);
    assert_eq!(namenode.attr(InodeId::ROOT).mode, mode);
}
