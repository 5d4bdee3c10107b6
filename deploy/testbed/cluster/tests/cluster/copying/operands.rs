//! What a path means: with `dfs://`, below a mount point, and with characters that patterns use.

use super::run_cases;
use crate::bed::Bed;

const AUTHORITY: &str = r#"
files $M/word/keep src/a
for line in 'chmod -R 700 dfs://scratch' 'quota set dfs://scratch --files 9' 'policy set dfs://scratch --replication 2' \
  'trash list dfs://scratch' 'put src/a dfs://scratch/word' 'rm -rf dfs://scratch/word' 'ls dfs://deadbeef/word' \
  'cluster key team --subtree dfs://scratch' 'gateway --s3-root dfs://scratch' 'sync -a --delete src/ dfs://scratch'; do
  says 2 'does not name this cluster' dfs $line
done
says 2 'dfs:/scratch/x' dfs ls dfs://scratch/x
is keep names $M/word
"#;

const CLUSTER_NAMES: &str = r#"
files $M/named/f
short=$(dfs df | grep -o 'dfs://[0-9a-f]*')
id=$(dfs --json df | grep -o '"cluster":"[0-9a-f]*' | cut -d'"' -f4)
address=$(grep -m1 '^addr' $DFS_CLUSTER | cut -d'"' -f2)
for prefix in $short dfs://$id dfs://$address dfs://${address%:*} dfs://nn1 dfs:// dfs:; do is f dfs cat $prefix/named/f; done
is "$(dfs ls / | sort)" eval "dfs ls $short | sort"
says 0 "the cluster's root" dfs ls dfs://nn1
mkdir $M/nn1
says 2 ambiguous dfs ls dfs://nn1/named
"#;

const ABSOLUTE_LINK: &str = r#"
# The cluster and this machine both have the directory $PWD/X.
files src/a X/local $M$PWD/X/precious $M/abs/real/f
ln -s $PWD/X $M/abs/scratch
says 2 'neither the source nor the destination' dfs sync -a --delete src/ $M/abs/scratch/
cd $M/abs
for line in 'chmod -R 700 scratch' 'rm -rf scratch/precious' "put $OLDPWD/src/a scratch" 'quota set scratch --files 9'; do
  says 2 'leads out of the mount' dfs $line
done
says 0 'the pattern skips' dfs rm -f 's*/precious'
dfs sync --delete dfs:/abs/real/ scratch/
is f names $OLDPWD/X
is precious names $M$OLDPWD/X
dfs rm scratch
is 'real real/f' names .
"#;

const LINK_WITHIN: &str = r#"
files $M/in/real/f $M/in/real/g new
ln -s $M/in/real $M/in/dir; ln -s $N/in/real/f $M/in/file
is f dfs cat $M/in/dir/f
is f dfs cat $M/in/file
is f dfs cat "$M/in/d*/f"
dfs put -f new $M/in/file
dfs sync new $M/in/dir/
is $'new\nnew' cat $M/in/real/{f,new}
dfs rm $M/in/{dir,file}
is 'real real/f real/g real/new' names $M/in
"#;

const DOTS: &str = r#"
files $M/dots/x $M/dots/a/x $M/dots/a/b/f
ln -s a/b $M/dots/link
dfs rm $M/dots/link/../x
is 'a a/b a/b/f link x' names $M/dots
says 2 ambiguous dfs rm dfs:/dots/link/../x
says 3 'no such file' dfs rm $M/dots/missing/../x
says 2 'leads out of the mount' dfs rm $M/../dots/x
is x dfs cat /dots/a/../x
"#;

const LOCAL_LINK: &str = r#"
files $M/via/data/f $M/via/backup/data/precious
ln -s $M/via/data shortcut
is f dfs cat shortcut/f
is f dfs cat $PWD/shortcut/f
says 2 'local symbolic link' dfs rm -r shortcut
says 2 'local symbolic link' dfs mv shortcut /via/moved
dfs sync --delete shortcut $M/via/backup
is 'data data/precious shortcut shortcut/f' names $M/via/backup
"#;

