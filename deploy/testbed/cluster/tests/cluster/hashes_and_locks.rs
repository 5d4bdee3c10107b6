//! `dfs hash` and `dfs lock`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::FileExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dfs_cluster::fault::process::suspend;
use dfs_cluster::{Cluster, is_alive};
use rustix::fs::{FlockOperation, flock};
use rustix::process::{Pid, Signal, kill_process};

use crate::bed::{Bed, DEADLINE};
use crate::mounting::wait_until;

const BLOCK: usize = 256 << 10;

fn content(len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&len.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

#[test]
fn sequentially_written_files_are_hashed_while_all_datanodes_are_down() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    let (local, mounted) = (bed.dir.path().join("put"), bed.mount().join("mounted"));
    let edges = [1024, BLOCK, 2 * BLOCK, 3 * BLOCK, 4 * BLOCK].into_iter().flat_map(|len| [len - 1, len, len + 1]);
    let lens: Vec<usize> = [0, 1, 70 * BLOCK + 12_345].into_iter().chain(edges).collect();
    for directory in [&local, &mounted] {
        fs::create_dir(directory).unwrap();
        for len in &lens {
            let mut file = File::create(directory.join(len.to_string())).unwrap();
            content(*len).chunks(100_003).for_each(|piece| file.write_all(piece).unwrap());
        }
        let sparse = File::create(directory.join("sparse")).unwrap();
        for offset in [5000, BLOCK + 9, 9 * BLOCK - 4] {
            sparse.write_all_at(&content(8192), offset as u64).unwrap();
        }
        sparse.set_len(20 * BLOCK as u64 + 1).unwrap();
    }
    bed.cluster.run(["put", local.to_str().unwrap(), "/"]).unwrap();
    for directory in ["put", "mounted"] {
        fs::copy(bed.mount().join(directory).join("1048577"), bed.mount().join(directory).join("clone")).unwrap();
    }
    fs::copy(local.join("1048577"), local.join("clone")).unwrap();

    let names: Vec<String> = lens.iter().map(usize::to_string).chain(["sparse".into(), "clone".into()]).collect();
    let (mut paths, mut expected) = (Vec::new(), String::new());
    for name in &names {
        let hash = blake3::hash(&fs::read(local.join(name)).unwrap());
        for path in [format!("/put/{name}"), format!("/./mounted//{name}")] {
            expected.push_str(&format!("{hash}  {path}\n"));
            paths.push(path);
        }
    }
    let printed = |mut command: Command| {
        let output = command.args(&paths).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(printed(bed.cluster.dfs(["hash", "--verify"])), expected);

    let mut changed = content(3 * BLOCK);
    fs::write(bed.mount().join("changed"), &changed).unwrap();
    changed[BLOCK + 1] ^= 1;
    let file = File::options().write(true).open(bed.mount().join("changed")).unwrap();
    file.write_all_at(&changed[BLOCK..BLOCK + 2], BLOCK as u64).unwrap();
    drop(file);
    let object: serde_json::Value =
        serde_json::from_str(&bed.cluster.run(["hash", "--json", "/changed"]).unwrap()).unwrap();
    assert_eq!(object["blake3"], blake3::hash(&changed).to_string());
    assert_eq!(bed.cluster.output(["hash", "/absent", "/changed"]).unwrap().status.code(), Some(3));
    bed.expect_healthy();

    for node in bed.cluster.datanodes() {
        bed.cluster.kill(&node).unwrap();
    }
    assert_eq!(printed(bed.cluster.dfs(["hash"])), expected);
}

/// A `dfs lock` whose script has started, and the first line that the script printed.
fn holder(cluster: &Cluster, flags: &[&str], script: &str) -> (Child, String) {
    let mut command = cluster.dfs(["lock"]);
    command.args(flags).args(["/lock", "--", "sh", "-c", script]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut line).unwrap();
    (child, line.trim().to_owned())
}

/// Prints the token, and holds the lock until its standard input is closed.
const HOLD: &str = "echo $DFS_FENCING_TOKEN; cat";

fn token(cluster: &Cluster) -> u64 {
    let (mut child, token) = holder(cluster, &[], HOLD);
    assert!(child.wait().unwrap().success());
    token.parse().unwrap()
}

#[test]
fn a_signal_reaches_a_locked_command_once() {
    use std::os::unix::process::CommandExt;

    // The first line of output shows that the traps are set. SIGUSR2 marks the end of a round.
    const COUNT: &str = "trap 'echo int' INT; trap 'echo term' TERM; trap 'echo end' USR2; echo ready
        while :; do read -rt 0.02 || [ $? -gt 128 ] || break; done";
    let bed = crate::bed::Bed::start_with_mounts(1, 3, 0, &[]);
    let mut command = bed.cluster.dfs(["lock", "/lock", "--", "bash", "-c", COUNT]);
    let mut child = command.process_group(0).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(lines.next().unwrap(), "ready");
    let pid = Pid::from_child(&child);
    for (signal, line) in [(Signal::INT, "int"), (Signal::TERM, "term")] {
        for to_group in [true, false, true] {
            // While `dfs lock` is stopped, the command handles its own copy, so that two copies cannot merge.
            if to_group {
                suspend(pid).unwrap();
                rustix::process::kill_process_group(pid, signal).unwrap();
            } else {
                kill_process(pid, signal).unwrap();
            }
            assert_eq!(lines.next().unwrap(), line);
            kill_process(pid, Signal::CONT).unwrap();
            // Two signals may overtake each other, but a second round trip comes after both.
            for _ in 0..2 {
                kill_process(pid, Signal::USR2).unwrap();
                assert_eq!(lines.next().unwrap(), "end", "{signal:?} arrived twice");
            }
        }
    }
    assert!(child.wait().unwrap().success());
}

#[test]
fn the_children_of_a_killed_command_never_run_without_the_lock() {
    let bed = Bed::start_with_mounts(1, 3, 0, &[]);
    let is_free = || bed.cluster.output(["lock", "-n", "/lock", "--", "true"]).unwrap().status.success();
    let start = || {
        let (lock, line) = holder(&bed.cluster, &[], "sleep 600 >/dev/null 2>&1 & echo $! $PPID; wait");
        let pids: Vec<_> = line.split(' ').map(|pid| Pid::from_raw(pid.parse().unwrap()).unwrap()).collect();
        (lock, pids[0], pids[1])
    };
    for signal in [Signal::TERM, Signal::KILL] {
        let (mut lock, child, parent) = start();
        kill_process(Pid::from_child(&lock), signal).unwrap();
        assert!(!lock.wait().unwrap().success());
        std::io::read_to_string(lock.stdout.take().unwrap()).unwrap();
        let is_held = is_alive(parent) && !is_free();
        kill_process(child, Signal::KILL).unwrap();
        assert!(is_held, "{signal:?}");
        wait_until("the lock is released", is_free);
    }
    // A command that succeeds may leave a daemon.
    let (mut lock, daemon) = holder(&bed.cluster, &[], "sleep 600 >/dev/null 2>&1 & echo $!");
    assert!(lock.wait().unwrap().success() && is_free());
    kill_process(Pid::from_raw(daemon.parse().unwrap()).unwrap(), Signal::KILL).unwrap();

    let (mut lock, child, parent) = start();
    kill_process(parent, Signal::KILL).unwrap();
    assert_eq!((lock.wait().unwrap().code(), is_alive(child)), (Some(137), false));
}

#[test]
fn a_lock_excludes_others_and_its_token_grows_through_failures() {
    let bed = Bed::start_with_default_mounts(3, 3, 1, &[]);
    let cluster = &bed.cluster;
    let code = |args: &[&str]| cluster.dfs(["lock"]).args(args).output().unwrap().status.code().unwrap();
    let mut tokens = vec![token(cluster)];
    assert_eq!(code(&["/lock", "--", "sh", "-c", "exit 42"]), 42);
    assert_eq!(code(&["/lock", "--", "sh", "-c", "kill -9 $$"]), 137);
    assert_eq!(code(&["/lock", "--", "/absent/program"]), 127);
    assert_eq!(code(&["/lock", "--", "find", "/dev/null", "-type", "c"]), 0, "the command's words are passed as typed");

    let mounted = File::open(bed.mount().join("lock")).unwrap();
    flock(&mounted, FlockOperation::LockShared).unwrap();
    assert_eq!(code(&["-n", "/lock", "--", "true"]), 1);
    assert_eq!(code(&["-w", "0.1", "-E", "9", "/lock", "--", "true"]), 9);
    assert_eq!(code(&["-s", "-n", "/lock", "--", "true"]), 0);
    flock(&mounted, FlockOperation::Unlock).unwrap();

    let (mut held, first) = holder(cluster, &[], HOLD);
    tokens.push(first.parse().unwrap());
    let leader = cluster.leader(DEADLINE).unwrap();
    cluster.kill(&leader).unwrap();
    assert_eq!(flock(&mounted, FlockOperation::NonBlockingLockShared), Err(rustix::io::Errno::WOULDBLOCK));
    drop(mounted);
    std::thread::scope(|scope| {
        let waiter = scope.spawn(|| token(cluster));
        assert!(held.wait().unwrap().success());
        tokens.push(waiter.join().unwrap());
    });
    cluster.start(&leader).unwrap();
    cluster.run(["rm", "/lock"]).unwrap();
    tokens.push(token(cluster));

    let (mut trapping, _) = holder(cluster, &[], "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done");
    kill_process(Pid::from_child(&trapping), Signal::TERM).unwrap();
    assert_eq!(trapping.wait().unwrap().code(), Some(7));

    // Without a leader the lease runs out. This command and its child ignore SIGTERM.
    let (mut lost, grandchild) = holder(cluster, &["-s"], "trap '' TERM; sleep 600 & echo $!; wait");
    for node in cluster.namenodes() {
        cluster.kill(&node).unwrap();
    }
    let (grandchild, end) = (format!("/proc/{grandchild}/cmdline"), Instant::now() + DEADLINE);
    while fs::read(&grandchild).is_ok_and(|words| !words.is_empty()) {
        assert!(Instant::now() < end, "the command's child is still running");
        std::thread::sleep(Duration::from_millis(50));
    }
    cluster.namenodes().iter().for_each(|node| cluster.start(node).unwrap());
    assert_eq!(lost.wait().unwrap().code(), Some(5));
    let (mut shared, last) = holder(cluster, &["-s"], HOLD);
    assert!(shared.wait().unwrap().success());
    tokens.push(last.parse().unwrap());
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}
