//! `put`, `get`, `cp` and `sync`, compared with `cp` and `rsync`.

mod against_rsync;
mod deleting;
mod failures;
mod in_use;
mod migrating;
mod names;
mod operands;
mod permissions;
mod trees;

use std::fs;
use std::io::Read;
use std::os::unix::fs::{FileExt, FileTypeExt, MetadataExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use dfs_cluster::Dice;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use self::trees::{describe, random_bytes, random_tree};
use crate::bed::{Bed, DEADLINE, program};

/// A cluster, and commands that run in its test folder. The mount is `mnt1` there.
struct Shell(Bed);

impl Shell {
    fn start() -> Shell {
        Shell(Bed::start(1, 3, &[]))
    }

    fn path(&self, path: &str) -> std::path::PathBuf {
        self.0.dir.path().join(path)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.0.cluster.dfs([]);
        command.args(line.split(' ')).current_dir(self.0.dir.path());
        command
    }

    /// Runs a copy that must succeed, and returns its summary.
    fn dfs(&self, line: &str) -> Value {
        let Output { status, stdout, stderr } = self.command(line).arg("--json").output().unwrap();
        assert!(status.success(), "dfs {line}: {status}: {}", String::from_utf8_lossy(&stderr));
        serde_json::from_str(String::from_utf8_lossy(&stdout).lines().last().unwrap_or("null")).unwrap()
    }

    /// Runs a command that must end with `code` and print `text` on stderr.
    fn says(&self, line: &str, code: i32, text: &str) {
        let output = self.command(line).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.code() == Some(code) && stderr.contains(text), "dfs {line}: {}: {stderr}", output.status);
    }

    fn sh(&self, script: &str) -> String {
        let output = Command::new("sh").args(["-ec", script]).current_dir(self.0.dir.path()).output().unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    fn names(&self, dir: &str) -> String {
        self.sh(&format!("cd {dir}; find . -mindepth 1 -printf '%P\\n' | LC_ALL=C sort | tr '\\n' ' '"))
    }

    fn assert_same(&self, expected: &str, copy: &str, context: &str) {
        let (expected, found) = (describe(&self.path(expected)), describe(&self.path(copy)));
        let only = |a: &[String], b: &[String]| a.iter().filter(|line| !b.contains(line)).cloned().collect::<Vec<_>>();
        let (missing, extra) = (only(&expected, &found), only(&found, &expected));
        assert!(expected == found, "{context}: {copy} lacks {missing:#?} and has {extra:#?}");
    }

    /// Starts a slow copy, and returns when its temporary file in `dir` has data.
    fn begin(&self, line: &str, dir: &str) -> Child {
        let mut child = self.command(line).args(["--bwlimit", "256K"]).stderr(Stdio::null()).spawn().unwrap();
        let end = Instant::now() + DEADLINE;
        let has_data = |entry: fs::DirEntry| {
            entry.file_name().as_encoded_bytes().ends_with(b"._COPYING_")
                && entry.metadata().is_ok_and(|meta| meta.len() > 0)
        };
        while !fs::read_dir(self.path(dir)).unwrap().flatten().any(has_data) {
            assert!(Instant::now() < end && child.try_wait().unwrap().is_none(), "dfs {line} writes nothing");
            std::thread::sleep(Duration::from_millis(20));
        }
        child
    }
}

/// Functions for the scripts of `run_cases`.
const HELPERS: &str = r#"
is() { diff <(printf '%s\n' "$1") <("${@:2}") >&2 || { echo "in: ${*:2}" >&2; false; }; }
# says CODE TEXT COMMAND...: the command ends with CODE and prints TEXT on stderr.
says() {
  local code=0 text; text=$(timeout 60 "${@:3}" 2>&1 >/dev/null) || code=$?
  [[ $code = $1 && $text = *"$2"* ]] || { echo "exit $code in: ${*:3}: ${text:0:2000}" >&2; false; }
}
until_true() { local n; for n in {1..600}; do if eval "$1"; then return; fi; sleep 0.05; done; false; }
# Creates files that contain their own names, and their directories.
files() { local path; for path; do mkdir -p "$(dirname "$path")"; echo "${path##*/}" >"$path"; done; }
names() { (cd "$1"; find . -mindepth 1 -printf '%P\n' | LC_ALL=C sort | paste -sd ' '); }
"#;

/// Runs each script in a local directory of its own, with `$M` and `$N` for the mounts, and reports all that fail.
fn run_cases(bed: &Bed, cases: &[(&str, &str)]) {
    let (mounts, config) = (bed.cluster.mounts(), bed.cluster.config());
    let (first, last) = (mounts[0].display(), mounts[mounts.len() - 1].display());
    let setup = format!("M={first} N={last}; export DFS_CLUSTER={}{HELPERS}", config.display());
    let fails = |(name, script): &&(&str, &str)| {
        let dir = bed.dir.path().join(name);
        fs::create_dir(&dir).unwrap();
        let run = || crate::manual::shell(bed, &dir, &format!("{setup}{script}"));
        std::thread::scope(|scope| scope.spawn(run).join().is_err())
    };
    let failed: Vec<_> = cases.iter().filter(fails).map(|(name, _)| name).collect();
    assert!(failed.is_empty(), "these cases failed: {failed:?}");
}

fn stop(mut child: Child, signal: Signal) {
    kill_process(Pid::from_child(&child), signal).unwrap();
    child.wait().unwrap();
}

fn is_same(a: &Path, b: &Path) -> bool {
    fs::read(a).unwrap() == fs::read(b).unwrap()
}

/// `DFS_TEST_SEED` runs one other seed.
#[test]
fn random_trees_equal_cp_a_after_interruptions() {
    let shell = Shell::start();
    let seeds = std::env::var("DFS_TEST_SEED").map_or(vec![1, 2], |seed| vec![seed.parse().unwrap()]);
    for seed in seeds {
        let mut dice = Dice::new(seed);
        let entries = random_tree(&shell.path(&format!("src{seed}")), &mut dice);
        shell.sh(&format!("cp -a src{seed} cp{seed}; mkdir mnt1/in{seed} mnt1/within{seed} out{seed}"));
        let steps = [
            (format!("put -a -u src{seed}/. /in{seed}"), format!("sync -a src{seed}/ dfs:/in{seed}"), "mnt1/in"),
            (
                format!("cp -a -u /in{seed}/. /within{seed}"),
                format!("sync -a dfs:/in{seed}/ dfs:/within{seed}"),
                "mnt1/within",
            ),
            (format!("get -a -u /within{seed}/. out{seed}"), format!("sync -a dfs:/within{seed}/ out{seed}"), "out"),
        ];
        for (plain, sync, copy) in steps {
            let line = if seed % 2 == 0 { &plain } else { &sync };
            for signal in [Signal::KILL, *dice.pick(&[Signal::KILL, Signal::INT, Signal::TERM])] {
                // With -v the command prints a line for each entry that it has finished.
                let mut child =
                    shell.command(line).args(["-v", "--bwlimit", "8M"]).stderr(Stdio::piped()).spawn().unwrap();
                let mut lines = std::io::BufRead::split(std::io::BufReader::new(child.stderr.take().unwrap()), b'\n');
                lines.nth(dice.between(0, entries / 2) as usize);
                stop(child, signal);
            }
            shell.dfs(line);
            shell.assert_same(&format!("cp{seed}"), &format!("{copy}{seed}"), &format!("seed {seed}, dfs {line}"));
            let again = shell.dfs(&sync);
            for field in ["files", "symlinks", "hard_links", "special_files", "updated", "not_kept"] {
                assert_eq!(again[field], 0, "seed {seed}, dfs {sync}: {again}");
            }
        }
    }
}

#[test]
fn a_large_file_resumes_only_from_the_same_source() {
    let shell = Shell::start();
    let size = 16 << 20;
    let big = shell.path("big");
    fs::write(&big, random_bytes(1, size)).unwrap();
    shell.sh("mkdir mnt1/in out");
    let killed = [(Signal::KILL, false), (Signal::KILL, true), (Signal::INT, false)];
    for (line, source, dir, endings) in [
        ("sync big dfs:/in", "big", "mnt1/in", &killed[..]),
        ("sync dfs:/in/big out", "mnt1/in/big", "out", &killed),
        ("put big /in", "big", "mnt1/in", &[(Signal::INT, false)]),
        ("get /in/big out", "mnt1/in/big", "out", &[(Signal::TERM, false)]),
    ] {
        let (source, copy) = (shell.path(source), shell.path(dir).join("big"));
        for &(signal, changes) in endings {
            let _ = fs::remove_file(&copy);
            stop(shell.begin(line, dir), signal);
            if changes {
                // The size and the modification time stay the same.
                let file = fs::OpenOptions::new().write(true).open(&source).unwrap();
                let modified = file.metadata().unwrap().modified().unwrap();
                file.write_all_at(line.as_bytes(), 0).unwrap();
                file.set_modified(modified).unwrap();
                file.sync_all().unwrap();
            }
            let summary = shell.dfs(line);
            let (resumed, copied) =
                (summary["resumed_bytes"].as_u64().unwrap(), summary["copied_bytes"].as_u64().unwrap());
            assert!((resumed == 0) == changes && resumed + copied == size as u64, "{line}, {signal:?}: {summary}");
            assert!(is_same(&source, &copy), "{line}, {signal:?}");
            assert_eq!(shell.names(dir), "big ");
        }
    }

    // A second copy to the same name leaves the first one's file alone, and a later one removes it.
    fs::write(shell.path("other"), random_bytes(2, 2 << 20)).unwrap();
    shell.dfs("put other /other");
    for (slow, fast, dir) in [
        ("put -f big /in/big", "put -f other /in/big", "mnt1/in"),
        ("get -f /in/big out/big", "get -f /other out/big", "out"),
    ] {
        shell.dfs("put -f big /in/big");
        let running = shell.begin(slow, dir);
        assert_eq!(shell.dfs(fast)["resumed_bytes"], 0);
        assert!(is_same(&shell.path("other"), &shell.path(dir).join("big")));
        assert!(shell.names(dir).contains("._COPYING_"), "{fast} removed the file of a running copy");
        stop(running, Signal::KILL);
        shell.dfs(fast);
        assert_eq!(shell.names(dir), "big ");
    }
}

#[test]
fn existing_targets_are_treated_as_by_cp_and_rsync() {
    let shell = Shell::start();
    operands_and_overwriting(&shell);
    special_targets(&shell);
    sync_options(&shell);
    an_ordinary_user(&shell);
}

fn operands_and_overwriting(shell: &Shell) {
    shell.sh("mkdir -p src/d mnt1/dst; echo 1 >src/a; ln src/a src/d/b; setfattr -n user.x -v 1 src/a; truncate -s 500M src/s");
    shell.says("put src/. /dst", 0, "hard links of 2 files were not kept");
    assert_eq!(shell.names("mnt1/dst"), "a d d/b s ");
    assert_eq!(fs::metadata(shell.path("mnt1/dst/s")).unwrap().blocks(), 0);
    shell.says("put src/. /dst", 1, "/dst/a: already exists");
    assert_eq!(shell.dfs("put -n src/. /dst")["skipped"], 3);
    assert_eq!(shell.dfs("put -u src/. /dst")["files"], 0);

    shell.dfs("setrep 2 /dst/a");
    shell.sh("chown 1234:99 mnt1/dst/a; chmod 640 mnt1/dst/a; touch -d 2001-01-01 mnt1/dst/a; echo 22 >src/a");
    assert_eq!(shell.dfs("put -u src/a /dst")["files"], 1);
    assert_eq!(shell.sh("stat -c '%u %g %a %s' mnt1/dst/a"), "1234 99 640 3\n");
    assert_eq!(shell.dfs("stat /dst/a")["replication"], 2);

    shell.sh("ln -s dst/d mnt1/alias");
    shell.says("cp -r /dst /alias", 2, "into itself");
    shell.says("sync --delete dfs:/dst/d/ dfs:/dst", 2, "would remove /dst/d");
    shell.says("sync src out", 2, "dfs:/PATH");
}

fn special_targets(shell: &Shell) {
    shell.sh("mknod null c 1 3; mkfifo fifo; echo old >real; ln -s real link; ln -s nowhere dangling");
    for line in ["get /dst/a null", "get -f /dst/a null", "sync dfs:/dst/a null"] {
        shell.dfs(line);
        assert!(fs::symlink_metadata(shell.path("null")).unwrap().file_type().is_char_device(), "{line}");
    }
    shell.sh("printf x | dd of=mnt1/holes bs=1 seek=5000; truncate -s 9000 mnt1/holes");
    let mut get = shell.command("get /holes fifo").spawn().unwrap();
    let mut bytes = Vec::new();
    fs::File::open(shell.path("fifo")).unwrap().read_to_end(&mut bytes).unwrap();
    assert!(get.wait().unwrap().success() && bytes == fs::read(shell.path("mnt1/holes")).unwrap());

    shell.says("get /dst/a link", 1, "already exists");
    shell.dfs("get -f /dst/a link");
    assert_eq!(shell.sh("readlink link; cat real"), "real\n22\n");
    shell.says("get -f /dst/a dangling", 1, "dangling symbolic link");
}

fn sync_options(shell: &Shell) {
    shell.sh("mkdir -p s/keep/deep s/build s/was_file; cd s; touch a.c a.o keep/b.o keep/deep/c.o build/x was_dir");
    shell.sh(
        "mkdir -p old/s/gone/sub old/s/held old/s/was_dir/x; cd old/s; touch gone/sub/f held/f.o held/g z.o was_file",
    );
    shell.sh("find s -exec touch -d 2020-01-01 {} +; cp -a old by_rsync; cp -a old by_dfs; cp -a old mnt1/synced");
    let rules = "--delete --include keep/*.o --exclude *.o --exclude /s/build/";
    shell.sh(&format!("set -f; rsync -a {rules} s by_rsync"));
    let planned = shell.dfs(&format!("sync -a --dry-run {rules} s dfs:/synced"));
    shell.assert_same("old", "mnt1/synced", "--dry-run");
    let done = shell.dfs(&format!("sync -a {rules} s dfs:/synced"));
    assert_eq!((&planned["files"], &planned["deleted"]), (&done["files"], &done["deleted"]));
    shell.dfs("put -a s /");
    shell.dfs(&format!("sync -a {rules} dfs:/s by_dfs"));
    // The excluded file keeps this directory, whose time is that of the last deletion in it.
    shell.sh("touch -r s by_rsync/s/held by_dfs/s/held mnt1/synced/s/held");
    shell.assert_same("by_rsync/s", "mnt1/synced/s", rules);
    shell.assert_same("by_rsync/s", "by_dfs/s", rules);

    shell.sh("mkdir t; echo 1 >t/f; echo 1 >t/g; touch -d 2020-01-01 t/f t/g");
    assert_eq!(shell.dfs("sync t/ dfs:/t")["files"], 2);
    shell.sh("echo 2 >t/f; touch -d 2020-01-01 t/f");
    assert_eq!(shell.dfs("sync t/ dfs:/t")["files"], 0);
    assert_eq!(shell.dfs("sync t/ --checksum dfs:/t")["files"], 1);
    shell.sh("chmod 600 t/f; setfattr -n user.new -v 1 t/g; setfattr -n user.old -v 1 mnt1/t/g");
    assert_eq!(shell.dfs("sync -a t/ dfs:/t")["files"], 0);
    shell.assert_same("t", "mnt1/t", "changed attributes");
}

/// The user cannot keep root's ownership, and has to fill a read-only directory.
fn an_ordinary_user(shell: &Shell) {
    fs::copy(program(), shell.path("dfs")).unwrap();
    shell.sh("mkdir -p u/ro; echo 1 >u/ro/f; chmod 4555 u/ro/f; chmod 555 u/ro; mkdir -m 777 mnt1/open");
    shell.sh("chmod a+rx . data dfs; chmod -R a+rX data/pki data/cluster.toml");
    for _ in 0..2 {
        let mut sync = Command::new(shell.path("dfs"));
        sync.args(["sync", "-a", "u", "dfs:/open"]).env("DFS_CLUSTER", shell.0.cluster.config());
        let output = sync.current_dir(shell.0.dir.path()).uid(65534).gid(65534).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && stderr.contains("owner not kept: /open/u/ro/f"), "{stderr}");
        assert_eq!(shell.sh("cmp u/ro/f mnt1/open/u/ro/f; stat -c %a mnt1/open/u/ro mnt1/open/u/ro/f"), "555\n555\n");
        shell.sh("echo 2 >>u/ro/f");
    }
}

#[test]
fn a_copy_that_loses_its_acl_gives_no_user_more_access() {
    let shell = Shell::start();
    shell.sh("mkdir plain mnt1/d; cd mnt1/d; touch group shared user; chmod 644 group user; chmod 600 shared");
    for change in ["g:7:- /d/group", "u:7:rw /d/shared", "u:7:- /d/user"] {
        shell.says(&format!("setfacl -m {change}"), 0, "");
    }
    // ramfs has no ACLs. The second copy finds the files in place.
    let copy =
        format!("{} --cluster {} -q sync -a dfs:/d/ plain", program().display(), shell.0.cluster.config().display());
    let modes = shell.sh(&format!(
        "mount -t ramfs none plain; trap 'umount -l plain' EXIT; for n in 1 2; do {copy}; stat -c %a plain/*; done"
    ));
    assert_eq!(modes, "640\n600\n600\n".repeat(2));
}
