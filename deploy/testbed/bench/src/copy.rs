//! The part `copy` of `bench peers`: `dfs put` and `dfs get` of a large file, and `cp` on the mounts of the other sides.

use std::fs::{self, File};
use std::io;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use dfs_cluster::Cluster;

use super::everyday::{Mounts, visible};
use super::rows::Unit::MbPerSecond;
use super::rows::{Rows, drop_caches, wait_for_deletions};
use crate::run::output;

const NAME: &str = "copied";

impl Rows {
    /// Copies the local file `source` in, and twice out again. It runs as root, who can read the cluster's key.
    pub fn copy(&mut self, cluster: Option<&Cluster>, mounts: &Mounts, source: &Path) -> Result<()> {
        let (bytes, back) = (fs::metadata(source)?.len(), source.with_extension("back"));
        let (on_a, on_b, in_cluster) = (mounts.a.join(NAME), mounts.b.join(NAME), format!("/{NAME}"));
        wait_for_deletions();
        drop_data(cluster)?;
        self.rate("put, or cp + fsync, cold", bytes, MbPerSecond, || match cluster {
            Some(cluster) => run(dfs(cluster)?.arg("put").arg(source).arg(&in_cluster)),
            None => cp(source, &on_a).and_then(|()| fsync(&on_a)),
        })?;
        if cluster.is_none() {
            visible(&on_b)?;
        }
        // Each mount reads once, because it may keep a part of the file in its own memory.
        for (name, stored, is_synced) in [("get, or cp, cold", &on_b, false), ("get, or cp, cold + fsync", &on_a, true)]
        {
            drop_data(cluster)?;
            self.rate(name, bytes, MbPerSecond, || {
                match cluster {
                    Some(cluster) => run(dfs(cluster)?.args(["get", &in_cluster]).arg(&back))?,
                    None => cp(stored, &back)?,
                }
                if is_synced { fsync(&back) } else { Ok(()) }
            })?;
            run(Command::new("cmp").arg(source).arg(&back))?;
            fs::remove_file(&back)?;
        }
        match cluster {
            Some(cluster) => cluster.run(["rm", &in_cluster]).map(drop),
            None => Ok(fs::remove_file(on_a)?),
        }
    }
}

/// Drops the caches, and then loads the program again, as the code of a peer's client stays in its running mount.
fn drop_data(cluster: Option<&Cluster>) -> Result<()> {
    drop_caches();
    if let Some(cluster) = cluster {
        io::copy(&mut File::open(cluster.dfs([]).get_program())?, &mut io::sink())?;
    }
    Ok(())
}

/// The command line in the network namespace of the first mount, so that its data takes the same way as a mount's.
fn dfs(cluster: &Cluster) -> Result<Command> {
    let mut command = Command::new("nsenter");
    command.arg(format!("--net=/proc/{}/ns/net", cluster.pid("m1")?.as_raw_nonzero()));
    command.arg(cluster.dfs([]).get_program()).env("DFS_CLUSTER", cluster.config());
    Ok(command)
}

fn cp(from: &Path, to: &Path) -> Result<()> {
    run(Command::new("cp").arg("--reflink=never").args([from, to]))
}

fn fsync(file: &Path) -> Result<()> {
    Ok(File::options().write(true).open(file)?.sync_all()?)
}

fn run(command: &mut Command) -> Result<()> {
    output(command).map(drop)
}
