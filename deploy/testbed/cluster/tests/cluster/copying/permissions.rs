//! What copies and replacements keep. `client/python/tests/test_bystanders.py` draws permissions for all front ends.

use std::fs;

use super::run_cases;
use crate::bed::{Bed, program};

/// `as GID COMMAND...` runs `dfs` as user 2001, who is only in that group.
const PRELUDE: &str = r#"
as() { setpriv --reuid 2001 --regid "$1" --clear-groups ../user-dfs "${@:2}"; }
owner() { stat -c '%u:%g %a' "$@"; }
trashed() { find $M/.trash -type f -name "*$1" -exec cat {} + | sort | paste -sd ' '; }
"#;

const ANOTHER_GROUP: &str = r#"
mkdir -m 777 $M/group here; files new $M/group/new
old() { echo old >$1; chown 2001:3001 $1; chmod $2 $1; }
for command in 'put -f new /group/f' 'cp -f /group/new /group/f' 'sync new dfs:/group/f'; do
  for modes in '640 600' '664 644' '604 600'; do
    old $M/group/f ${modes% *}; touch -d 2001-01-01 $M/group/f
    as 3000 $command 2>log
    is "2001:3000 ${modes#* }" owner $M/group/f
    grep -q 'group not kept: /group/f' log
  done
done
old here/f 640; as 3000 get -f /group/new here/f; is '2001:3000 600' owner here/f
old $M/group/f 640; as 3001 put -f new /group/f; is '2001:3001 640' owner $M/group/f
old new 640; setfacl -m u:7:rw new; as 3000 put -p new /group/preserved
is 'user::rw- user:7:rw- group::--- mask::rw- other::--- ' eval "getfacl -cnp $M/group/preserved | paste -sd ' '"
"#;

const CHMOD_DURING_THE_COPY: &str = r#"
mkdir $M/race; mkfifo input
during() {
  dfs put -f - /race/f <input & exec 3>input; head -c 2M /dev/zero >&3
  until_true "ls $M/race | grep -q _COPYING_"
  eval "$1"; exec 3>&-; wait $!
}
during 'install -m 600 /dev/null $M/race/f'; is '0:0 600' owner $M/race/f
chmod 644 $M/race/f; during 'chmod 600 $M/race/f'; is '0:0 600' owner $M/race/f
chmod 644 $M/race/f; during 'chown 5:6 $M/race/f; setfacl -m u:7:- $M/race/f'; is '5:6 644' owner $M/race/f
getfacl -cnp $M/race/f | grep -qx 'user:7:---'
"#;

const UNFINISHED_DIRECTORY: &str = r#"
mkdir -m 777 $M/tree; mkdir $M/tree/open; chown 2001:3000 $M/tree/open
mkdir -m 750 src; head -c 8M /dev/urandom >src/big; chown -R 2001:3001 src
interrupted() {
  setpriv --reuid 2001 --regid 3000 --groups 3001 ../user-dfs "${@:2}" --bwlimit 256K &
  local copy=$!
  until_true "ls $M/tree/$1 2>/dev/null | grep -q _COPYING_"
  is '2001:3000 700' owner $M/tree/$1
  kill -TERM $copy; wait $copy || true
  is '2001:3000 700' owner $M/tree/$1
}
interrupted src put -a src /tree
interrupted synced sync -a src/ dfs:/tree/synced
interrupted open sync -a src/ dfs:/tree/open
setpriv --reuid 2001 --regid 3000 --groups 3001 ../user-dfs put -a -u src /tree
is '2001:3001 750' owner $M/tree/src
"#;

const LOST_ACL: &str = r#"
mkdir $M/acl; files src/denied src/shared; chmod 600 src/shared
setfacl -m u:7:- src src/denied; setfacl -m u:7:rw src/shared
dfs put src /acl
is '700 600 600' eval "stat -c %a $M/acl/src $M/acl/src/* | paste -sd ' '"
"#;

const TRASH: &str = r#"
dfs trash keep 1d; mkdir $M/over; n=0
for command in 'put -f new /over/f' 'put -f -a new /over/f' 'cp -f /over/new /over/f' 'sync -c new dfs:/over/f' \
    'sync -a link/ dfs:/over' 'mv /over/new /over/f' 'ln -s -f new /over/f'; do
  n=$((n + 1)); files new $M/over/new; mkdir -p link; ln -sf new link/f
  rm -f $M/over/f; echo $n >$M/over/f
  dfs $command
  is "$(seq -s ' ' $n)" eval "trashed f | sed 's/ new//g'"
