//! Sources that programs change during the copy.

use super::run_cases;
use crate::bed::Bed;

/// `during DIR CHANGE ARGUMENT...` runs a slow copy, makes the change once DIR has a temporary file, and leaves
/// the exit code in `code` and the messages in `messages`.
const DURING: &str = r#"
during() {
  dfs "${@:3}" --bwlimit 1M 2>messages & local copy=$!
  until_true "[[ \$(find $1 -name '*._COPYING_' 2>/dev/null) ]]"
  eval "$2"; code=0; wait $copy || code=$?
}
ended() { [[ $code = $1 && $(<messages) = *"$2"* ]] || { echo "exit $code: $(<messages)" >&2; false; }; }
overwrite() { for block in 0 2047; do echo $RANDOM | dd of=$1 bs=1K seek=$block conv=notrunc status=none; done; }
head -c 2M /dev/urandom >big
"#;

const REWRITTEN: &str = r#"
mkdir out $M/rewritten
during $M/rewritten 'overwrite big' put big /rewritten; ended 0; cmp big $M/rewritten/big
during out 'overwrite $M/rewritten/big' get /rewritten/big out; ended 0; cmp out/big $M/rewritten/big
touch -r big time
during $M/rewritten 'overwrite big; touch -r time big' sync big dfs:/rewritten/; ended 0; cmp big $M/rewritten/big
{ code=0; dfs get /rewritten/big - 2>messages || code=$?; echo $code >code; } | { head -c 1; overwrite $M/rewritten/big; cat; } >piped
code=$(<code); ended 1 'changed while'
"#;

const TRUNCATED: &str = r#"
cp big sparse; truncate -s 16M sparse; mkdir $M/truncated
for name in big sparse; do
  during $M/truncated "echo short >$name" sync $name dfs:/truncated/; ended 0; cmp $name $M/truncated/$name
done
"#;

/// The leader clones these small files. Every version has its own size, and is written with one call.
const CLONED: &str = r#"
version() { head -c $1 <(yes $1 || true); }
save() { version $1 >next; for n in {1..8}; do dd if=next of=$M/cloned/$n bs=1M conv=notrunc,fsync status=none; done; }
mkdir $M/{cloned,clones}; save 8000
(for ((size = 8001; ; size++)); do [[ ! -e stop ]] || break; save $size; done) & trap 'touch stop' EXIT
for n in {1..10}; do dfs cp -r /cloned /clones/$n 2>messages || grep -q 'changed while' messages; done
touch stop; wait $!; dfs cp -r /cloned /clones/last
for copy in $M/clones/*/*; do cmp $copy <(version $(stat -c %s $copy)); done
"#;

const NEVER_STILL: &str = r#"
files src/{busy/other,idle/a} $M/still/{busy/big,busy/stale,idle/stale}; mv big src/busy
while sleep 0.05; do overwrite src/busy/big; done & trap "kill $!" EXIT
says 1 'src/busy/big: changed while' dfs sync --delete --bwlimit 4M src/ dfs:/still
is big cat $M/still/busy/big
is 'busy busy/big busy/other idle idle/a' names $M/still
# The old name may be the only copy of the file.
mv $M/still/busy/{big,renamed}; files $M/still/idle/stale
says 1 'src/busy/big: changed while' dfs sync --delete --bwlimit 4M src/ dfs:/still
is 'busy busy/other busy/renamed idle idle/a' names $M/still
"#;

/// With one thread, the entries of the subdirectories wait behind the large file.
const VANISHED: &str = r#"
check() {
  files $1/{d/{gone,saved},tree/f,idle/a} $2/{stale,d/stale,idle/stale}; cp big $1; ln -s a $1/d/link; sync $M
  during $2 "rm -r $1/{d/{gone,link},tree}; echo new >$1/d/new; mv $1/d/{new,saved}" sync -a --delete -t 1 $3 $4
  ended 24 'd/gone: vanished'
  if grep error messages; then false; fi
  is new cat $2/d/saved; is '' eval "find $2 -name stale; echo"
}
check src $M/vanished src/ dfs:/vanished
check $M/vanishing out dfs:/vanishing/ out
says 3 'no such file' dfs sync mistyped/ dfs:/vanished
"#;

/// An append and a removal in one directory must not be mistaken for a move.
const APPENDED: &str = r#"
files src/{log,gone} $M/appended/stale; mv big src
during $M/appended 'rm src/gone; echo more >>src/log' sync -a --delete src/ dfs:/appended
test ! -e $M/appended/stale
"#;

const INTERRUPTED_TREE: &str = r#"
files src/a; mv big src; mkdir $M/interrupted
during $M/interrupted 'kill $copy' put src /interrupted/tree; ended 130 'write the source as DIR/.'
dfs put -u src/. /interrupted/tree; diff -r src $M/interrupted/tree
"#;

#[test]
fn a_copy_is_one_version_of_its_source() {
    let cases = [
        ("rewritten", REWRITTEN),
        ("truncated", TRUNCATED),
        ("cloned", CLONED),
        ("never_still", NEVER_STILL),
        ("vanished", VANISHED),
        ("appended", APPENDED),
        ("interrupted_tree", INTERRUPTED_TREE),
    ];
    let cases = cases.map(|(name, script)| (name, format!("{DURING}{script}")));
    let cases = cases.each_ref().map(|(name, script)| (*name, script.as_str()));
    run_cases(&Bed::start_with_default_mounts(1, 3, 1, &[]), &cases);
}
