//! A table of accidents against programs that keep running. `SEMANTICS.md`, "Accidents".

mod endings;
mod full_disk;
mod nodes;
mod programs;
mod signals;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use dfs_cluster::fault::network::{Network, between};
use dfs_cluster::fault::{self, Fault};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::bed::{Bed, Case, DEADLINE, SHORT_LEASE, cases};
use crate::mounting::{expect_errno, is_root, wait_until};
use crate::promises::promised;
use programs::Programs;

/// The lease that `SHORT_LEASE` configures.
const LEASE: Duration = Duration::from_secs(6);

const TABLE: &[Case] = cases![
    the_mount_gets_sigterm,
    the_mount_gets_sighup,
    the_cluster_is_stopped_with_dfs_down,
    the_client_is_cut_off_briefly,
    the_client_is_cut_off_beyond_its_lease,
    the_mount_is_frozen_beyond_its_lease,
    the_leader_is_cut_off_with_its_datanode,
    the_client_cannot_reach_the_datanodes,
    the_holder_of_a_lock_is_evicted,
    a_lock_is_taken_during_an_outage,
];

#[test]
fn programs_on_a_default_mount_lose_nothing_in_accidents() {
    run(&[], &[endings::ROWS, nodes::ROWS, TABLE].concat());
}

#[test]
fn programs_on_a_soft_mount_lose_nothing_in_accidents() {
    run(&["-o", "soft"], &[endings::ROWS, nodes::ROWS, TABLE].concat());
}

#[test]
fn programs_lose_nothing_in_the_variants_of_the_accidents() {
    for mode in ["soft", "hard"] {
        run(&["-o", mode], &[endings::LONG_ROWS, nodes::LONG_ROWS].concat());
    }
}

/// These cases wait for the operation deadline.
#[test]
fn a_mount_that_is_cut_off_causes_no_wrong_read() {
    promised("No client sees a name without its data, or old data after its lease. It waits, or fails.");
    run(
        &["-o", "deadline=4s,deferred_close"],
        cases![
            a_closed_file_is_not_taken_for_empty,
            a_file_whose_close_timed_out_is_not_taken_for_empty,
            an_open_file_is_not_read_after_the_lease
        ],
    );
}

fn run(options: &[&str], cases: &[Case]) {
    if is_root() {
        Bed::start_with_default_mounts(3, 3, 2, &[&["--netns", SHORT_LEASE], options].concat()).run_all(cases);
    }
}

fn stop_mount(bed: &Bed, name: &str, stop: impl FnOnce()) {
    promised("A call is stored, or it fails.");
    let mut programs = Programs::start(bed, name);
    stop();
    wait_until("the mount ends", || !bed.cluster.is_running("m1"));
    programs.stop();
    bed.cluster.start_all().unwrap();
    programs.expect_no_loss();
}

fn the_mount_gets_sigterm(bed: &Bed) {
    stop_mount(bed, "sigterm", || bed.cluster.signal("m1", Signal::TERM).unwrap());
}

fn the_mount_gets_sighup(bed: &Bed) {
    // A foreground mount ignores the signal if the tests run under `nohup`.
    bed.cluster.stop("m1").unwrap();
    let mut start = Command::new("env");
    start.arg("--default-signal=HUP").arg(bed.cluster.dir().join("m1.start"));
    assert!(start.stdin(Stdio::null()).status().unwrap().success());
    // This waits for the mount.
    bed.cluster.start("m1").unwrap();
    stop_mount(bed, "sighup", || bed.cluster.signal("m1", Signal::HUP).unwrap());
}

fn the_cluster_is_stopped_with_dfs_down(bed: &Bed) {
    stop_mount(bed, "down", || drop(bed.cluster.down()));
}

/// The programs must carry on after `fault`, which lasts until `wait` returns.
fn survive<'a>(bed: &Bed, name: &str, fault: impl FnOnce() -> Fault<'a>, wait: impl FnOnce()) {
    promised("A mount that returns keeps its locks and its data, unless another client has taken a conflicting right");
    let programs = Programs::start(bed, name);
    let fault = fault();
    wait();
    fault.undo().unwrap();
    programs.expect_to_survive();
}

fn cut_client<'a>(network: &'a Network, from: &[String]) -> Fault<'a> {
    network.cut(&between(&["m1".to_owned()], from)).unwrap()
}

