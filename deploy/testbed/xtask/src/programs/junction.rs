//! Everyday programs across a junction, and a mount whose worker is replaced while it has a file open in one.

use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::run::run;
use super::{Place, restarts};

const SCRIPT: &str = r"
mkdir -p tree/a/b; seq 100000 > tree/a/b/file; ln tree/a/b/file tree/link; ln -s a tree/symlink
rsync -aH tree/ top/j/copy; diff -r tree top/j/copy
cp -a top whole; diff -r top whole
mv top/j/copy top/moved; mv top/moved top/j/back; diff -r tree top/j/back
test $(stat -c %h top/j/back/link) = 2
LC_ALL=C ln tree/link top/j/link 2>&1 | grep cross-device
mv top/j top/k; (cd top/k/back; test $(stat -c %i ../..) = $(stat -c %i $OLDPWD/top))
rm -r top; test ! -e top
";

pub fn boundary(place: &Place) -> Result<String> {
    fs::create_dir(place.dir.join("top"))?;
    place.cluster.run(["junction", "add", "/junction/top/j", "--group", "1"])?;
    keeps_a_locked_file(place)?;
    let mut shell = Command::new("bash");
    run("junction", &place.logs, shell.args(["-exc", SCRIPT]).current_dir(&place.dir), Duration::from_secs(120))?;
    Ok("rsync, cp, mv, rm -r, a hand-over and a crash".to_owned())
}

fn keeps_a_locked_file(place: &Place) -> Result<()> {
    let path = place.dir.join("top/j/open");
    let mut file = File::create(&path)?;
    file.lock()?;
    file.write_all(b"one ")?;
    place.cluster.run(["mount", "--hand-over", place.mounted.dir.to_str().context("the mount point is not UTF-8")?])?;
    file.write_all(b"two ")?;
    File::open(&place.mounted.dir)?.sync_all()?;
    restarts::kill_worker(place)?;
    ensure!(matches!(File::open(&path)?.try_lock(), Err(TryLockError::WouldBlock)), "the lock was lost");
    file.write_all(b"three")?;
    file.sync_all()?;
    ensure!(place.cluster.run(["cat", "/junction/top/j/open"])? == "one two three", "the file has lost data");
    Ok(())
}
