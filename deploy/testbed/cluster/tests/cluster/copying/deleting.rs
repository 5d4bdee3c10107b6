//! `sync --delete` and copies whose two sides overlap. In case of doubt, nothing may be deleted.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use dfs_cluster::fault::process::suspend;
use rustix::process::{Pid, Signal, kill_process};

use super::{Shell, run_cases};
use crate::bed::Bed;

const MISSING_SOURCE: &str = r#"
files one/a $M/d/{stale,from_missing}
says 3 'removed nothing' dfs sync --delete one/ missing/ dfs:/d
says 3 'removed nothing' dfs sync --delete-before one/ missing/ dfs:/d
is 'a from_missing stale' names $M/d
files $M/d/one/stale
says 3 'removed nothing' dfs sync --delete one missing dfs:/d
test -e $M/d/one/stale
"#;

const UNREADABLE_SOURCE: &str = r#"
files $M/u/src/{a,closed/b,z/c} $M/u/dst/{stale,z/stale} $M/u/p1/x/f $M/u/p2/x/g
chown -R 1000:1000 $M/u; chmod 0 $M/u/src/closed $M/u/p2; sync $M
key=$(dfs --json cluster key user --user 1000:1000 | grep -o '"cluster_file":"[^"]*' | cut -d'"' -f4)
says 4 'removed nothing' dfs --cluster $key sync --delete dfs:/u/src/ dfs:/u/dst
says 4 'permission denied' dfs --cluster $key sync --delete 'dfs:/u/p*/x/' dfs:/u/dst
test -e $M/u/dst/stale -a -e $M/u/dst/z/stale -a -e $M/u/dst/z/c
"#;

const EMPTY_SOURCE: &str = r#"
mkdir -m 700 unmounted; files $M/full_copy/{a,d/b} $M/parent/unmounted/a hidden/.keep
for flags in --delete --delete-before '--delete -n'; do
  says 1 --allow-empty-source dfs sync -a $flags unmounted/ dfs:/full_copy
done
says 1 --allow-empty-source dfs sync --delete unmounted dfs:/parent
says 1 --allow-empty-source dfs sync --delete --exclude .keep hidden/ dfs:/full_copy
is 'a d d/b' names $M/full_copy; is 755 stat -c %a $M/full_copy
dfs sync --delete --allow-empty-source unmounted/ dfs:/full_copy
is '' names $M/full_copy
dfs sync --delete unmounted/ dfs:/full_copy
says 1 --allow-empty-source dfs sync --delete dfs:/full_copy/ hidden
"#;

const LIMIT: &str = r#"
files src/{a,was_dir} $M/limit/{b,d/c,was_dir/e}
says 1 'would remove 4 entries' dfs sync --delete --max-delete 3 src/ dfs:/limit
is 'a b d d/c was_dir was_dir/e' names $M/limit
dfs sync --delete --max-delete 4 src/ dfs:/limit
is 'a was_dir' names $M/limit
"#;

const OTHER_TYPE: &str = r#"
files src/directory/a $M/types/{link,directory}; ln -s nowhere src/link; sync $M
for flags in --delete --delete-before --verbose; do
  says 1 'would remove 2 entries' dfs sync $flags --max-delete 1 src/ dfs:/types
  is $'link\ndirectory' cat $M/types/{link,directory}
done
says 3 'removed nothing' dfs sync --delete src/ missing/ dfs:/types
dfs sync --delete --max-delete 2 src/ dfs:/types
is $'nowhere\ndirectory directory/a link' eval 'readlink $M/types/link; names $M/types'
"#;

const RESERVED: &str = r#"
files $M/.hdfs-{names,tokens}/entry $M/kept/{.uploads/part,.dfs-clone-0123456789abcdef/half,own/.uploads/file} src/a
chmod 700 $M/kept/.uploads $M/kept/own/.uploads; chown 1000 $M/kept/own/.uploads; sync $M
says 0 'skipped unfinished S3 uploads' dfs get /kept copy
is 'own own/.uploads own/.uploads/file' names copy
dfs get /kept/.uploads named; is part names named
dfs sync --delete src/ dfs:/kept
is '.uploads .uploads/part a' names $M/kept
says 3 '' dfs chmod -R 777 /kept '/.hdfs-*'
is $'700\n755' stat -c %a $M/kept/.uploads $M/.hdfs-tokens
"#;

const FULL_DESTINATION: &str = r#"
mkdir src $M/full; head -c 700K /dev/urandom >src/old
dfs quota set /full --bytes 1M
dfs sync src/ dfs:/full; mv src/old src/new
says 1 'removed nothing' dfs sync --delete src/ dfs:/full
is old names $M/full
dfs sync --delete-before src/ dfs:/full
is new names $M/full
"#;

const OVERLAP: &str = r#"
files $M/p/new/{f,new/f} $M/p/old
mkdir sub bound; dfs mount -o subdir=/p/new sub; mount --bind $M/p/new bound; ln -s $N/p/new link
trap "umount $PWD/bound; dfs umount $PWD/sub" EXIT
for source in $M/p/new sub bound link; do
  says 2 'would remove' dfs sync -a --delete $source/ dfs:/p
  says 2 'would remove' dfs sync -a --delete $source/ $N/p