/// The sessions of the first mount.
fn sessions(bed: &Bed) -> Vec<u64> {
    let clients: serde_json::Value = serde_json::from_str(&bed.cluster.run(["clients", "--json"]).unwrap()).unwrap();
    let is_first = |client: &&serde_json::Value| client["description"].as_str().unwrap().contains("/mnt1");
    clients["clients"]
        .as_array()
        .unwrap()
        .iter()
        .filter(is_first)
        .map(|client| client["session"].as_u64().unwrap())
        .collect()
}

fn await_expiry(bed: &Bed) {
    wait_until("the session expires", || {
        thread::sleep(Duration::from_millis(500));
        sessions(bed).is_empty()
    });
}

fn the_client_is_cut_off_briefly(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    survive(bed, "brief", || cut_client(&network, &bed.cluster.nodes()), || thread::sleep(LEASE / 3));
}

fn the_client_is_cut_off_beyond_its_lease(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    survive(bed, "long", || cut_client(&network, &bed.cluster.nodes()), || await_expiry(bed));
}

fn the_mount_is_frozen_beyond_its_lease(bed: &Bed) {
    survive(bed, "frozen", || fault::process::pause(&bed.cluster, "m1").unwrap(), || await_expiry(bed));
}

/// The other mount's write stands in for a commit of this mount that it mistakes for another client's, which needs a race.
#[test]
fn a_frozen_mount_keeps_the_stores_in_a_locked_mapping() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[SHORT_LEASE]);
    promised("It keeps them if it has reclaimed a lock on the file.");
    let script = "import fcntl, mmap, sys; file = open(sys.argv[1], 'r+b'); fcntl.lockf(file, fcntl.LOCK_SH); \
                  pages = mmap.mmap(file.fileno(), 0); pages[0] = 1; print(flush=True); sys.stdin.read(); pages.flush()";
    let (here, there) = (bed.mount().join("mapped"), bed.cluster.mount(1).join("mapped"));
    fs::write(&there, vec![0; 1 << 17]).unwrap();
    let mut python = Command::new("python3");
    let mut program =
        python.args(["-c", script]).arg(here).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    program.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    let frozen = fault::process::pause(&bed.cluster, "m1").unwrap();
    // This waits for the end of the lease.
    File::options().append(true).open(&there).unwrap().write_all(&[2]).unwrap();
    frozen.undo().unwrap();
    assert!(program.wait().unwrap().success());
    let bytes = fs::read(there).unwrap();
    assert_eq!((bytes.first(), bytes.last()), (Some(&1), Some(&2)));
}

/// Simulates a switch that reboots: only the namenode and the datanode with the same number can reach each other.
fn the_leader_is_cut_off_with_its_datanode(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    let mut links = between(&network.names(), &network.names());
    links.retain(|(from, to)| from[1..] != to[1..]);
    links.sort();
    links.dedup();
    survive(bed, "switch", || network.cut(&links).unwrap(), || thread::sleep(LEASE * 3 / 2));
}

fn the_client_cannot_reach_the_datanodes(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    survive(bed, "datanodes", || cut_client(&network, &bed.cluster.datanodes()), || thread::sleep(LEASE * 3 / 2));
}

/// Two jobs append to a file under one lock. `take` makes the first one lose the lock, and calls its argument to start the
/// second.
fn lose_lock(bed: &Bed, name: &str, take: impl FnOnce(&dyn Fn())) {
    promised("its programs get errors, and cannot write beside the next holder");
    let (here, there) = (bed.mount().join(name), bed.cluster.mount(1).join(name));
    fs::create_dir(&here).unwrap();
    let job = |directory, script| {
        let mut job = Command::new("setsid");
        job.args(["flock", "lock", "sh", "-c", script]).current_dir(directory).stdin(Stdio::null());
        job
    };
    let mut first = job(&here, "while echo A >>out; do sleep 0.05; done; exit 3").spawn().unwrap();
    wait_until("the first job starts", || fs::read(there.join("out")).is_ok_and(|lines| lines.len() > 10));
    take(&|| assert!(job(&there, "echo B >>out").status().unwrap().success()));
    let has_ended = fault::poll_until(DEADLINE / 6, "the first job fails", || Ok(first.try_wait()?.is_some()));
    let _ = rustix::process::kill_process_group(rustix::process::Pid::from_child(&first), Signal::KILL);
    assert_eq!(first.wait().unwrap().code(), Some(3), "{has_ended:?}");
    fs::write(here.join("unrelated"), "written").unwrap();
    // It fails once if the last lines of the first job were lost.
    let _ = File::open(bed.mount()).unwrap().sync_all();
    let lines = fs::read_to_string(there.join("out")).unwrap();
    assert_eq!(lines.trim_start_matches("A\n"), "B\n");
    bed.cluster.run(["clients", "--clear-losses"]).unwrap();
}

