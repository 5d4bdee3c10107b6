//! A restore returns the tree that was removed, or fails.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use crate::bed::{Bed, cases};

#[test]
fn removed_trees_return_whole_under_their_exact_names() {
    let bed = Bed::start_with_default_mounts(1, 3, 2, &[]);
    bed.run_all(cases![
        old_files_in_young_directories,
        a_young_tree,
        long_names_and_hard_links,
        an_open_file_and_unsent_data,
        a_name_that_was_removed_twice,
        files_that_renames_replace,
        an_interrupted_removal,
        a_file_that_bypassed_the_trash,
        an_entry_that_left_the_trash,
        the_list_names_other_directories,
    ]);
    bed.cluster.run(["fsck"]).unwrap();
}

/// Also waits until the mounts no longer use the earlier setting, which they cache for a second.
fn keep(bed: &Bed, min_age: &str) {
    let now: serde_json::Value = serde_json::from_str(&bed.cluster.run(["trash", "--json"]).unwrap()).unwrap();
    if now["min_age_s"].as_u64() != min_age.parse().ok() {
        bed.cluster.run(["trash", "keep", "1d", "--min-age", &format!("{min_age}s")]).unwrap();
        std::thread::sleep(Duration::from_millis(1100));
    }
}

fn write(path: PathBuf, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn rm_r(path: &Path) {
    assert!(Command::new("rm").arg("-r").arg(path).status().unwrap().success());
}

/// The inode, link count, mode and content of every entry.
type Tree = BTreeMap<PathBuf, (u64, u64, u32, Vec<u8>)>;

fn tree(top: &Path) -> Tree {
    let (mut found, mut open) = (Tree::new(), vec![top.to_owned()]);
    while let Some(path) = open.pop() {
        let meta = fs::symlink_metadata(&path).unwrap();
        if meta.is_dir() {
            open.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
        }
        let content = if meta.is_file() { fs::read(&path).unwrap() } else { Vec::new() };
        found.insert(path.strip_prefix(top).unwrap().to_owned(), (meta.ino(), meta.nlink(), meta.mode(), content));
    }
    found
}

/// Removes the tree in each way in turn, and requires each restore to bring all of it back.
fn expect_to_return(bed: &Bed, name: &str) {
    let (top, path) = (bed.mount().join(name), format!("/{name}"));
    let before = tree(&top);
    let other = bed.cluster.mount(1).join(name);
    let removals: [(&str, &dyn Fn()); 3] = [
        ("the mount that wrote it", &|| rm_r(&top)),
        ("another mount", &|| rm_r(&other)),
        ("dfs rm -r", &|| drop(bed.cluster.run(["rm", "-r", &path]).unwrap())),
    ];
    for (by, remove) in removals {
        remove();
        bed.cluster.run(["trash", "restore", &path]).unwrap();
        assert_eq!(tree(&top), before, "removed by {by}");
    }
}

fn old_files_in_young_directories(bed: &Bed) {
    keep(bed, "3");
    let mount = bed.mount();
    ["a", "b", "c"].into_iter().for_each(|name| write(mount.join("old").join(name), name));
    write(mount.join("older/d"), "d");
    std::thread::sleep(Duration::from_secs(4));
    for (name, directory) in [("a", "heap"), ("b", "older/new/newer"), ("c", "by-name")] {
        fs::create_dir_all(mount.join(directory)).unwrap();
        fs::rename(mount.join("old").join(name), mount.join(directory).join(name)).unwrap();
    }
    fs::remove_file(mount.join("by-name/c")).unwrap();
    fs::remove_dir(mount.join("by-name")).unwrap();
    write(mount.join("older/saved just now"), "young");
    expect_to_return(bed, "heap");
    expect_to_return(bed, "older");
    bed.cluster.run(["trash", "restore", "/by-name"]).unwrap();
    assert_eq!(fs::read(mount.join("by-name/c")).unwrap(), b"c");
}

fn a_young_tree(bed: &Bed) {
    keep(bed, "3600");
    let top = bed.mount().join("young");
    fs::create_dir_all(top.join("empty")).unwrap();
    (0..30).for_each(|number| write(top.join(format!("{}/{number}", number % 3)), &number.to_string()));
    symlink("0/0", top.join("link")).unwrap();
    expect_to_return(bed, "young");

    write(top.join("temporary"), "");
    fs::remove_file(top.join("temporary")).unwrap();
    assert_eq!(bed.cluster.run(["trash", "list", "/young"]).unwrap(), "");
}

fn long_names_and_hard_links(bed: &Bed) {
    keep(bed, "0");
    let top = bed.mount().join("names");
    let long = "x".repeat(254);
    let names =
        [format!("{long}1"), format!("{long}2"), "\u{4e2d}".repeat(85), "1.2.0.3.link.4.a".into(), " \n*".into()];
    names.iter().for_each(|name| write(top.join(&long).join(name), name));
    write(top.join(OsStr::from_bytes(&[0xbf; 255])), "not UTF-8");
    write(bed.mount().join("outside"), "stays");
    fs::hard_link(bed.mount().join("outside"), top.join("outside")).unwrap();
    for name in ["second".to_owned(), format!("{long}3"), format!("{long}4")] {
        fs::hard_link(top.join(&long).join(&names[0]), top.join(name)).unwrap();
    }
    expect_to_return(bed, "names");

    // One of several links, without the others.
    rm_r(&top);
    bed.cluster.run(["trash", "restore", &format!("/names/{long}4")]).unwrap();
    assert_eq!(fs::read_to_string(top.join(format!("{long}4"))).unwrap(), names[0]);
    bed.cluster.run(["trash", "restore", "/names"]).unwrap();
    assert_eq!(fs::metadata(top.join("second")).unwrap().nlink(), 4);
}

fn an_open_file_and_unsent_data(bed: &Bed) {
    keep(bed, "0");
    let top = bed.mount().join("busy");
    write(top.join("closed"), "closed");
    fs::remove_file(top.join("closed")).unwrap();
    let mut log = File::create(top.join("log")).unwrap();
    log.write_all(b"open").unwrap();
    rm_r(&top);
    drop(log);
    bed.cluster.run(["trash", "restore", "/busy"]).unwrap();
    assert_eq!(["closed", "log"].map(|name| fs::read_to_string(top.join(name)).unwrap()), ["closed", "open"]);
}

fn a_name_that_was_removed_twice(bed: &Bed) {
    keep(bed, "0");
    let mount = bed.mount();
    // Within one second, and the file that is removed last has the lower inode number.
    ["last", "twice"].into_iter().for_each(|name| write(mount.join(name), name));
    fs::remove_file(mount.join("twice")).unwrap();
    fs::rename(mount.join("last"), mount.join("twice")).unwrap();
    fs::remove_file(mount.join("twice")).unwrap();
    bed.cluster.run(["trash", "restore", "/twice"]).unwrap();
    assert_eq!(fs::read_to_string(mount.join("twice")).unwrap(), "last");
}

fn files_that_renames_replace(bed: &Bed) {
    keep(bed, "0");
    let top = bed.mount().join("saved");
    let save = |top: &Path, name: &str| {
        write(top.join("temporary"), "new");
        fs::rename(top.join("temporary"), top.join(name)).unwrap();
    };
    let names = ["unsent", "open", "shared"];
    ["unsent", "shared", "removed"].into_iter().for_each(|name| write(top.join(name), name));
    save(&top, "unsent");
    let mut open = File::create(top.join("open")).unwrap();
    open.write_all(b"open").unwrap();
    save(&top, "open");
    drop(open);
    save(&bed.cluster.mount(1).join("saved"), "shared");
    fs::remove_file(top.join("removed")).unwrap();

    // The replaced files do not make the restore of their directory fail.
    bed.cluster.run(["trash", "restore", "/saved"]).unwrap();
    assert_eq!(fs::read_to_string(top.join("removed")).unwrap(), "removed");
    for name in names {
        let (path, to) = (format!("/saved/{name}"), format!("/saved/{name}.old"));
        bed.cluster.run(["trash", "restore", path.as_str(), "--to", to.as_str()]).unwrap();
        assert_eq!(fs::read_to_string(top.join(format!("{name}.old"))).unwrap(), name);
        assert_eq!(fs::read_to_string(top.join(name)).unwrap(), "new");
    }
}

fn an_interrupted_removal(bed: &Bed) {
    keep(bed, "0");
    let top = bed.mount().join("interrupted");
    let paths = ["a", "sub/b", "sub/deeper/c", "sub/stays"];
    paths.into_iter().for_each(|path| write(top.join(path), path));
    let before = tree(&top);
    File::open(bed.mount()).unwrap().sync_all().unwrap();
    ["a", "sub/b", "sub/deeper"].into_iter().for_each(|path| rm_r(&top.join(path)));
    bed.cluster.run(["trash", "restore", "/interrupted"]).unwrap();
    assert_eq!(tree(&top), before);
}

fn expect_incomplete(bed: &Bed, path: &str, reason: &str) {
    let output = bed.cluster.output(["trash", "restore", path]).unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.code() == Some(1) && said.contains(path) && said.contains(reason),
        "{}: {said}",
        output.status
    );
}

