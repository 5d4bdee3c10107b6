//! Calls that leave no intermediate state if their client dies.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::process::Command;

use dfs_client::proto::msg::meta::Op;
use dfs_client::{Caller, ClusterConfig, Dfs, InodeId, Options, SetAttr};

use crate::bed::{Bed, cases};
use crate::mounting::{is_root, must, set_mode, wait_until};

#[test]
fn creations_and_truncations_need_only_one_request() {
    if is_root() {
        let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
        bed.run_all(cases![a_creation_by_capability_has_its_owner_at_once, the_leader_completes_a_truncation]);
        bed.cluster.run(["fsck"]).unwrap();
    }
}

fn a_creation_by_capability_has_its_owner_at_once(bed: &Bed) {
    let dir = bed.mount().join("of-root");
    fs::create_dir(&dir).unwrap();
    set_mode(&dir, 0o755);
    let mut command = Command::new("setpriv");
    command.args([
        "--reuid=7",
        "--regid=8",
        "--clear-groups",
        "--inh-caps=+dac_override",
        "--ambient-caps=+dac_override",
    ]);
    must(command.args(["sh", "-ec", ": >file; mkdir dir; ln -s file link"]).current_dir(&dir).output().unwrap());
    for name in ["file", "dir", "link"] {
        let made = fs::symlink_metadata(dir.join(name)).unwrap();
        assert_eq!((made.uid(), made.gid()), (7, 8));
        assert_eq!(made.ctime_nsec(), made.mtime_nsec(), "{name} was changed after its creation");
    }
}

fn the_leader_completes_a_truncation(bed: &Bed) {
    let path = bed.mount().join("scattered");
    let file = File::create(&path).unwrap();
    (0..5000).for_each(|number| file.write_all_at(b"x", number << 16).unwrap());
    file.sync_all().unwrap();
    let inode = InodeId(file.metadata().unwrap().ino());
    drop(file);
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let dfs = Dfs::connect(&ClusterConfig::load(&bed.cluster.config()).unwrap(), Options::default()).await.unwrap();
        let op = Op::SetAttr { inode, set: SetAttr { size_bytes: Some(1), ..SetAttr::default() }, grant: None };
        dfs.mutate_in_session(dfs.lock_session().await.unwrap(), &Caller::ROOT, op, None).await.unwrap();
    });
    wait_until("the truncation is complete", || fs::metadata(&path).unwrap().len() == 1);
}
