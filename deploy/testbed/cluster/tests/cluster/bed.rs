//! The setup that the cluster tests share: a cluster with one mount, in its own folder.

use std::path::PathBuf;
use std::time::Duration;

use dfs_cluster::{Cluster, Layout};
use tempfile::TempDir;

/// Far longer than any step should take on a busy machine. A wait that exceeds it is treated as a hang.
pub const DEADLINE: Duration = Duration::from_secs(180);

/// An argument of `dfs up`, for a test that waits for a session to expire. The default lease is 15 s.
pub const SHORT_LEASE: &str = "--test-lease-ms=6000";

/// A part of a test, with its name.
pub type Case = (&'static str, fn(&Bed));

/// The argument of [`Bed::run_all`], from the names of functions.
macro_rules! cases {
    ($($case:ident),* $(,)?) => { &[$((stringify!($case), $case as fn(&$crate::bed::Bed))),*] };
}
pub(crate) use cases;

pub struct Bed {
    // Declared before the folder, so that the cluster stops before the folder is removed.
    pub cluster: Cluster,
    pub dir: TempDir,
}

impl Bed {
    pub fn start(namenodes: usize, datanodes: usize, extra: &[&str]) -> Bed {
        Bed::start_with_mounts(namenodes, datanodes, 1, extra)
    }

    pub fn start_with_mounts(namenodes: usize, datanodes: usize, mounts: usize, extra: &[&str]) -> Bed {
        Bed::start_like(Layout::default(), namenodes, datanodes, mounts, extra)
    }

    /// Uses mounts without options, which buffer namespace changes.
    pub fn start_with_default_mounts(namenodes: usize, datanodes: usize, mounts: usize, extra: &[&str]) -> Bed {
        Bed::start_like(Layout { mount_options: Vec::new(), ..Layout::default() }, namenodes, datanodes, mounts, extra)
    }

    fn start_like(base: Layout, namenodes: usize, datanodes: usize, mounts: usize, extra: &[&str]) -> Bed {
        let dir = TempDir::new().unwrap();
        let layout = Layout {
            namenodes,
            datanodes,
            replication: 3,
            mounts: (1..=mounts).map(|number| dir.path().join(format!("mnt{number}"))).collect(),
            extra: extra.iter().map(|arg| (*arg).to_owned()).collect(),
            ..base
        };
        let cluster = Cluster::up(&program(), &dir.path().join("data"), layout).unwrap();
        Bed { cluster, dir }
    }

    pub fn mount(&self) -> PathBuf {
        self.cluster.mount(0).to_owned()
    }

    /// Runs every case on this cluster, even after one has failed, and lists all that failed.
    pub fn run_all(&self, cases: &[Case]) {
        let fails = |case: fn(&Bed)| std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| case(self))).is_err();
        let failed: Vec<_> = cases.iter().filter(|(_, case)| fails(*case)).map(|(name, _)| name).collect();
        assert!(failed.is_empty(), "failed: {failed:?}");
    }

    /// Requires a clean `fsck` after repair has finished. A chunk can be sealed without a replica that was slow.
    pub fn expect_healthy(&self) {
        self.cluster.wait_healthy(DEADLINE).unwrap();
        assert!(self.cluster.run(["fsck", "/"]).unwrap().contains("is HEALTHY"));
    }
}

/// The `dfs` under test.
pub fn program() -> PathBuf {
    std::env::var_os("DFS_TEST_PROGRAM")
        .map(PathBuf::from)
        .expect("run these tests by `cargo xtask test`, or set DFS_TEST_PROGRAM to the dfs program")
}

/// A page of the manual, by its path in the checkout. `cargo xtask test` finds a test's pages by their names in its module.
pub fn page(path: &str) -> String {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(|| env!("CARGO_MANIFEST_DIR").into());
    std::fs::read_to_string(PathBuf::from(package).join("../../..").join(path)).expect(path)
}
