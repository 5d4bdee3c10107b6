//! Destinations on which two names lead to one file: exFAT, and hard links that the source no longer has.

use super::run_cases;
use crate::bed::Bed;

/// This driver ignores case, stores whole seconds, and gives each spelling of a name its own inode number.
const STICK: &str = r#"
truncate -s 32M image; mkfs.exfat image >/dev/null; mkdir stick; device=$(losetup --find --show image)
trap "umount $PWD/stick; losetup --detach $device" EXIT
mount.exfat-fuse $device stick
"#;

const RENAMED: &str = r#"
files $M/renamed/{notes.txt,holiday/{1..10}.jpg,stale}
dfs sync --delete dfs:/renamed/ stick
is 0 eval 'dfs --json sync --delete dfs:/renamed/ stick | jq .files+.updated'
mv $M/renamed/{h,H}oliday; mv $M/renamed/{n,N}otes.txt; echo more >>$M/renamed/Notes.txt; rm $M/renamed/stale
for flag in --delete --delete-before --check; do
  dfs sync $flag dfs:/renamed/ stick
  is 11 eval 'find stick -type f | wc -l'
  diff -r --ignore-file-name-case $M/renamed stick
done
"#;

const COLLIDING: &str = r#"
files $M/two/{a.JPG,a.jpg} $M/trees/{d,D}/f; echo other >$M/trees/D/f
one() { is 1 eval "find $1 -type f | wc -l"; }
for line in 'sync --delete dfs:/two/' 'get -f /two/.' 'get -u /two/.' 'get -f /two/a.JPG /two/a.jpg'; do
  mkdir stick/out
  for run in first second; do
    says 1 'treats this name as equal' dfs $line stick/out
    one stick/out; is "$(ls stick/out)" cat stick/out/*
  done
  rm -r stick/out
done
for run in first second; do
  says 1 'treats this name as equal' dfs sync dfs:/trees/ stick/trees
  one stick/trees; cmp stick/trees/*/f $M/trees/$(ls stick/trees)/f
done
files stick/A.jpg; dfs get -f /two/a.JPG stick; is a.JPG cat stick/a.jpg
"#;

const SPLIT_LINK: &str = r#"
files src/raw; ln src/raw src/work; ln src/raw src/twin
for flags in -a -ac; do
  ln -f src/raw src/work; dfs sync -a src/ dfs:/split; dfs sync -a dfs:/split/ out
  cp -p src/raw t; mv t src/work
  says 1 'difference' dfs sync -a --check src/ dfs:/split
  dfs sync $flags src/ dfs:/split; dfs sync $flags dfs:/split/ out
  for copy in $M/split out; do is $'2\n2\n1' stat -c %h $copy/{raw,twin,work}; done
done
"#;

#[test]
fn a_copy_neither_replaces_nor_deletes_another() {
    let (renamed, colliding) = (format!("{STICK}{RENAMED}"), format!("{STICK}{COLLIDING}"));
    let cases = [("renamed", renamed.as_str()), ("colliding", &colliding), ("split_link", SPLIT_LINK)];
    run_cases(&Bed::start_with_default_mounts(1, 3, 1, &[]), &cases);
}
