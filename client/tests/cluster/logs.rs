//! What the client logs when a datanode leaves a write pipeline.

use std::io::{Read, Seek};
use std::sync::Arc;

use dfs_client::{Dfs, ErrorKind, NodeAddr, Options};
use tracing::Dispatch;

use super::{Cluster, ROOT, pattern};

#[tokio::test(start_paused = true)]
async fn a_routine_pipeline_switch_is_no_warning_and_a_disk_error_is() {
    // With a single dispatcher, tracing would let the threads of other tests disable an event for this one too.
    let _second = Dispatch::new(tracing_subscriber::registry());
    for (kind, level) in [(ErrorKind::Unavailable, "INFO"), (ErrorKind::Internal, "WARN")] {
        let log = Arc::new(tempfile::tempfile().unwrap());
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).finish();
        let logging = tracing::subscriber::set_default(subscriber);

        let cluster = Cluster::start(3).await;
        let (node, mut config) = (&cluster.datanodes[1], cluster.config.clone());
        config.datanodes.push(NodeAddr { id: node.id, name: "dn2".into(), addr: config.namenodes[0].addr });
        node.faults.lock().append_error = Some(kind);
        node.faults.lock().fail_append_at = Some(1);
        let options = Options { network: cluster.network.clone(), ..Options::default() };
        let dfs = Dfs::connect(&config, options).await.unwrap();
        dfs.write_file(&ROOT, "/file", pattern(1, 5000)).await.unwrap();
        drop(logging);
        dfs.shutdown().await.unwrap();

        let mut text = String::new();
        (&*log).rewind().unwrap();
        (&*log).read_to_string(&mut text).unwrap();
        let switch = text.lines().find(|line| line.contains("continuing in a new chunk")).expect(&text);
        assert!(switch.contains(level) && switch.contains("node=dn2"), "{switch}");
        assert_eq!(text.contains("WARN"), level == "WARN", "{text}");
    }
}