const MOVED_MOUNT: &str = r#"
files $M/moved/cur/f
mkdir sub; dfs mount -o subdir=/moved/cur sub; trap "dfs umount $PWD/sub" EXIT
dfs mv /moved/cur /moved/last; files $M/moved/cur/f
dfs rm sub/f
is 'cur cur/f last' names $M/moved
"#;

const READ_ONLY_MOUNT: &str = r#"
files $M/guarded/f src/new; mkdir $M/guarded/d ro
dfs snapshot create old --dir /guarded
dfs mount -o ro,subdir=/guarded ro; trap "dfs umount $PWD/ro" EXIT
ln -s $PWD/ro/f $M/to-guarded
for line in 'rm ro/f' 'rmdir ro/d' 'mv ro/f /taken' 'put -f src/new ro/f' 'sync --delete src/ ro' 'cp ro/f ro/g' \
  'truncate -s 0 ro/f' "truncate -s 0 $M/to-guarded" 'append src/new ro/f' 'chmod 666 ro/f' 'chown 5 ro/f' 'touch ro/g' \
  'setfacl -m u:5:r ro/f' 'setfattr -n user.a ro/f' 'setrep 1 ro/f' 'mkdir -p ro/g' 'ln -sf x ro/f' 'clone ro/d ro/g' \
  'undo ro --to 0s' 'snapshot restore old ro' 'trash restore ro/g'; do
  says 4 'read-only mount' dfs $line
done
dfs sync -n --delete src/ ro
ln -s $PWD/ro/d $M/to-guarded-dir
for operands in $M/to-guarded '--no-dereference ro/f' "--no-dereference $M/to-guarded-dir/"; do
  says 4 'read-only mount' dfs setfattr -n trusted.a $operands
