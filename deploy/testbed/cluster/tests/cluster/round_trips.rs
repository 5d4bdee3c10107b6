//! Commands overlap their requests, and still give the results of a serial run.

mod rounds;

use std::fs;

use self::rounds::count_rounds;
use crate::bed::{Bed, program};
use crate::manual::shell;

fn run(bed: &Bed, script: &str) -> String {
    let setup = format!("M={}; export DFS_CLUSTER={}\n", bed.mount().display(), bed.cluster.config().display());
    shell(bed, bed.dir.path(), &format!("{setup}{}{script}", include_str!("assertions.sh")))
}

/// 500 files in 61 directories.
const TREE: &str = r#"
for d in tree/{0..9}/{0..4}; do mkdir -p $d; for f in $d/{0..9}; do echo $f >$f; done; done
dfs put tree /tree
dfs snapshot create first
"#;

/// Each command with its limit, and the lines that it prints. A serial listing of the tree takes over 61 rounds, and a
/// serial pass over its files over 500.
const COMMANDS: [(&str, usize, usize); 18] = [
    ("chmod -R g+w /tree", 120, 0),
    ("chown -R 7:7 /tree", 120, 0),
    ("setrep -w 3 /tree", 150, 0),
    ("setfacl -R -m u:5:r /tree", 150, 0),
    ("getfacl -R -c /tree", 120, 561 * 6),
    ("setfattr -n user.a -v b /tree/*/*/*", 200, 0),
    ("getfattr -R -d /tree", 120, 500 * 3),
    ("find /tree", 50, 561),
    ("du /tree", 50, 11),
    ("ls -R /tree", 50, 560 + 61 + 60),
    ("tree /tree", 50, 561 + 2),
    ("cat /tree/*/*/*", 200, 500),
    ("head /tree/*/*/*", 200, 500),
    ("hash /tree/*/*/*", 200, 500),
    ("--json stat /tree/*/*/*", 200, 500),
    ("snapshot manifest first /tree", 120, 500),
    ("touch /tree/*/*/*", 200, 0),
    ("truncate -s 0 /tree/*/*/*", 200, 0),
];

#[test]
fn commands_on_many_files_take_few_round_trips() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    run(&bed, TREE);
    let mut slow = Vec::new();
    for (line, limit, lines) in COMMANDS {
        match count_rounds(&bed, line, limit) {
            Some((rounds, output)) => {
                println!("{line}: {rounds} rounds");
                assert_eq!(output.lines().count(), lines, "{line}");
            }
            None => slow.push(line),
        }
    }
    assert!(slow.is_empty(), "too many round trips: {slow:?}");
}

/// The mount's listings give the expected order. One directory has several pages, and some files are too large to be read
/// ahead.
const ORDER: &str = r#"
mkdir -p $M/t/{9..0}/{c,a,b}
for d in $M/t/*/*; do for f in $d/{z,x,y}; do echo $f >$f; done; done
touch $M/t/5/a/{1..1100}; mkdir $M/t/5/a/last; ln -s ../9 $M/t/3/link
for kib in 64 128 129 3000; do head -c ${kib}K /dev/urandom >$M/t/4/b/x$kib; done
sync $M
diff <(dfs find /t) <(cd $M; find t | sed 's|^|/|')
diff <(dfs ls -R /t) <(cd $M; ls -RU t | sed 's|^t.*:$|/&|')
export LC_ALL=C
cmp <(dfs cat '/t/*/[abc]/[xyz]*') <(cat $M/t/*/[abc]/[xyz]*)
cmp <(dfs head -n 400 '/t/*/b/x*') <(head -q -n 400 $M/t/*/b/x*)
equal "$(dfs cat /t/0/a/x /none /t/1/a/x /t /t/2/a/x 2>&1 | grep -o 't/./a/x\|/none\|is a directory' | xargs)" \
  't/0/a/x /none t/1/a/x is a directory t/2/a/x'
"#;

/// A user changes the permissions that the command needs to go on.
const DEPENDENT_CHANGES: &str = r#"
chmod a+rx . data user-dfs; chmod -R a+rX data/pki data/cluster.toml
user() { setpriv --reuid 2001 --regid 2001 --clear-groups ./user-dfs "$@"; }
modes() { dfs --json find "$@" | jq -r .mode | sort -u | xargs; }
mkdir -p $M/u/{a,b}/c/d; touch $M/u/{a,b}/c/d/f; ln -s a/c $M/u/link; chown -hR 2001:2001 $M/u; sync $M
dfs chmod -R 0 /u/a /u/b
user chmod -R 700 /u/a /u/b
equal "$(modes /u/a /u/b)" 0700
dfs chmod -R 0 /u/a
user chmod 700 /u/a /u/a/c /u/a/c/d /u/a/c/d/f
dfs chmod -R 0 /u/a
user chmod 700 /u/a /u/link /u/link/d
fails 'ermission denied' user chmod 0 /u/b /u/b/c
equal "$(modes /u/b/c)" 0700
dfs chmod 700 /u/b
fails '/u/b: ' user chmod -R 0 /u/b
equal "$(modes /u/b/c)" 0700
ln -s a $M/u/alias; ln -s new $M/u/dangling; sync $M
user chmod 600 /u/link /u/a
dfs chmod -R 700 /u/a
fails 'ermission denied' user chmod 0 /u/a /u/alias/c
equal "$(modes /u/a/c)" 0700
dfs touch /u/new /u/dangling

# Each of the two names moves the bits on by one place.
mkdir -p $M/h/{a,b}; for n in {1..50}; do touch $M/h/a/$n; ln $M/h/{a,b}/$n; done; chmod 700 $M/h/a/*; sync $M
dfs chmod -R o=g,g=u /h
equal "$(modes /h -type f)" 0777
"#;

#[test]
fn overlapping_requests_keep_the_order_of_output_and_of_dependent_changes() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    fs::copy(program(), bed.dir.path().join("user-dfs")).unwrap();
    run(&bed, ORDER);
    run(&bed, DEPENDENT_CHANGES);
}