done
says 2 'would remove' dfs sync -a --delete dfs:/p/new/ $M/p
says 2 'which is a source' dfs sync -a dfs:/p/new/ $M/p
says 2 'into itself' dfs sync -a dfs:/p/ sub
says 2 'into itself' dfs put $M/p /p/new
says 2 'into itself' dfs get /p bound
says 2 'onto itself' dfs put -f sub/f /p/new/f
says 2 'onto itself' dfs get -f /p/new/f link/f
says 2 'onto itself' dfs cp -f sub/f bound/f
says 1 'same file' dfs mv sub/f $N/p/new/f
is 'f new new/f' names $M/p/new
test -e $M/p/old
"#;

const MOUNT_INSIDE: &str = r#"
files $M/q/{data/f,other/precious} tree/stale
mkdir tree/sub; dfs mount -o subdir=/q/other tree/sub; trap "dfs umount $PWD/tree/sub" EXIT
says 1 'is a mount point' dfs sync --delete dfs:/q/data/ tree
says 2 'would remove' dfs sync --delete tree/ dfs:/q
says 2 'into itself' dfs put tree /q/other
test -e $M/q/other/precious -a -e $M/q/data/f -a -e tree/stale
"#;

/// These cases look like overlaps but are not.
const NO_OVERLAP: &str = r#"
files $M/s/{f,g}; sync $M
dfs snapshot create before
rm $M/s/f; files $M/s/h
dfs sync -a --delete $M/.snapshots/before/s/ dfs:/s
dfs sync -a --delete --exclude /copy $M/s/ dfs:/s/copy
is 'copy copy/f copy/g f g' names $M/s
"#;

const SECRETS: &str = r#"
dfs s3 key add; keys=$(dfs s3 key list); mkdir empty
dfs sync -a empty/ dfs:/
is "$keys" dfs s3 key list
rsync -aX empty/ $M/
is "$keys" dfs s3 key list
dfs sync -a --exclude '*' dfs:/ dfs:/root_copy
test -z "$(dfs getfattr -m - /root_copy)"
"#;

const EMPTY_SUBDIR: &str = r#"
mkdir sub; trap "! mountpoint -q $PWD/sub || dfs umount $PWD/sub" EXIT
says 2 'the path is empty' dfs mount -o subdir= sub
says 2 'must not contain' dfs mount -o sloppy,subdir=/p/../q sub
"#;

/// The paused mount delays a backup, and meanwhile the file of another run appears.
const CONCURRENT_BACKUPS: &str = r#"
mkdir backups $M/delegated; mount=$(cat $(dirname $DFS_CLUSTER)/m1.pid)
mount="$mount $(grep -ls "^PPid:.$mount$" /proc/[0-9]*/status | cut -d/ -f3 | xargs || true)"
kill -STOP $mount; trap "kill -CONT $mount" EXIT
dfs backup create backups --keep 1 & running=$!
until name=$(ls backups | grep -om1 'Z-[0-9a-f]*'); do kill -0 $running || test -n "$(ls backups)"; sleep 0.01; done
other=backups/2999-01-01T00.00.00.000$name.dfsbackup; touch $other
kill -CONT $mount; wait $running
test -e $other
dfs backup create backups --keep 1
test $(ls backups | wc -l) = 1
"#;

const ROOT: &str = r#"
files src/a $M/precious $M/r/src/a; ln -s / $M/r/top; ln -s $M here
for root in dfs:/ dfs:/r/.. dfs:/r/top dfs:/// $(dfs df | grep -o 'dfs://[0-9a-f]*') $M $N/r/.. here/; do
  says 2 no-preserve-root dfs sync --delete src/ $root
done
says 2 no-preserve-root dfs sync --delete --dry-run --exclude '*' dfs:/r/ /
dfs sync --delete src dfs:/
dfs put src/a /src/b
says 2 'would remove' dfs sync --delete --no-preserve-root dfs:/src/ $M
says 2 no-preserve-root dfs sync --delete dfs:/.snapshots/before/s/ $M
test -e $M/precious
dfs quota clear /full
dfs trash keep 1h --min-age 0s; dfs rm /precious
dfs sync --delete --no-preserve-root src/ dfs:/
is a ls $M
test -e $M/.hdfs-names/entry -a -e $M/.hdfs-tokens/entry
dfs trash restore /precious
"#;

#[test]
fn nothing_is_deleted_on_doubt() {
    let cases = [
        ("missing_source", MISSING_SOURCE),
        ("unreadable_source", UNREADABLE_SOURCE),
        ("empty_source", EMPTY_SOURCE),
        ("limit", LIMIT),
        ("other_type", OTHER_TYPE),
        ("reserved", RESERVED),
        ("full_destination", FULL_DESTINATION),
        ("overlap", OVERLAP),
        ("mount_inside", MOUNT_INSIDE),
        ("no_overlap", NO_OVERLAP),
        ("secrets", SECRETS),
        ("empty_subdir", EMPTY_SUBDIR),
        ("backup_path", "says 2 'needs a local directory' dfs backup create dfs:/backups"),
        ("concurrent_backups", CONCURRENT_BACKUPS),
        ("root", ROOT),
    ];
    run_cases(&Bed::start_with_default_mounts(1, 3, 2, &[]), &cases);
}