fn a_file_that_bypassed_the_trash(bed: &Bed) {
    keep(bed, "3");
    let top = bed.mount().join("mixed");
    write(top.join("old"), "old");
    std::thread::sleep(Duration::from_secs(4));
    fs::remove_file(top.join("old")).unwrap();
    write(top.join("young"), "young");
    fs::remove_file(top.join("young")).unwrap();
    fs::remove_dir(&top).unwrap();
    expect_incomplete(bed, "/mixed", "too young");
    assert_eq!(fs::read(top.join("old")).unwrap(), b"old");
}

fn an_entry_that_left_the_trash(bed: &Bed) {
    keep(bed, "0");
    ["first", "purged-entry"].into_iter().for_each(|name| write(bed.mount().join("partial").join(name), name));
    bed.cluster.run(["rm", "-r", "/partial"]).unwrap();
    let mut entries = fs::read_dir(bed.mount().join(".trash/0")).unwrap().map(|entry| entry.unwrap().path());
    fs::remove_file(entries.find(|path| path.as_os_str().as_bytes().ends_with(b".purged-entry")).unwrap()).unwrap();
    expect_incomplete(bed, "/partial", "expired");
}

fn the_list_names_other_directories(bed: &Bed) {
    keep(bed, "0");
    write(bed.mount().join("home/ana/notes"), "notes");
    bed.cluster.run(["rm", "/home/ana/notes"]).unwrap();
    let said = String::from_utf8(bed.cluster.output(["trash", "list"]).unwrap().stderr).unwrap();
    assert!(said.contains("1 entry from /home/ana"), "{said}");
}
