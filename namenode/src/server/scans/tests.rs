use std::cell::RefCell;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

use dfs_client::{ClusterConfig, Dfs, NodeAddr, Options};
use dfs_meta::{Change, MemoryView};
use dfs_proto::msg::admin::{AdminStateChange, Member};
use dfs_proto::msg::requests::{MetaReply, MetaRequest};
use dfs_proto::{ClusterId, InodeId, NodeId, Plane, Role};
use dfs_rpc::pki::Authority;
use dfs_rpc::{Connection, Endpoint, Fabric, Handler, Network, RecvStream, Tls, TlsFiles};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::config::{Config, StoreSettings, Timers};

const CLUSTER: ClusterId = ClusterId([5; 16]);

thread_local! {
    /// The scans that were started on this test's thread.
    static SCANS: RefCell<Vec<Arc<Progress>>> = const { RefCell::new(Vec::new()) };
}

/// Holds a new scan at its first read.
pub(super) fn register(progress: &Arc<Progress>) {
    progress.held_at.store(1, Ordering::Relaxed);
    SCANS.with_borrow_mut(|scans| scans.push(progress.clone()));
}

/// Blocks a scan like a slow disk, for as long as the test holds it.
pub(super) fn hold(progress: &Progress) {
    while is_held(progress) && !progress.is_stopped.load(Ordering::Relaxed) {
        std::thread::sleep(Duration::from_millis(1));
    }
}

fn is_held(progress: &Progress) -> bool {
    progress.reads.load(Ordering::Relaxed) == progress.held_at.load(Ordering::Relaxed)
}

/// The scans that have read a row.
fn scans() -> Vec<Arc<Progress>> {
    SCANS.with_borrow(|scans| scans.iter().filter(|scan| scan.reads.load(Ordering::Relaxed) > 0).cloned().collect())
}

/// Lets the scans go on to this read, or to their end with 0.
fn release_until(read: u64) {
    scans().iter().for_each(|scan| scan.held_at.store(read, Ordering::Relaxed));
}

