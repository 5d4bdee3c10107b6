//! Runs scripts, and the `sh` blocks of a page in order, against one cluster.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use dfs_cluster::output_within;

use crate::bed::{Bed, DEADLINE, program};

/// Runs a bash script in `dir`, with `dfs` on the path and no cluster named. Every command must succeed.
/// Returns the standard output.
pub fn shell(bed: &Bed, dir: &Path, script: &str) -> String {
    let bin = bed.dir.path().join("bin");
    if fs::create_dir(&bin).is_ok() {
        std::os::unix::fs::symlink(program().canonicalize().unwrap(), bin.join("dfs")).unwrap();
    }
    let mut command = Command::new("bash");
    let prelude = "set -eE -o pipefail; umask 022; trap 'echo \"failed: $BASH_COMMAND\" >&2' ERR";
    command.arg("-c").arg(format!("{prelude}\n{script}")).current_dir(dir).stdin(Stdio::null());
    command.env("PATH", format!("{}:{}", bin.display(), std::env::var("PATH").unwrap()));
    command.env("LC_ALL", "C.UTF-8").env_remove("DFS_CLUSTER").env_remove("DFS_LOG");
    let output = output_within(&mut command, DEADLINE).unwrap();
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{script}\n{stdout}\n{stderr}");
    stdout
}

/// Runs the `sh` blocks of a page, and compares their output with the `text` blocks that follow them.
pub fn run_examples(page: &str) {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let home = bed.dir.path().join("home");
    fs::create_dir(&home).unwrap();
    std::os::unix::fs::symlink(bed.cluster.dir(), home.join("dfs-data")).unwrap();
    // The page calls its mount point `mnt`.
    run_blocks(&bed, &home, &format!("mnt={}\n", bed.mount().display()), page);
}

/// As `run_examples`, in the directory `home` and with these shell variables.
pub fn run_blocks(bed: &Bed, home: &Path, variables: &str, page: &str) {
    let blocks: Vec<_> = page.split("```").skip(1).step_by(2).collect();
    let mut ran = 0;
    for (at, block) in blocks.iter().enumerate() {
        let Some(script) = block.strip_prefix("sh\n") else { continue };
        let printed = shell(bed, home, &format!("{variables}{script}"));
        if let Some(shown) = blocks.get(at + 1).and_then(|next| next.strip_prefix("text\n")) {
            assert_eq!(printed.trim_end(), shown.trim_end(), "{script}");
        }
        ran += 1;
    }
    assert!(ran >= 10, "only {ran} examples were found");
}
