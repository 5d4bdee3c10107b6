//! Records which parts of a long run have passed, so that `--resume` can skip them.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::output;

pub struct Progress {
    /// The first of the model test's fresh seeds. A resumed run keeps it, so that a seed that failed runs again.
    pub seed: u64,
    passed: Vec<String>,
    record: Option<Record>,
}

/// A file that is named after the content of the checkout. It has the seed, and then a line for each passed part.
struct Record {
    file: File,
    checkout: PathBuf,
    content: String,
}

impl Progress {
    pub fn unrecorded(seed: u64) -> Progress {
        Progress { seed, passed: Vec::new(), record: None }
    }

    /// Without `resume`, this forgets the earlier runs of the same content.
    pub fn open(checkout: &Path, records: &Path, resume: bool, new_seed: u64) -> Result<Progress> {
        let content = content_hash(checkout)?;
        fs::create_dir_all(records)?;
        let path = records.join(&content);
        if !resume || !path.exists() {
            if resume {
                eprintln!("no earlier run has tested the same files, so every part runs");
            }
            fs::write(&path, format!("{new_seed}\n"))?;
        }
        let text = fs::read_to_string(&path)?;
        let mut lines = text.lines();
        let seed = lines.next().and_then(|line| line.parse().ok());
        let seed = seed.with_context(|| format!("{} is damaged; run without --resume", path.display()))?;
        let record = Record { file: File::options().append(true).open(path)?, checkout: checkout.to_owned(), content };
        Ok(Progress { seed, passed: lines.map(str::to_owned).collect(), record: Some(record) })
    }

    /// Runs a part unless it has passed before.
    pub fn once(&self, name: &str, work: impl FnOnce() -> Result<()>) -> Result<()> {
        if self.passed.iter().any(|passed| passed == name) {
            eprintln!("-- {name}: passed in an earlier run");
            return Ok(());
        }
        work()?;
        let Some(record) = &self.record else { return Ok(()) };
        if content_hash(&record.checkout)? == record.content {
            (&record.file).write_all(format!("{name}\n").as_bytes())?;
        } else {
            eprintln!("-- {name}: not recorded, because the checkout has changed during the run");
        }
        Ok(())
    }
}

/// Covers the name, mode and content of every file that git does not ignore, whether or not it is committed.
fn content_hash(checkout: &Path) -> Result<String> {
    let mut git = Command::new("git");
    let names =
        output(git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(checkout))?;
    let mut names: Vec<_> = names.split_terminator('\0').collect();
    names.sort_unstable();
    let mut hasher = blake3::Hasher::new();
    for name in names {
        let path = checkout.join(name);
        // Git still lists a deleted file until the deletion is staged.
        let Ok(file) = path.symlink_metadata() else { continue };
        let bytes = if file.is_file() { fs::read(&path).with_context(|| name.to_owned())? } else { Vec::new() };
        writeln!(hasher, "{name:?} {} {:?} {}", file.mode(), path.read_link().ok(), blake3::hash(&bytes))?;
    }
    Ok(hasher.finalize().to_string())
}

#[cfg(test)]
mod tests {
    use anyhow::bail;

    use super::*;

    #[test]
    fn a_resumed_run_skips_only_what_passed_with_the_same_files() {
        let dir = std::env::temp_dir().join(format!("dfs-progress-{}", std::process::id()));
        output(Command::new("git").arg("init").arg(&dir)).unwrap();
        fs::write(dir.join(".gitignore"), "records").unwrap();
        let edit = |text| Ok(fs::write(dir.join("source"), text)?);
        let open = |resume, seed| Progress::open(&dir, &dir.join("records"), resume, seed).unwrap();
        let runs = |progress: &Progress| ["a", "b", "c"].map(|name| progress.once(name, || bail!("ran")).is_err());

        edit("old").unwrap();
        let first = open(false, 1);
        first.once("a", || Ok(())).unwrap();
        first.once("b", || bail!("failed")).unwrap_err();
        first.once("c", || edit("new")).unwrap();
        let changed = open(true, 2);
        assert_eq!((changed.seed, runs(&changed)), (2, [true; 3]));

        edit("old").unwrap();
        let resumed = open(true, 3);
        assert_eq!((resumed.seed, runs(&resumed)), (1, [false, true, true]));
        let restarted = open(false, 4);
        assert_eq!((restarted.seed, runs(&restarted)), (4, [true; 3]));
        fs::remove_dir_all(&dir).unwrap();
    }
}