done
dfs setfattr --no-dereference -n trusted.a -v link $M/to-guarded
is link eval "dfs getfattr --no-dereference --only-values -n trusted.a $M/to-guarded; echo"
dfs rm $M/to-guarded $M/to-guarded-dir
dfs cp ro/f dfs:/guarded/copy
is 'copy d f' names ro
is f dfs cat ro/f
is 600 stat -c %a /var/log/dfs-mount${PWD//\//-}-ro.log
"#;

const INNER_MOUNT: &str = r#"
files $M/outer/{keep,other}/log src/keep/log
dfs snapshot create old --dir /outer
mount --bind -o ro $M/outer/keep $M/outer/keep; trap "umount $M/outer/keep" EXIT
for line in 'rm -r' 'chmod -R 777' 'setfacl -R -m u:5:r' 'sync --delete src/' 'put -f src/keep' 'snapshot restore old'; do
  says 2 'another mount covers' dfs $line $M/outer
done
says 4 'read-only mount' dfs truncate -s 0 "$M/outer/*/log"
dfs put src/keep/log $M/outer
dfs rm -r $M/outer/other
is 'keep keep/log log' names $M/outer
"#;

const MOVED_SNAPSHOT: &str = r#"
files $M/closed/project/secret; chmod 700 $M/closed
dfs snapshot create before --dir /closed/project
rm $M/closed/project/secret; mv $M/closed/project $M/published; files $M/published/public
dfs snapshot create after --dir /published
cd $M/published/.snapshots; stranger='setpriv --reuid 1602 --regid 1602 --clear-groups'
is secret cat before/secret
says 1 'Permission denied' $stranger cat before/secret
is public $stranger cat after/public
"#;

const KEY_MOUNT: &str = r#"
files $M/team/shared/f $M/shared/f
key=$(dfs --json cluster key member --subtree /team | grep -o '"cluster_file":"[^"]*' | cut -d'"' -f4)
mkdir sub; dfs --cluster $key mount sub; trap "dfs umount $PWD/sub" EXIT
dfs rm sub/shared/f
test -e $M/shared/f -a ! -e $M/team/shared/f
says 4 'cannot reach' dfs --cluster $key rm $M/shared/f
"#;

const DESTINATIONS: &str = r#"
files s/new $M/dest/Why1/keep "$M/dest/photos 2/raw/keep"
says 2 ambiguous dfs sync s/ "$M/dest/Why?"
says 2 ambiguous dfs put s/new '/dest/Why?'
says 3 'no such file' dfs sync --delete s/ "$M/dest/photos [2024]/raw"
says 3 'no such file' dfs sync --delete s/ 'dfs:/dest/ph*/raw'
dfs sync --delete s/ "$M/dest/Why?"
is 'Why1 Why1/keep Why? Why?/new photos 2 photos 2/raw photos 2/raw/keep' names $M/dest
"#;

const MISSING_NAMES: &str = r#"
files $M/miss/{a1,'photos 2',Why1,bH,log.1,log.2} copy/keep $M/miss/dir1/f
cd $M/miss
dfs rm -f 'a[1]' 'photos [2024]' 'a{1}' 'a\1'
says 3 'no such file' dfs truncate -s 0 'a[1]'
says 2 ambiguous dfs rm -f 'Why?'
for change in rm 'truncate -s 0' 'chmod 777' 'chown 7' 'setfacl -m u:7:r' 'setfattr -n user.a' touch; do
  says 2 ambiguous dfs $change 'Why?'
done
says 2 ambiguous dfs mv 'Why?' a1
says 2 ambiguous dfs rm -r 'dir?'
says 2 ambiguous dfs cp -f a1 'dir?/f'
is Why1 dfs cat 'Why?'
says 2 ambiguous dfs rm -f 'b[HD]'
says 2 ambiguous dfs append /dev/null 'Why?'
says 2 ambiguous dfs sync --delete 'dfs:/miss/dir?/' $OLDPWD/copy
echo new | dfs append 'a[1]'
dfs rm -f 'log.[0-1]' 'log.{2,3}'
is 'Why1 a1 a[1] bH dir1 dir1/f photos 2' names .
is a1 cat a1
"#;

const LINK_ONTO_FILE: &str = r#"
files $M/self/{f,g} $M/self/d/f
ln -s f $M/self/link; ln $M/self/g $M/self/hard
says 1 'same file' dfs mv /self/link /self/f
says 1 'same file' dfs mv /self/g /self/hard
says 1 'points to' dfs ln -sf f /self/f
says 1 'points to' dfs ln -sf $M/self/f $M/self/f
says 2 'onto itself' dfs cp -a -f /self/link /self/f
says 2 'onto itself' dfs sync -a $M/self/link dfs:/self/f
is f cat $M/self/f
"#;

const ENDINGS: &str = r#"
files $M/ends/f $M/ends/d/e/f
ln -s d $M/ends/link
says 1 'not a directory' dfs rm /ends/f/
says 1 'not a directory' dfs rm -r /ends/link/
says 1 'not a directory' dfs mv /ends/f /ends/missing/
says 2 'refusing to move' dfs mv /ends/d/e/.. /ends/other
is 'd d/e d/e/f f link' names $M/ends
"#;

#[test]
fn a_path_means_one_thing() {
    let cases = [
        ("cluster_names", CLUSTER_NAMES),
        ("link_within", LINK_WITHIN),
        ("dots", DOTS),
        ("local_link", LOCAL_LINK),
        ("moved_mount", MOVED_MOUNT),
        ("read_only_mount", READ_ONLY_MOUNT),
        ("inner_mount", INNER_MOUNT),
        ("moved_snapshot", MOVED_SNAPSHOT),
        ("key_mount", KEY_MOUNT),
        ("destinations", DESTINATIONS),
        ("missing_names", MISSING_NAMES),
        ("link_onto_file", LINK_ONTO_FILE),
        ("endings", ENDINGS),
        ("absolute_link", ABSOLUTE_LINK),
        ("authority", AUTHORITY),
    ];
    run_cases(&Bed::start_with_default_mounts(1, 3, 2, &[]), &cases);
}