/// Runs a copy, and calls `change` while it is stopped after the first line of `-v` that contains `mark`. Returns its exit
/// code and messages.
pub fn interrupted_by(mut copy: Command, mark: &str, change: impl FnOnce()) -> (Option<i32>, String) {
    let mut child = copy.arg("-v").stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains(mark)), "{copy:?} did not print {mark}");
    suspend(Pid::from_child(&child)).unwrap();
    change();
    kill_process(Pid::from_child(&child), Signal::CONT).unwrap();
    let messages = lines.collect::<Vec<_>>().join("\n");
    (child.wait().unwrap().code(), messages)
}

/// At this rate the file `ballast` keeps a copy running for four seconds.
const RATE: &str = "--bwlimit 256K";
const BALLAST: &str = "head -c 1M /dev/zero >ballast";

#[test]
fn a_change_of_the_source_stops_only_the_deletions_that_it_makes_unsafe() {
    let shell = Shell::start();
    shell.0.cluster.run(["trash", "keep", "1h", "--min-age", "0s"]).unwrap();
    // Each change, the exit code, and which of the stale files stay.
    let changes = [
        ("mv cur last; mv next cur; rm -r last", 1, "idle/stale stale sub/stale"),
        ("mv cur/sub last; mv next/sub cur/sub", 24, "stale sub/stale"),
        ("mv cur/sub/seen cur/moved", 24, "stale sub/stale"),
        ("rm -r cur/sub", 24, "sub/stale"),
        ("rm cur/sub/seen", 0, ""),
        ("echo 1 >cur/sub/new; mv cur/sub/new cur/sub/seen", 0, ""),
        ("echo 1 >cur/stale", 24, "stale"),
        ("echo 1 >cur/added; mkdir cur/more; echo 1 >>cur/sub/seen; rm cur/excluded", 0, ""),
    ];
    let check = |number: usize, (change, code, kept): (&str, i32, &str), in_cluster: bool| {
        let (base, copy, operands) = match in_cluster {
            true => (format!("mnt1/c{number}"), format!("out{number}"), format!("dfs:/c{number}/cur/ out{number}")),
            false => (format!("l{number}"), format!("mnt1/in{number}"), format!("l{number}/cur/ dfs:/in{number}")),
        };
        shell.sh(&format!("mkdir -p {base}/cur/sub {base}/cur/idle {base}/next/sub {copy}/sub {copy}/idle"));
        shell.sh(&format!("cd {copy}; touch stale sub/stale idle/stale"));
        shell.sh(&format!("cd {base}; touch cur/sub/seen next/sub/seen cur/excluded; cd cur; {BALLAST}"));
        let sync = shell.command(&format!("sync --delete --exclude excluded {RATE} {operands}"));
        let (exit, messages) = interrupted_by(sync, "sub/seen", || drop(shell.sh(&format!("cd {base}; {change}"))));
        let found = shell.sh(&format!("cd {copy}; find . -name stale -printf '%P\\n' | LC_ALL=C sort | xargs"));
        assert_eq!((exit, found.trim()), (Some(code), kept), "{operands}, {change}: {messages}");
    };
    for in_cluster in [true, false] {
        std::thread::scope(|scope| {
            for (number, change) in changes.into_iter().enumerate() {
                scope.spawn(move || check(number, change, in_cluster));
            }
        });
    }
}

/// A directory in the trash still has its inode, and lists as empty.
#[test]
fn a_source_that_goes_to_the_trash_is_not_taken_for_empty() {
    let shell = Shell(Bed::start_with_default_mounts(1, 3, 1, &[]));
    shell.0.cluster.run(["trash", "keep", "1h", "--min-age", "0s"]).unwrap();
    shell.sh("mkdir copy; for d in $(seq 200); do mkdir copy/$d; touch copy/$d/a copy/$d/b; done");
    shell.sh(&format!("cp -a copy next; chmod 700 copy; cd next; {BALLAST}"));
    shell.dfs("put -a next /cur");
    shell.dfs("put -a next /next");
    let swap = || ["mv /cur /last", "mv /next /cur", "rm -r /last"].into_iter().for_each(|line| drop(shell.dfs(line)));
    let sync = shell.command(&format!("sync -a --delete {RATE} dfs:/cur/ copy"));
    let (exit, messages) = interrupted_by(sync, "update copy", swap);
    let kept = (1..=200).map(|dir| fs::read_dir(shell.path(&format!("copy/{dir}"))).unwrap().count()).sum::<usize>();
    assert_eq!((exit, kept), (Some(1), 400), "{messages}");
}
