//! The administration commands as a new user meets them: without root, and in a terminal of 80 columns.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use tempfile::TempDir;

use crate::bed::{Bed, program};
use crate::mounting::is_root;

const USER: u32 = 54_321;

fn both_streams(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr[..]].concat()).into_owned()
}

/// A directory that belongs to an ordinary user, with a copy of the program. Dropping it stops the user's cluster.
struct Home(TempDir);

impl Home {
    fn new() -> Home {
        let dir = TempDir::new().unwrap();
        // Copy in another process, because executing a file can fail as busy if this process has had it open for
        // writing.
        assert!(Command::new("install").arg(program()).arg(dir.path().join("dfs")).status().unwrap().success());
        std::os::unix::fs::chown(dir.path(), Some(USER), Some(USER)).unwrap();
        Home(dir)
    }

    fn dfs(&self, args: &[&str]) -> Command {
        let mut command = Command::new(self.0.path().join("dfs"));
        command.args(args).current_dir(self.0.path()).env_remove("DFS_CLUSTER").env_remove("DFS_LOG");
        command.uid(USER).gid(USER).stdin(Stdio::null());
        command
    }

    fn run(&self, args: &[&str]) -> String {
        let output = self.dfs(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", both_streams(&output));
        both_streams(&output)
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        let _ = self.dfs(&["down"]).output();
    }
}

#[test]
fn an_ordinary_user_can_use_a_new_cluster_and_is_told_when_it_is_down() {
    if !is_root() {
        return;
    }
    let home = Home::new();
    // In a mount namespace of its own, with an empty /dev or one whose `fuse` is for root only.
    for (prepare, remedy) in [("true", "modprobe fuse"), ("install -m 600 /etc/passwd /dev/fuse", "chmod 666")] {
        let user = format!("setpriv --reuid {USER} --regid {USER} --clear-groups");
        let script = format!("mount -t tmpfs none /dev && {prepare} && exec {user} ./dfs up --mount mnt");
        let output = Command::new("unshare").args(["-m", "sh", "-c", &script]).current_dir(home.0.path()).output();
        let said = both_streams(&output.unwrap());
        assert!(said.contains("cannot open /dev/fuse") && said.contains(remedy), "{said}");
        assert!(!home.0.path().join("dfs-data").exists(), "nothing is started");
    }

    home.run(&["up", "--namenodes", "1", "--datanodes", "1", "--replication", "1"]);
    let file = home.0.path().join("file");
    fs::write(&file, "mine").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    home.run(&["put", "file", "/"]);
    assert_eq!(home.run(&["-q", "--cluster", "dfs-data", "cat", "/file"]), "mine");

    home.run(&["down"]);
    for (args, note) in [(["ls", "/"], "waiting for a leader"), (["cluster", "form"], "waiting: ")] {
        let mut waiting = home.dfs(&args).stderr(Stdio::piped()).spawn().unwrap();
        let first = BufReader::new(waiting.stderr.take().unwrap()).lines().next().unwrap().unwrap();
        let was_waiting = waiting.try_wait().unwrap().is_none();
        waiting.kill().unwrap();
        waiting.wait().unwrap();
        assert!(first.starts_with(note) && was_waiting, "{args:?}: {first}");
    }
}

/// What a shell command prints with both streams in one pipe.
fn in_pipe(cluster: &Path, command: &str) -> String {
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("{command} 2>&1")]).env_clear().env("DFS", program()).env("DFS_CLUSTER", cluster);
    both_streams(&shell.output().unwrap())
}

/// What a `dfs` command prints in a terminal of 80 columns.
fn in_terminal(cluster: &Path, command: &str) -> String {
    let mut script = Command::new("script");
    script.args(["-qc", &format!("stty cols 80 rows 50; \"$DFS\" {command}"), "/dev/null"]).stdin(Stdio::null());
    script.env("DFS", program()).env("DFS_CLUSTER", cluster).env("NO_COLOR", "1").env("SHELL", "/bin/sh");
    both_streams(&script.env_remove("DFS_LOG").output().unwrap()).replace("\r\n", "\n")
}

#[test]
fn output_fits_the_terminal_and_names_nodes_and_escapes_user_text() {
    let bed = Bed::start_with_mounts(1, 3, 0, &[]);
    let odd = bed.dir.path().join("a\x1b[2J\nfalse row");
    fs::create_dir(&odd).unwrap();
    let odd = odd.to_str().unwrap();
    bed.cluster.run(["up", "--mount", odd]).unwrap();
    bed.cluster.run(["put", "/etc/passwd", "/file"]).unwrap();
    bed.expect_healthy();
    let address = bed.cluster.status().unwrap()["datanodes"][1]["addr"].as_str().unwrap().to_owned();
    bed.cluster.stop("dn3").unwrap();

    // In a pipe: colour only on request, and both streams in the order in which they were written.
    for (variables, coloured) in
        [("", false), ("CLICOLOR_FORCE=1", true), ("CLICOLOR_FORCE=0", false), ("CLICOLOR_FORCE=1 NO_COLOR=1", false)]
    {
        let shown = in_pipe(&bed.cluster.config(), &format!("{variables} \"$DFS\" status"));
        assert_eq!(shown.contains('\x1b'), coloured, "{variables}: {shown}");
    }
    let shown = in_pipe(&bed.cluster.config(), "\"$DFS\" datanode decommission dn1 --dry-run");
    assert!(shown.find("nothing was changed").unwrap() < shown.find("warning: ").unwrap(), "{shown}");

    for (command, expected) in [
        ("status", "dn3.start\n"),
        ("clients", r"a\u{1b}[2J\nfalse"),
        ("datanode list", "dn1"),
        ("namenode list", "leader"),
        (&format!("volume list {address}"), "dn2"),
        ("scrub DN1", "dn1"),
        ("scrub localhost", "ambiguous"),
        ("balance --threshold 10%", "10 percentage points"),
        ("df -h", "available"),
        ("fsck --files --locations", "/file"),
        ("info /file", "1 extent in 1 chunk"),
        ("trash keep 7 days", "for 7 days"),
        ("trash keep 1M", "months"),
        ("datanode decommission dn1 --dry-run", "too few datanodes"),
        ("datanode remove DN1", "error: dn1 "),
        ("wait-healthy --timeout 0", "not healthy"),
        ("up", "Next:"),
        ("watch --until-healthy", "[############]"),
        ("down", "stopped"),
    ] {
        let shown = in_terminal(&bed.cluster.config(), command);
        assert!(shown.contains(expected), "{command}:\n{shown}");
        assert!(
            !shown.contains('\x1b') && !shown.contains("node 10") && !shown.contains("dfs_"),
            "{command}:\n{shown}"
        );
        // A single word, such as a long path, is never split.
        let fits = |line: &str| line.chars().count() <= 80 || !line.trim().contains(' ');
        assert!(shown.lines().all(fits), "{command}:\n{shown}");
    }
}
