//! The file commands as a user types them, without a mount.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dfs_cluster::Tree;
use rustix::process::{Pid, Signal, kill_process};

use crate::bed::{Bed, DEADLINE, page, program};
use crate::manual::run_examples;

#[test]
fn the_examples_of_the_manual_print_what_it_shows() {
    run_examples(&page("docs/cli.md"));
}

#[test]
fn what_was_put_recursively_is_got_back_the_same() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let source = bed.dir.path().join("source");
    for n in 0..40usize {
        let folder = source.join(format!("folder{}", n % 5));
        fs::create_dir_all(&folder).unwrap();
        fs::write(folder.join(format!("file{n}")), vec![n as u8; n * 20_000]).unwrap();
    }
    let text = |path: &std::path::Path| path.to_str().unwrap().to_owned();
    bed.cluster.run(["put", &text(&source), "/copy"]).unwrap();
    let back = bed.dir.path().join("back");
    bed.cluster.run(["get", "/copy", &text(&back)]).unwrap();
    let original = Tree::read(&source).unwrap();
    original.expect_same(&Tree::read(&back).unwrap()).unwrap();
    // The mount shows the same tree.
    original.expect_same(&Tree::read(&bed.mount().join("copy")).unwrap()).unwrap();

    bed.cluster.run(["mv", "/copy", "/moved"]).unwrap();
    bed.cluster.run(["cp", "-r", "/moved", "/twice"]).unwrap();
    original.expect_same(&Tree::read(&bed.mount().join("twice")).unwrap()).unwrap();
    // A copy within the cluster shares the bytes.
    let extents = |path: &str| {
        let info = bed.cluster.run(["info", "--json", path]).unwrap();
        serde_json::from_str::<serde_json::Value>(&info).unwrap()["extents"].clone()
    };
    assert_eq!(extents("/moved/folder4/file39"), extents("/twice/folder4/file39"));
    let du: u64 = bed.cluster.run(["du", "-s", "/twice"]).unwrap().split_whitespace().next().unwrap().parse().unwrap();
    assert_eq!(du, original.bytes);
    bed.cluster.run(["rm", "-r", "/moved", "/twice"]).unwrap();
    assert_eq!(fs::read_dir(bed.mount()).unwrap().count(), 0);
}

#[test]
fn data_goes_to_stdout_and_json_is_json() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    fs::write(bed.mount().join("file"), "line 1\nline 2\nline 3\n").unwrap();
    assert_eq!(bed.cluster.run(["cat", "/file"]).unwrap(), "line 1\nline 2\nline 3\n");
    assert_eq!(bed.cluster.run(["tail", "-n", "1", "/file"]).unwrap(), "line 3\n");
    let stat: serde_json::Value = serde_json::from_str(&bed.cluster.run(["stat", "--json", "/file"]).unwrap()).unwrap();
    assert_eq!(stat["size_bytes"], 21);
    assert_eq!(stat["schema"], 1);
    for verb in [vec!["ls", "--json", "/"], vec!["df", "--json"], vec!["status", "--json"], vec!["du", "--json", "/"]] {
        let output = bed.cluster.dfs([]).args(&verb).output().unwrap();
        for line in String::from_utf8(output.stdout).unwrap().lines() {
            serde_json::from_str::<serde_json::Value>(line).unwrap_or_else(|e| panic!("{verb:?}: {e}: {line}"));
        }
    }

    // The three datanodes share one disk, which `df` divides by the replication.
    let disk = bed.cluster.status().unwrap()["datanodes"][0]["volumes"][0]["total_bytes"].as_u64().unwrap();
    let counts_once =
        || Ok(bed.cluster.status()?["total_bytes"].as_u64().is_some_and(|total| total.abs_diff(disk) < 100));
    dfs_cluster::fault::poll_until(DEADLINE, "the disk counts once", counts_once).unwrap();
    let shown = rustix::fs::statvfs(bed.mount()).unwrap();
    assert!(shown.f_blocks * shown.f_frsize <= disk / 2);
}

