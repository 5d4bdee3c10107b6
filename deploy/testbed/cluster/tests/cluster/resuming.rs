//! `--resume` of `dfs backup create` and `dfs fsck`, on synthetic files.

use std::fs;

use dfs_client::api::check::Check;
use dfs_client::{ClusterConfig, Dfs, Options};

use crate::bed::{Bed, DEADLINE};
use crate::manual::shell;

#[test]
fn a_killed_backup_and_a_saved_check_continue_where_they_stopped() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let (cluster, dir) = (&bed.cluster, bed.dir.path());
    let run = |script: &str| shell(&bed, dir, &format!("export DFS_CLUSTER='{}'; {script}", cluster.dir().display()));
    run("seq 10000 > source; dfs put source /source");
    cluster.stop("nn1").unwrap();
    run(r#"dfs synthesize --files 2500 --config "$DFS_CLUSTER/nn1/namenode.toml""#);
    cluster.start("nn1").unwrap();
    cluster.wait_healthy(DEADLINE).unwrap();
    assert_eq!(run("dfs cat /d0000002/f0000002499").len(), 4096);

    // The limit on the file's size kills the command in the middle of a page.
    let partial = run("(ulimit -c 0 -f 500; dfs backup create backups) || ls backups");
    let finished = run("dfs backup create backups --resume >&2; dfs backup verify backups >&2; ls backups");
    assert_eq!(finished, format!("{}.dfsbackup\n", partial.trim().strip_suffix(".partial").unwrap()));

    let (config, mut check) = (ClusterConfig::load(&cluster.config()).unwrap(), Check::default());
    let step = async { check.advance(&Dfs::connect(&config, Options::default()).await?, 0).await };
    assert!(tokio::runtime::Runtime::new().unwrap().block_on(step).unwrap());
    check.report.problems_total = 7;
    let file = dir.join(format!("fsck-{}-g0-{}.json", config.cluster, dfs_proto::version::PROGRAM));
    fs::write(file, serde_json::to_vec(&check).unwrap()).unwrap();
    assert!(run("! dfs fsck --json --resume .").contains(r#""problems_total":7"#));
    assert!(run("dfs fsck --json --resume .").contains(r#""files":2501"#));
}