fn the_holder_of_a_lock_is_evicted(bed: &Bed) {
    lose_lock(bed, "evicted", |start_second| {
        bed.cluster.run(["clients", "evict", &sessions(bed)[0].to_string()]).unwrap();
        start_second();
    });
}

fn a_lock_is_taken_during_an_outage(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    lose_lock(bed, "taken", |start_second| {
        let _outage = cut_client(&network, &bed.cluster.nodes());
        start_second();
    });
}

fn a_closed_file_is_not_taken_for_empty(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    let (here, there) = (bed.mount().join("job"), bed.cluster.mount(1).join("job"));
    let outage = cut_client(&network, &bed.cluster.datanodes());
    fs::create_dir(&here).unwrap();
    fs::write(here.join("out"), "result").unwrap();
    File::create(here.join("DONE")).unwrap();
    expect_errno(fs::read(there.join("out")), Errno::TIMEDOUT);
    expect_errno(fs::metadata(there.join("DONE")), Errno::TIMEDOUT);
    let listed = bed.cluster.output(["ls", "/job"]).unwrap();
    let said = String::from_utf8_lossy(&listed.stderr);
    assert!(!listed.status.success() && said.contains("/mnt1") && !said.contains("leader"), "{listed:?}");

    bed.cluster.signal("m1", Signal::TERM).unwrap();
    wait_until("the mount ends", || !bed.cluster.is_running("m1"));
    await_expiry(bed);
    assert_eq!(fs::read_dir(&there).unwrap().count(), 0);
    outage.undo().unwrap();
    bed.cluster.start("m1").unwrap();
    wait_until("the next mount stores the marker", || there.join("DONE").exists());
    assert_eq!(fs::read_to_string(there.join("out")).unwrap(), "result");
}

fn a_file_whose_close_timed_out_is_not_taken_for_empty(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    let (here, there) = (bed.mount().join("again"), bed.cluster.mount(1).join("again"));
    fs::create_dir(&here).unwrap();
    fs::write(here.join("out"), "earlier").unwrap();
    File::open(bed.mount()).unwrap().sync_all().unwrap();
    let outage = cut_client(&network, &bed.cluster.datanodes());
    // The close of a truncated file waits for the datanodes. Like a shell, this function ignores its result.
    fs::write(here.join("out"), "result").unwrap();
    wait_until("the other mount sees the name", || fs::read_dir(&there).is_ok_and(|entries| entries.count() == 1));
    expect_errno(fs::read(there.join("out")), Errno::TIMEDOUT);
    let cat = bed.cluster.output_within(["cat", "/again/out"], Duration::from_secs(3)).unwrap();
    assert!(!cat.status.success(), "{cat:?}");
    outage.undo().unwrap();
    wait_until("the data arrives", || fs::read(there.join("out")).is_ok());
    assert_eq!(fs::read_to_string(there.join("out")).unwrap(), "result");
}

fn an_open_file_is_not_read_after_the_lease(bed: &Bed) {
    let network = Network::of(&bed.cluster).unwrap();
    let there = bed.cluster.mount(1).join("file");
    bed.cluster.run(["touch", "/file"]).unwrap();
    fs::write(bed.mount().join("file"), "old").unwrap();
    let (file, mut bytes) = (File::open(bed.mount().join("file")).unwrap(), [0; 3]);
    file.read_exact_at(&mut bytes, 0).unwrap();
    let outage = cut_client(&network, &bed.cluster.nodes());
    await_expiry(bed);
    fs::write(&there, "new").unwrap();
    assert!(file.read_exact_at(&mut bytes, 0).is_err(), "read {bytes:?}");
    outage.undo().unwrap();
    wait_until("the mount returns", || file.read_exact_at(&mut bytes, 0).is_ok());
    assert_eq!(&bytes, b"new");
}