#[test]
fn modes_links_times_and_sizes_are_set_and_shown() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    bed.cluster.run(["mkdir", "-p", "/a/b"]).unwrap();
    bed.cluster.run(["touch", "/a/b/file"]).unwrap();
    bed.cluster.run(["chmod", "640", "/a/b/file"]).unwrap();
    bed.cluster.run(["truncate", "-s", "1000000", "/a/b/file"]).unwrap();
    bed.cluster.run(["ln", "/a/b/file", "/a/hard"]).unwrap();
    bed.cluster.run(["ln", "-s", "b/file", "/a/soft"]).unwrap();
    let meta = fs::metadata(bed.mount().join("a/soft")).unwrap();
    use std::os::unix::fs::MetadataExt;
    assert_eq!((meta.mode() & 0o7777, meta.len(), meta.nlink()), (0o640, 1_000_000, 2));
    assert_eq!(bed.cluster.run(["find", "/a", "-name", "file"]).unwrap().trim(), "/a/b/file");
    assert!(bed.cluster.run(["ls", "-l", "/a"]).unwrap().contains("soft -> b/file"));
    bed.cluster.run(["setrep", "2", "/a/b/file"]).unwrap();
    bed.cluster.run(["rm", "/a/hard"]).unwrap();
    bed.cluster.run(["test", "-f", "/a/b/file"]).unwrap();
}

#[test]
fn get_copies_what_a_file_has_when_its_turn_comes() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let file = bed.mount().join("grows");
    fs::write(&file, "short").unwrap();
    let into = bed.dir.path().join("into");
    fs::create_dir(&into).unwrap();
    // The command examines all operands first. The missing ones fill the stderr pipe, which blocks it after it has
    // examined the file.
    let absent = |number| format!("/{number:0>200}");
    let mut get = bed.cluster.dfs(["get", "/grows"]);
    get.args((0..1000).map(absent)).arg(&into).stderr(Stdio::piped());
    let mut child = get.spawn().unwrap();
    let mut complaints = child.stderr.take().unwrap();
    complaints.read_exact(&mut [0]).unwrap();
    fs::write(&file, "longer than before").unwrap();
    fs::File::open(&file).unwrap().sync_all().unwrap();
    complaints.read_to_end(&mut Vec::new()).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(3), "the others are not there");
    assert_eq!(fs::read_to_string(into.join("grows")).unwrap(), "longer than before");
}

/// Starts a copy from a pipe, and returns when part of the copy exists.
fn begin_put(bed: &Bed, mut put: Command) -> Child {
    put.args(["put", "-", "/copy"]).env("DFS_CLUSTER", bed.cluster.config());
    let mut child = put.stdin(Stdio::piped()).spawn().unwrap();
    child.stdin.as_mut().unwrap().write_all(b"begun").unwrap();
    let end = Instant::now() + DEADLINE;
    while names(&bed.mount()).is_empty() {
        assert!(Instant::now() < end, "the copy does not begin");
        std::thread::sleep(Duration::from_millis(20));
    }
    child
}

fn names(dir: &Path) -> Vec<String> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

#[test]
fn a_copy_that_is_told_to_stop_leaves_nothing_and_nohup_keeps_it_going() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let send = |child: &Child, signal| kill_process(Pid::from_child(child), signal).unwrap();
    for signal in [Signal::TERM, Signal::HUP, Signal::INT] {
        // These tests may have been started by `nohup` themselves.
        let mut heeding = Command::new("env");
        heeding.arg("--default-signal=HUP").arg(program());
        let mut child = begin_put(&bed, heeding);
        // `wait` would close stdin, and the copy would then finish before the signal could stop it.
        let _stdin = child.stdin.take();
        send(&child, signal);
        assert_eq!(child.wait().unwrap().code(), Some(130), "{signal:?}");
        assert_eq!(names(&bed.mount()), [""; 0], "{signal:?}");
    }
    let mut nohup = Command::new("sh");
    nohup.args(["-c", "trap '' HUP; exec \"$0\" \"$@\""]).arg(program());
    let mut child = begin_put(&bed, nohup);
    send(&child, Signal::HUP);
    drop(child.stdin.take());
    assert!(child.wait().unwrap().success());
    assert_eq!(fs::read_to_string(bed.mount().join("copy")).unwrap(), "begun");
}
