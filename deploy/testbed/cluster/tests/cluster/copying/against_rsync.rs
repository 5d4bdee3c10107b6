//! Seeded rounds in which `dfs sync` and rsync get the same trees, filters and flags.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use dfs_cluster::Dice;
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};

use super::Shell;
use super::deleting::interrupted_by;
use crate::bed::Bed;

/// Few, so that both trees and the patterns often use the same ones.
const NAMES: [&str; 7] = ["a", "b", "ab", "a.o", "- a", "]", "é"];

const PIECES: [&str; 20] = [
    "a",
    "b",
    "ab",
    "src",
    "*",
    "*",
    "**",
    "***",
    "?",
    "??",
    "*.o",
    "a*",
    "**b",
    "[ab]",
    "[!a]",
    "[a\\]]",
    "[]-a]",
    "\\a*",
    "[[:punct:]]*",
    "[^/]*",
];

/// Rules that once differed from rsync. The first rounds use them.
const KNOWN: [&[&str]; 4] = [&["--exclude", "- a"], &["--exclude=[a\\]]"], &["--exclude=***/***"], &["-u"]];

/// The kind and content of each entry.
type Listing = BTreeMap<PathBuf, String>;

fn grow(dir: &Path, depth: u64, dice: &mut Dice) {
    fs::create_dir(dir).unwrap();
    let mut files = Vec::new();
    for name in dice.some(&NAMES).into_iter().take(if depth == 0 { 7 } else { 3 }) {
        let path = dir.join(name);
        match dice.between(0, 7) {
            0..=2 if depth < 2 => grow(&path, depth + 1, dice),
            3 => symlink(dice.pick(&["a", "..", "../b", "/nowhere"]), &path).unwrap(),
            4 if !files.is_empty() => {
                fs::hard_link(dice.pick(&files), &path).unwrap();
                continue;
            }
            _ => files.push(path.clone()),
        }
        // Files of one size and time have the same content, so that the result does not depend on which hard link the
        // programs meet first.
        let age = dice.between(1, 3);
        if files.last() == Some(&path) {
            fs::write(&path, age.to_string().repeat(dice.between(1, 2) as usize)).unwrap();
        }
        set_age(&path, age);
    }
}

