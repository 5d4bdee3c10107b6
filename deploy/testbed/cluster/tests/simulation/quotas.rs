//! Quotas across elections.

use bytes::Bytes;
use dfs_client::{Caller, ErrorKind};
use dfs_proto::msg::policy::Quota;

use crate::bed::Bed;
use crate::commits::name;

const ROOT: Caller = Caller::ROOT;

#[test]
fn a_removal_frees_its_quota_while_a_new_leader_waits_for_a_dead_client() {
    let run = async {
        let mut bed = Bed::start(1).await?;
        let (dfs, data) = (bed.observer.clone(), Bytes::from(vec![1; 1000]));
        let team = dfs.mkdir_all(&ROOT, "/team", 0o755).await?.inode;
        dfs.admin().set_quota(team, Quota { bytes: Some(1000), files: None }).await?;
        dfs.write_file(&ROOT, "/team/old", data.clone()).await?;
        bed.clients[1].dfs.lock_session().await?;
        bed.nodes.iter().for_each(|node| bed.fabric.cut(bed.clients[1].ip, node.ip));
        bed.stop_node(bed.leader().await).await;

        let refused = dfs.write_file(&ROOT, "/team/new", data.clone()).await;
        assert_eq!(refused.err().map(|error| error.kind), Some(ErrorKind::QuotaExceeded));
        dfs.unlink(&ROOT, team, &name("old")).await?;
        dfs.write_file(&ROOT, "/team/new", data).await?;
        bed.make_whole();
        bed.stop().await
    };
    crate::in_virtual_time(Box::pin(run)).unwrap();
}
