//! The flags that a migration needs, and the steps of its page.

use super::run_cases;
use crate::bed::{Bed, page};

const CHECK: &str = r#"
files src/{a,d/b}; ln -s a src/link; dfs sync -a src/ dfs:/checked
check() { says "$@" dfs sync -a --delete --check src/ dfs:/checked; }
check 0 ''
for change in 'echo x >src/a; touch -r $M/checked/a src/a' 'chmod 600 src/a' 'setfattr -n user.x -v 1 src/a' \
  'files src/new' 'rm src/d/b'; do
  eval "$change"; check 1 'difference'; check 1 'difference'
  dfs sync -ac --delete src/ dfs:/checked; check 0 ''
done
touch -d 2001-01-01 src/a; check 1 'only attributes differ'
"#;

const PATTERN_FILES: &str = r#"
files src/{a,.env,keep.o,drop.o} $M/patterns/uploads/f
printf '\xef\xbb\xbfuploads/\r\n\r\n# a\r\n.env\r\n*.o\r\n' >windows
dfs sync --delete --include keep.o --exclude-from windows --include drop.o src/ dfs:/patterns
is 'a keep.o uploads uploads/f' names $M/patterns
dfs sync --delete --exclude-from - src/ dfs:/patterns <windows
says 2 'carriage return' dfs sync --delete --exclude $'uploads/\r' src/ dfs:/patterns
says 2 'byte order mark' dfs sync --delete --exclude $'\xef\xbb\xbfuploads/' src/ dfs:/patterns
echo 'uploads/ ' >spaced
says 2 'ends with a space' dfs sync --delete --exclude-from spaced src/ dfs:/patterns
says 2 'no such file' dfs sync --delete --exclude-from missing src/ dfs:/patterns
is 'a keep.o uploads uploads/f' names $M/patterns
"#;

const FILES_FROM: &str = r#"
files src/{top,other,d/{f,e/h},g/{i,j/k},'with space'} old/{stale,d/stale,d/e/stale,g/stale}; chmod 700 src src/d
dfs put -a src /listed
printf 'd/e\r\ng/\r\n\r\n#x\r\n/top\r\nwith space\r\n' >list
modes() { (cd $1; find . -printf '%p %m\n' | sort); }
for flags in -a -ar '-a --delete' '-ar --delete' '-ar --exclude=h'; do
  rm -rf by_rsync out $M/by_dfs; cp -a old by_rsync; cp -a old out; cp -a old $M/by_dfs
  rsync $flags --files-from list src by_rsync
  dfs sync $flags --files-from list src dfs:/by_dfs; is "$(modes by_rsync)" modes $M/by_dfs
  dfs sync $flags --files-from - dfs:/listed out <list; is "$(modes by_rsync)" modes out
done
says 3 'src/d/missing: is listed' dfs sync --files-from <(echo d/missing) src dfs:/by_dfs
says 1 'is not a directory' dfs sync --files-from <(echo top/below) src dfs:/by_dfs
says 2 'must not contain' dfs sync --files-from <(echo ../list) src dfs:/by_dfs
"#;

const ONE_FILE_SYSTEM: &str = r#"
mkdir -p src/disk out/{own,both}; trap "umount $PWD/src/disk $PWD/out/own $PWD/out/both" EXIT
for dir in src/disk out/{own,both}; do mount -t tmpfs none $dir; files $dir/inside; done
files src/{a,both/b} $M/one/{stale,disk/kept}
dfs sync -ax --delete src/ dfs:/one
is 'a both both/b disk disk/kept' names $M/one
dfs sync -ax --delete dfs:/one/ out
is 'a both both/b both/inside disk disk/kept own own/inside' names out
"#;

const ACCESS_TIMES: &str = r#"
files src/d/f; touch -d 2019-01-01 src/d/f src/d; old=$(stat -c %X src/d/f src/d)
dfs sync -a src/ dfs:/times; chmod 600 src/d/f; dfs sync -ac --delete src/ dfs:/times
is "$old" stat -c %X src/d/f src/d
is "$old" stat -c %X $M/times/d/f $M/times/d
"#;

#[test]
fn sync_selects_and_checks_as_a_migration_needs() {
    let cases = [
        ("check", CHECK),
        ("pattern_files", PATTERN_FILES),
        ("files_from", FILES_FROM),
        ("one_file_system", ONE_FILE_SYSTEM),
        ("access_times", ACCESS_TIMES),
    ];
    run_cases(&Bed::start_with_default_mounts(1, 3, 1, &[]), &cases);
}

/// A user saves files as editors do, and removes others.
const WRITER: &str = r#"
files home/{ana/{report,.cache/x},ben/old,idle/{a,leaving}}; ln home/ana/report home/ben/shared
(for ((n = 0; ; n++)); do
  echo $n >home/ana/.new; mv home/ana/.new home/ana/draft; files home/ben/job$n/out; rm -rf home/ben/job$((n - 3))
  [[ ! -e stop ]] || break
done) & writer=$!; trap 'touch stop' EXIT
"#;

#[test]
fn a_server_in_use_is_migrated_as_the_manual_says() {
    let text = page("docs/migrate.md").replace("/srv/home", "home");
    let blocks: Vec<_> = text.split("```sh\n").skip(1).map(|rest| rest.split_once("```").unwrap().0).collect();
    let [prepare, pass, last, check, limits] = blocks[..] else { panic!("the page has other steps: {blocks:?}") };
    let busy = format!("{} || [[ $? = 24 ]]", pass.trim_end());
    let script = format!(
        "{WRITER}{prepare}{busy}\nrm home/idle/leaving\n{busy}\nis a names $M/home/idle\n\
         touch stop; wait $writer\n{last}{check}{limits}\
         is '' eval 'rsync -naHAXci --delete --exclude .cache/ home/ $M/home/; echo'"
    );
    run_cases(&Bed::start_with_default_mounts(1, 3, 1, &[]), &[("page", &script)]);
}