fn set_age(path: &Path, age: u64) {
    let time = Timespec { tv_sec: 1_000_000 * age as i64, tv_nsec: 0 };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

fn list(root: &Path) -> Listing {
    let (mut listing, mut left) = (Listing::new(), vec![PathBuf::new()]);
    while let Some(dir) = left.pop() {
        for entry in fs::read_dir(root.join(&dir)).unwrap().map(Result::unwrap) {
            let (name, meta) = (dir.join(entry.file_name()), entry.metadata().unwrap());
            let text = if meta.is_dir() {
                left.push(name.clone());
                "directory".to_owned()
            } else if meta.is_symlink() {
                format!("link to {:?}", fs::read_link(entry.path()).unwrap())
            } else {
                format!("file {} of {}", &blake3::hash(&fs::read(entry.path()).unwrap()).to_hex()[..8], meta.mtime())
            };
            listing.insert(name, text);
        }
    }
    listing
}

fn rule(dice: &mut Dice) -> String {
    let pieces: Vec<_> = (0..*dice.pick(&[1, 1, 1, 2, 2, 3])).map(|_| *dice.pick(&PIECES)).collect();
    let (sign, start, end) =
        (dice.pick(&["", "", "", "", "- ", "+ "]), dice.pick(&["", "", "/"]), dice.pick(&["", "", "", "/"]));
    let pattern = if dice.one_in(20) { "!".to_owned() } else { format!("{sign}{start}{}{end}", pieces.join("/")) };
    format!("--{}={pattern}", dice.pick(&["exclude", "exclude", "include"]))
}

fn flags(number: usize, dice: &mut Dice) -> Vec<String> {
    let mut flags = vec!["-a".to_owned()];
    if let Some(known) = KNOWN.get(number) {
        flags.extend(["--delete"].iter().chain(known.iter()).map(|flag| (*flag).to_owned()));
        return flags;
    }
    flags.extend(dice.pick(&[Some("--delete"), Some("--delete"), Some("--delete-before"), None]).map(String::from));
    flags.extend(dice.pick(&[Some("-u"), Some("-c"), Some("--ignore-existing"), None, None]).map(String::from));
    flags.extend((0..dice.between(0, 3)).map(|_| rule(dice)));
    flags
}

/// One side of a round: its local path, and the operand that names it.
fn side(shell: &Shell, name: &str, form: &str) -> (PathBuf, String) {
    match form {
        "local" => (shell.path(name), name.to_owned()),
        "mount" => (shell.path("mnt1").join(name), format!("mnt1/{name}")),
        _ => (shell.path("mnt1").join(name), format!("dfs:/{name}")),
    }
}

/// Moves, removes or replaces something in the source.
fn change(source: &Path, dice: &mut Dice) {
    let paths: Vec<_> = list(source).into_keys().filter(|path| !path.starts_with("~")).collect();
    let (path, aside) = (source.join(dice.pick(&paths)), source.with_file_name("aside"));
    match dice.between(0, 3) {
        0 => fs::rename(path, source.join("moved")).unwrap(),
        1 => fs::rename(path, aside).unwrap(),
        2 => fs::rename(&path, aside).map(|()| grow(&path, 1, dice)).unwrap(),
        _ => fs::rename(source, aside).map(|()| grow(source, 0, dice)).unwrap(),
    }
}

fn round(shell: &Shell, seed: u64, number: usize) {
    let dice = &mut Dice::apart(seed, &number.to_string());
    let forms =
        [("local", "dfs"), ("dfs", "local"), ("dfs", "dfs"), ("mount", "mount"), ("mount", "dfs"), ("dfs", "mount")];
    let (from, to) = *dice.pick(&forms);
    let (source, source_operand) = side(shell, &format!("from{number}/src"), from);
    let (target, target_operand) = side(shell, &format!("to{number}"), to);
    fs::create_dir(source.parent().unwrap()).unwrap();
    grow(&source, 0, dice);
    let slash = *dice.pick(&["/", "/", ""]);
    if slash.is_empty() {
        fs::create_dir(&target).unwrap();
    }
    let top = if slash.is_empty() { target.join("src") } else { target.clone() };
    grow(&top, 0, dice);
    if number < KNOWN.len() {
        // Entries that the known rules protect, and a newer one of another type.
        fs::create_dir(top.join("known")).unwrap();
        for name in ["a", "]", "other"] {
            fs::write(top.join("known").join(name), name).unwrap();
        }
        fs::create_dir(source.join("known")).unwrap();
        symlink("a", source.join("known/other")).unwrap();
        set_age(&source.join("known/other"), 1);
    }
    let mut flags = flags(number, dice);
    let sync = |flags: &[String]| {
        let mut sync = shell.command("sync");
        sync.arg("--allow-empty-source").args(flags).arg(format!("{source_operand}{slash}")).arg(&target_operand);
        sync
    };
    let context = format!("seed {seed}, round {number}: {:?}", sync(&flags));

    if number % 6 == 5 {
        // The second file keeps the copy running after it has printed the first.
        fs::create_dir(source.join("~")).unwrap();
        fs::write(source.join("~/first"), "").unwrap();
        fs::write(source.join("~/second"), vec![1; 1 << 20]).unwrap();
        let (before, old_source) = (list(&top), list(&source));
        let slow = sync(&["-a", "--delete", "--bwlimit=1M"].map(String::from));
        let (exit, messages) = interrupted_by(slow, "~/first", || change(&source, dice));
        let (after, new_source) = (list(&top), list(&source));
        // A sync without an error deletes only what the source lacked before the change, or lacks after it.
        let lost: Vec<_> = before.keys().filter(|path| !after.contains_key(*path)).collect();
        let explains =
            |source: &Listing| matches!(exit, Some(0 | 24)) && lost.iter().all(|path| !source.contains_key(*path));
        let is_right = lost.is_empty() || explains(&old_source) || explains(&new_source);
        assert!(is_right, "{context}: exit {exit:?}, lost {lost:?}: {messages}");
    }

    // With this flag, rsync tries to fill a file that stands in the place of a directory, and fails.
    let is_blocked = |path: &PathBuf| fs::symlink_metadata(top.join(path)).is_ok_and(|meta| !meta.is_dir());
    if list(&source).iter().any(|(path, text)| text == "directory" && is_blocked(path)) {
        flags.retain(|flag| flag != "--ignore-existing");
    }
    let control = shell.path(&format!("control{number}"));
    assert!(Command::new("cp").arg("-a").args([&target, &control]).status().unwrap().success());
    let before = list(&target);
    let mut rsync = Command::new("rsync");
    let rsync = rsync.args(&flags).arg(format!("{}{slash}", source.display())).arg(&control).output().unwrap();
    let output = sync(&flags).output().unwrap();
    let (expected, found) = (list(&control), list(&target));
    let only = |a: &Listing, b: &Listing| -> Listing {
        a.clone().into_iter().filter(|(path, text)| b.get(path) != Some(text)).collect()
    };
    assert!(
        expected == found && rsync.status.success() == output.status.success(),
        "{context}\nonly rsync made {:#?}\nonly dfs made {:#?}\nfrom {:#?}\nonto {before:#?}\n{rsync:?}\n{output:?}",
        only(&expected, &found),
        only(&found, &expected),
        list(&source),
    );
}

/// `DFS_TEST_SEED` runs another seed, and `DFS_TEST_ROUNDS` more rounds.
#[test]
fn sync_gives_the_same_trees_as_rsync() {
    let number = |name: &str, default: u64| std::env::var(name).map_or(default, |text| text.parse().unwrap());
    let (seed, rounds) = (number("DFS_TEST_SEED", 1), number("DFS_TEST_ROUNDS", 24));
    let shell = Shell(Bed::start_with_default_mounts(1, 3, 1, &[]));
    let fails =
        |number: &usize| std::thread::scope(|scope| scope.spawn(|| round(&shell, seed, *number)).join().is_err());
    let failed: Vec<_> = (0..rounds as usize).filter(fails).collect();
    assert!(failed.is_empty(), "with seed {seed}, these rounds failed: {failed:?}");
}
