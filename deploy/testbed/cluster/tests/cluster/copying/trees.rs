//! Random trees, and everything that `cp -a` keeps of one.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use dfs_cluster::Dice;
use rustix::fs::{AtFlags, CWD, FileType, Mode, SeekFrom, Timespec, Timestamps, XattrFlags};

const ENTRIES: u64 = 60;

/// Data and holes are multiples of this, so that every file system can represent them.
const BLOCK: u64 = 64 << 10;

pub fn random_bytes(seed: u64, len: usize) -> Vec<u8> {
    let mut bytes = vec![0; len];
    blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof().fill(&mut bytes);
    bytes
}

/// Returns the number of entries.
pub fn random_tree(root: &Path, dice: &mut Dice) -> u64 {
    let long = [b'x'; 252];
    let names: [&[u8]; 10] =
        [b"a", b"with space ", b"-f", b"line\nbreak", b"\xff\xfe", "é".as_bytes(), b"*[{", b".hidden", b"\\", &long];
    fs::create_dir(root).unwrap();
    let (mut dirs, mut others) = (vec![root.to_owned()], Vec::<PathBuf>::new());
    for number in 0..ENTRIES {
        let name = match dice.one_in(15) {
            true => format!("{number}.0123456789abcdef._COPYING_").into_bytes(),
            false => [*dice.pick(&names), number.to_string().as_bytes()].concat(),
        };
        let path = dice.pick(&dirs).join(OsStr::from_bytes(&name));
        match dice.between(0, 11) {
            0 | 1 => {
                fs::create_dir(&path).unwrap();
                dirs.push(path);
                continue;
            }
            2 => symlink(OsStr::from_bytes(dice.pick::<&[u8]>(&names)), &path).unwrap(),
            3 | 4 if !others.is_empty() => fs::hard_link(dice.pick(&others), &path).unwrap(),
            5 => {
                let kind =
                    *dice.pick(&[FileType::Fifo, FileType::Socket, FileType::CharacterDevice, FileType::BlockDevice]);
                // A major number for local use, and a minor number of more than eight bits.
                rustix::fs::mknodat(CWD, &path, kind, Mode::RUSR, rustix::fs::makedev(60, 300)).unwrap();
            }
            6 | 7 => {
                let file = fs::File::create(&path).unwrap();
                for block in (0..40).filter(|_| dice.one_in(8)) {
                    file.write_all_at(&random_bytes(number + block, BLOCK as usize), block * BLOCK).unwrap();
                }
                file.set_len(dice.between(40, 41) * BLOCK).unwrap();
            }
            _ => {
                let len = *dice.pick(&[0, 1, 100, 100, 4096, 5000, 70_000, 1_100_000]);
                fs::write(&path, random_bytes(number, len)).unwrap();
            }
        }
        others.push(path);
    }
    others.iter().chain(&dirs).for_each(|path| random_attributes(path, dice));
    ENTRIES
}

fn random_attributes(path: &Path, dice: &mut Dice) {
    let meta = fs::symlink_metadata(path).unwrap();
    let set = |name: &str, value: &[u8]| rustix::fs::lsetxattr(path, name, value, XattrFlags::empty()).unwrap();
    if dice.one_in(2) {
        lchown(path, Some(dice.between(0, 2) as u32 * 1000), Some(dice.between(0, 2) as u32 * 50)).unwrap();
    }
    if !meta.is_symlink() {
        fs::set_permissions(path, fs::Permissions::from_mode(dice.between(0, 0o7777) as u32)).unwrap();
    }
    if meta.is_file() || meta.is_dir() {
        if dice.one_in(3) {
            set(&format!("user.a{}", dice.between(0, 1)), &random_bytes(0, dice.between(0, 400) as usize));
        }
        if dice.one_in(4) {
            set("system.posix_acl_access", &random_acl(dice));
        }
        if meta.is_dir() && dice.one_in(2) {
            set("system.posix_acl_default", &random_acl(dice));
        }
    }
    let time = Timespec { tv_sec: dice.between(0, 2_000_000_000) as i64, tv_nsec: dice.between(0, 999_999_999) as i64 };
    let times = Timestamps { last_access: time, last_modification: time };
    rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW).unwrap();
}

/// In the kernel's format: the owner, one named user, the group, the mask and others.
fn random_acl(dice: &mut Dice) -> Vec<u8> {
    let mut acl = 2u32.to_le_bytes().to_vec();
    for (tag, id) in [(1u16, u32::MAX), (2, 1234), (4, u32::MAX), (16, u32::MAX), (32, u32::MAX)] {
        acl.extend([&tag.to_le_bytes()[..], &(dice.between(0, 7) as u16).to_le_bytes(), &id.to_le_bytes()].concat());
    }
    acl
}

/// One line for each entry, in a fixed order.
pub fn describe(root: &Path) -> Vec<String> {
    let (mut lines, mut first_names) = (Vec::new(), HashMap::new());
    let mut stack = vec![PathBuf::from(".")];
    while let Some(name) = stack.pop() {
        let path = root.join(&name);
        let meta = fs::symlink_metadata(&path).unwrap();
        let content = if meta.is_dir() {
            let mut names: Vec<_> =
                fs::read_dir(&path).unwrap().map(|entry| name.join(entry.unwrap().file_name())).collect();
            names.sort();
            stack.extend(names);
            String::new()
        } else if meta.is_file() {
            format!("{} data {:?}", blake3::hash(&fs::read(&path).unwrap()), data_ranges(&path))
        } else {
            format!("{:?} device {}", fs::read_link(&path).ok(), meta.rdev())
        };
        let first_name = first_names.entry(meta.ino()).or_insert_with(|| name.clone());
        let (mode, owner, time) = (meta.mode(), (meta.uid(), meta.gid()), (meta.mtime(), meta.mtime_nsec()));
        lines.push(format!("{name:?} = {first_name:?} {mode:o} {owner:?} {time:?} {content} {:?}", xattrs(&path)));
    }
    lines
}

fn data_ranges(path: &Path) -> Vec<(u64, u64)> {
    let (file, mut ranges, mut at) = (fs::File::open(path).unwrap(), Vec::new(), 0);
    while let Ok(start) = rustix::fs::seek(&file, SeekFrom::Data(at)) {
        at = rustix::fs::seek(&file, SeekFrom::Hole(start)).unwrap();
        ranges.push((start, at));
    }
    ranges
}

fn xattrs(path: &Path) -> Vec<String> {
    let (mut names, mut value) = ([0u8; 4096], [0u8; 4096]);
    let len = rustix::fs::llistxattr(path, &mut names[..]).unwrap();
    let mut found = Vec::new();
    for name in names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let len = rustix::fs::lgetxattr(path, name, &mut value[..]).unwrap();
        found.push(format!("{}={}", name.escape_ascii(), &blake3::hash(&value[..len]).to_hex()[..8]));
    }
    found.sort();
    found
}
