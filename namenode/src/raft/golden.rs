//! Golden bytes of the commands, of Raft's messages, and of what a namenode stores beside its rows. `dfs-golden`
//! describes the files.

use std::path::{Path, PathBuf};

use dfs_golden::Golden;
use dfs_meta::StampedCommand;
use dfs_proto::msg::backup::{BackupManifest, BackupPage};

use super::network::{RaftReply, RaftRequest};
use super::presence::Memory;
use super::snapshot::MetaFile;
use super::types::{AppliedMark, Batch, Entry, LogId, Vote};
use crate::server::transactions::{Step, StepReply};
use crate::store::hash::StateHash;

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src/raft/golden").join(name)
}

#[test]
fn commands_keep_their_bytes() {
    let mut golden = Golden::default();
    golden.gated::<StampedCommand>().value("Batch", Batch::new(&[vec![1, 2, 3], vec![4]]), 0);
    golden.check(&file("commands.txt"));
}

#[test]
fn messages_between_namenodes_keep_their_bytes() {
    let mut golden = Golden::default();
    golden.gated::<RaftRequest>().gated::<RaftReply>();
    // The steps of a transaction between groups travel as bytes.
    golden.ungated::<Step>().ungated::<StepReply>();
    golden.check(&file("messages.txt"));
}

#[test]
fn logs_snapshots_and_backups_keep_their_bytes() {
    let mut golden = Golden::default();
    golden.ungated::<Entry>().ungated::<Vote>().ungated::<LogId>().ungated::<Memory>();
    golden.ungated::<AppliedMark>().ungated::<StateHash>().ungated::<MetaFile>();
    golden.ungated::<BackupManifest>().ungated::<BackupPage>();
    golden.check(&file("stored.txt"));
}