async fn until(what: &str, is_done: impl Fn() -> bool) {
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while !is_done() {
        assert!(std::time::Instant::now() < deadline, "timed out waiting until {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Names namenode 1 as the leader.
struct Follower;

impl Handler for Follower {
    async fn handle(&self, _: &Connection, mut send: SendStream, mut recv: RecvStream) {
        let _ = recv.recv_request::<MetaRequest>().await;
        let refusal = WireError { leader: Some(1), ..WireError::new(ErrorKind::NotLeader, "follower") };
        if send.send(&Err::<MetaReply, _>(refusal)).await.is_ok() {
            send.finish();
        }
    }
}

/// A real leader, a simulated follower and a real client, all on the test's thread.
struct Cluster {
    dfs: Dfs,
    stop: CancellationToken,
    leader: JoinHandle<anyhow::Result<()>>,
    _dir: tempfile::TempDir,
}

impl Cluster {
    async fn start(network: Network, [listen, raft_listen, follower]: [SocketAddr; 3]) -> Cluster {
        let (dir, stop) = (tempfile::tempdir().unwrap(), CancellationToken::new());
        let authority = Authority::create(CLUSTER).unwrap();
        authority.save(dir.path()).unwrap();
        let certificate = |role, id: u64| {
            authority.issue(role, NodeId(id)).unwrap().save(dir.path(), &id.to_string()).unwrap();
            let path = |ending: &str| dir.path().join(format!("{id}.{ending}"));
            TlsFiles { ca: dir.path().join("ca.pem"), cert: path("pem"), key: path("key") }
        };
        let config = Config {
            node: 1,
            name: "nn1".into(),
            cluster: CLUSTER.to_string(),
            data_dir: dir.path().join("nn1"),
            listen,
            raft_listen,
            peers: Vec::new(),
            tls: certificate(Role::Namenode, 1),
            timers: Timers::default(),
            store: StoreSettings::default(),
            also_advertise: Default::default(),
            encryption: Default::default(),
            monitoring: dfs_metrics::Settings::off(),
            snapshot_log_entries: 10_000,
            log_keep_entries: 1000,
            network: network.clone(),
        };
        let leader = tokio::spawn(crate::run::run(config, None, tokio::sync::oneshot::channel().0, stop.clone()));
        let tls = Tls::load(&certificate(Role::Namenode, 2)).unwrap();
        let endpoint = Endpoint::server(&network, &tls, follower, &[Plane::Meta]).unwrap();
        tokio::spawn(dfs_rpc::serve(endpoint, Arc::new(Follower), stop.clone(), Duration::ZERO));

        let namenodes = [(1, listen), (2, follower)];
        let config = ClusterConfig {
            cluster: CLUSTER,
            replication: 3,
            tls: certificate(Role::Admin, 900),
            namenodes: namenodes.map(|(id, addr)| NodeAddr { id: NodeId(id), name: format!("nn{id}"), addr }).into(),
            datanodes: Vec::new(),
            mounts: Vec::new(),
        };
        let dfs = Dfs::connect(&config, Options { network, ..Options::default() }).await.unwrap();
        dfs.admin().initialize(vec![Member { node: NodeId(1), addr: listen }], 3, 2).await.unwrap();
        Cluster { dfs, stop, leader, _dir: dir }
    }

    async fn stop(self) {
        self.stop.cancel();
        self.leader.await.unwrap().unwrap();
    }
}

/// Moves the clock ahead without waiting.
async fn skip(seconds: u64) {
    tokio::time::pause();
    for _ in 0..seconds / 10 {
        tokio::time::advance(Duration::from_secs(10)).await;
    }
    tokio::time::resume();
}

#[tokio::test]
async fn scans_that_take_more_than_ten_minutes_are_answered_and_not_repeated() {
    let ip = IpAddr::from([10, 0, 0, 1]);
    let cluster = Cluster::start(Fabric::new(1).host(ip), [1, 2, 3].map(|port| SocketAddr::new(ip, port))).await;
    let slow_disk = async {
        for read in [1, 2] {
            release_until(read);
            until("three scans wait", || scans().iter().filter(|scan| is_held(scan)).count() == 3).await;
            // Another request of the same client times out, because the clock jumps before its answer arrives.
            let _ = tokio::join!(biased; cluster.dfs.admin().status_any(), skip(STALL.as_secs() - 100));
        }
        assert_eq!(scans().iter().filter(|scan| !scan.is_stopped.load(Ordering::Relaxed)).count(), 3);
        release_until(0);
    };
    let dfs = &cluster.dfs;
    let plan = dfs.admin().change_admin_state(NodeId(7), AdminStateChange::Decommission, true);
    let (report, plan, backups, ()) =
        tokio::join!(dfs.admin().fsck(InodeId::ROOT), plan, dfs.admin().backups(), slow_disk);
    assert_eq!(report.unwrap().counts.directories, 1);
    assert_eq!(plan.unwrap_err().kind, ErrorKind::NotFound);
    assert!(backups.unwrap().list.is_empty());
    assert_eq!(scans().len(), 3);
    cluster.stop().await;
}

/// Free ports below the kernel's ephemeral range, on a loopback address that no other process uses.
fn free_addrs() -> [SocketAddr; 3] {
    let ip = Ipv4Addr::from_bits(0x7f40_0000 | std::process::id());
    let mut free = (19_000..20_000).filter_map(|port| UdpSocket::bind((ip, port)).ok()?.local_addr().ok());
    [(); 3].map(|()| free.next().unwrap())
}

#[tokio::test]
async fn the_leader_stops_an_fsck_that_its_client_has_dropped_and_runs_the_next_one() {
    let cluster = Cluster::start(Network::Udp, free_addrs()).await;
    tokio::select! {
        report = cluster.dfs.admin().fsck(InodeId::ROOT) => panic!("the check was not held: {report:?}"),
        () = until("the check has begun", || scans().len() == 1) => {}
    }
    let dropped = scans().remove(0);
    SCANS.take();
    until("the leader has ended the check", || Arc::strong_count(&dropped) == 1).await;
    assert_eq!(dropped.reads.load(Ordering::Relaxed), 1);

    let release = async {
        until("the next check has begun", || scans().len() == 1).await;
        release_until(0);
    };
    let (report, ()) = tokio::join!(cluster.dfs.admin().fsck(InodeId::ROOT), release);
    assert_eq!(report.unwrap().problems_total, 0);
    assert!(scans()[0].reads.load(Ordering::Relaxed) > 50);
    cluster.stop().await;
}

/// Reads one row after each pause.
async fn read_slowly(progress: &Progress, pauses: &[Duration]) -> Result<Option<()>, WireError> {
    for pause in pauses {
        tokio::time::sleep(*pause).await;
        progress.advance();
    }
    Ok(Some(()))
}

#[tokio::test(start_paused = true)]
async fn a_scan_goes_on_while_it_reads_and_fails_when_it_stalls() {
    let progress = Progress::default();
    assert!(progress.supervise(read_slowly(&progress, &[STALL / 2; 100])).await.is_ok());
    let progress = Progress::default();
    let stalled = progress.supervise(read_slowly(&progress, &[STALL / 2, STALL * 3])).await;
    assert_eq!(stalled.unwrap_err().kind, ErrorKind::Timeout);
    assert!(!progress.advance());
}

#[test]
fn a_stopped_scan_reads_no_further_row_and_is_no_fault() {
    let (progress, mut state, mut visited) = (Progress::default(), MemoryView::new(), 0);
    state.write((0..100).map(|key| Change { table: Table::Inodes, key: vec![key], value: Some(vec![]) }).collect());
    let result = progress.track(&state, |view| {
        view.scan(Table::Inodes, &[], &[u8::MAX], &mut |_, _| {
            visited += 1;
            progress.is_stopped.store(visited == 3, Ordering::Relaxed);
            true
        })
    });
    assert_eq!((result.unwrap(), visited), (None, 3));
}