done
echo first >$M/over/g; chmod 640 $M/over/g; dfs put -f new /over/g
dfs trash restore /over/g --to /over/back
is first cat $M/over/back; is new cat $M/over/g; is '0:0 640' owner $M/over/back
"#;

const YOUNG_FILES: &str = r#"
dfs trash keep 1d --min-age 1h; mkdir empty; files $M/young/{f,d/g}
dfs sync --delete --allow-empty-source empty/ dfs:/young
dfs trash restore /young
is 'd d/g f' names $M/young
"#;

const DIRECTORY_CREATED_AGAIN: &str = r#"
dfs trash keep 1d; files $M/again/d/{f,g,e/h}
dfs rm -r /again/d; dfs mkdir /again/d
is 4 eval 'dfs --json trash list /again/d | wc -l'
dfs trash restore /again/d/f /again/d/e/h
is 'e e/h f' names $M/again/d
echo later >$M/again/d/g; dfs rm -r /again/d
dfs trash restore /again/d/g --before 1 --to /again/first
dfs trash restore /again/d/g
is $'g\nlater' cat $M/again/{first,d/g}
"#;

const LISTED_FILE: &str = r#"
sizes() { dfs --json trash list $1 | jq .size_bytes | paste -sd ' '; }
dfs trash keep 1d --min-age 0; files $M/listed/{d/other,kept}
echo a >$M/listed/d/f; dfs rm /listed/d/f; echo abc >$M/listed/d/f
is 2 sizes /listed/d/f
dfs rm -r /listed/d
is '2 4' sizes /listed/d/f
says 3 'not found in the trash' dfs trash list /listed/d/never
dfs touch /listed/edited~
dfs rm /listed/edited~
says 3 'the trash has /listed/edited~' dfs trash restore /listed/edited
! dfs trash list /listed/kept 2>log; grep -q 'not a directory' log
"#;

const NEWER_DURING_THE_COPY: &str = r#"
mkdir $M/newer here; head -c 300K /dev/urandom >big; touch -d 2002-01-01 big; cp -p big $M/big
during() {
  dfs "${@:2}" -u --bwlimit 200K &
  until_true "ls $1 | grep -q _COPYING_"
  echo mine >$1/f; wait $!
  is f names $1; cmp $1/f <(echo mine)
}
during $M/newer put big /newer/f
touch -d 2001-01-01 here/f; during here get -a /big here/f
"#;

const REFUSED_DELETION: &str = r#"
files refused/d/a $M/refused/d/secret; chmod 755 refused; chmod 700 $M/refused
for flag in --delete --delete-before; do
  says 1 'removed nothing' dfs sync -a $flag --max-delete 0 refused dfs:/
  is '0:0 700' owner $M/refused
done
dfs sync -a --delete refused dfs:/
is '0:0 755' owner $M/refused
"#;

const LATER_LINK: &str = r#"
files $M/linked/private/{f,g}; cd $M/linked; ln private/f private/twin; ln private/g earlier
dfs snapshot create old --dir /linked
for path in private private/f; do
  echo redacted | tee private/f >private/g; ln -f private/f later
  dfs snapshot restore old /linked/$path
  is $'f\nredacted' cat private/f later
  [ $path = private/f ] || { is g cat earlier; [ private/f -ef private/twin ]; }
done
"#;

#[test]
fn copies_give_no_other_user_access_and_the_trash_keeps_what_they_replace() {
    let bed = Bed::start_with_default_mounts(1, 3, 1, &[]);
    fs::copy(program(), bed.dir.path().join("user-dfs")).unwrap();
    crate::manual::shell(&bed, bed.dir.path(), "chmod a+rx . data user-dfs; chmod -R a+rX data/pki data/cluster.toml");
    let cases = [
        ("another_group", ANOTHER_GROUP),
        ("chmod_during_the_copy", CHMOD_DURING_THE_COPY),
        ("unfinished_directory", UNFINISHED_DIRECTORY),
        ("lost_acl", LOST_ACL),
        ("trash", TRASH),
        ("young_files", YOUNG_FILES),
        ("directory_created_again", DIRECTORY_CREATED_AGAIN),
        ("listed_file", LISTED_FILE),
        ("newer_during_the_copy", NEWER_DURING_THE_COPY),
        ("refused_deletion", REFUSED_DELETION),
        ("later_link", LATER_LINK),
    ];
    let scripts = cases.map(|(name, script)| (name, format!("{PRELUDE}{script}")));
    run_cases(&bed, &scripts.each_ref().map(|(name, script)| (*name, script.as_str())));
    bed.expect_healthy();
}
