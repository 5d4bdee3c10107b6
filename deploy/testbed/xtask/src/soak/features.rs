//! Workloads that each use one feature in a directory of their own, and check its effect.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::fault::poll_until;
use dfs_cluster::{Dice, acl};
use rustix::fs::{XattrFlags, setxattr};

use super::Workload;
use super::bed::{
    Bed, DEADLINE, RESTRICTED, content, expect_bytes, expect_file, expect_refusal, remove, save, sync_parent,
};

const USERS: [u32; 2] = [61_001, 61_002];
const FILE_BYTES_MAX: u64 = 16 << 10;
const SNAPSHOTS_KEPT: usize = 2;

#[derive(Clone, Copy)]
struct Feature {
    name: &'static str,
    interval_s: u64,
    step: fn(&Bed, &mut Dice) -> Result<()>,
}

const FEATURES: [Feature; 8] = [
    Feature { name: "trees", interval_s: 8, step: trees },
    Feature { name: "shared-files", interval_s: 8, step: shared_files },
    Feature { name: "acls", interval_s: 10, step: acls },
    Feature { name: "quotas", interval_s: 20, step: quotas },
    Feature { name: "keys", interval_s: 20, step: keys },
    Feature { name: "trash", interval_s: 20, step: trash },
    Feature { name: "locked-files", interval_s: 20, step: locked_files },
    Feature { name: "full-backups", interval_s: 60, step: full_backups },
];

impl Workload for Feature {
    fn name(&self) -> &str {
        self.name
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.interval_s)
    }

    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        (self.step)(bed, dice)
    }
}

pub fn prepare(bed: &Bed) -> Result<Vec<Box<dyn Workload>>> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![Box::new(Snapshots(VecDeque::new()))];
    workloads.extend(FEATURES.map(|feature| Box::new(feature) as Box<dyn Workload>));
    for workload in &workloads {
        bed.dfs(&format!("mkdir /{}", workload.name()))?;
    }
    let printed = bed.dfs("backup full keygen backup.key")?;
    let key = printed.split_whitespace().find(|word| word.starts_with("age1")).context("keygen printed no key")?;
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(bed.dir.join("repository.toml"))?;
    writeln!(file, "location = \"repository\"\nrecipients = [\"{key}\"]")?;
    for command in [
        "backup full init repository.toml",
        "config set compress-after 20s",
        "trash keep 2m",
        "cluster key reader --read-only",
        "mkdir /quotas/tree /quotas/owner",
        "chmod 777 /quotas/tree /quotas/owner",
        "quota set /quotas/tree --bytes=256K",
        "quota set /quotas/owner --each-user --bytes=256K",
        // These two are never reached, but make the namenodes count most of the other work.
        "quota set /buckets --bytes=10G --files=1M",
        "quota set /buckets --count-owners",
    ] {
        bed.dfs(command)?;
    }
    Ok(workloads)
}

/// Writes a tree with new names and without syncs, renames it, reads it and removes it.
fn trees(bed: &Bed, dice: &mut Dice) -> Result<()> {
    let name = format!("trees/{:x}", dice.throw());
    let [written, read, removed] = [(); 3].map(|()| bed.path(dice, &name));
    let files: Vec<_> = (0..10).map(|index| (format!("dir/{index}"), content(dice, FILE_BYTES_MAX))).collect();
    let temporary = written.with_extension("new");
    fs::create_dir_all(temporary.join("dir"))?;
    files.iter().try_for_each(|(name, bytes)| fs::write(temporary.join(name), bytes))?;
    fs::hard_link(temporary.join("dir/0"), temporary.join("link"))?;
    std::os::unix::fs::symlink("link", temporary.join("symlink"))?;
    fs::rename(temporary, written)?;
    files.iter().try_for_each(|(name, bytes)| expect_file(&read.join(name), bytes))?;
    expect_file(&read.join("symlink"), &files[0].1)?;
    fs::remove_dir_all(&removed).context("remove the tree")?;
    sync_parent(&removed)
}

/// All mounts have one file open. Each writes its own range, and increments a counter under `flock`.
fn shared_files(bed: &Bed, dice: &mut Dice) -> Result<()> {
    const PATH: &str = "shared-files/file";
    const INCREMENTS: u8 = 2;
    save(&bed.path(dice, PATH), &[0])?;
    let (mut writers, mut expected) = (Vec::new(), vec![0]);
    for mount in bed.cluster.mounts() {
        let (offset, bytes) = (expected.len() as u64, content(dice, FILE_BYTES_MAX));
        expected[0] += INCREMENTS;
        expected.extend(&bytes);
        writers.push((File::options().read(true).write(true).open(mount.join(PATH))?, offset, bytes));
    }
    let write = |(file, offset, bytes): &(File, u64, Vec<u8>)| {
        file.write_all_at(bytes, *offset)?;
        (0..INCREMENTS).try_for_each(|_| {
            let mut counter = [0];
            file.lock()?;
            let result = file.read_exact_at(&mut counter, 0);
            result.and_then(|()| file.write_all_at(&[counter[0].wrapping_add(1)], 0)).and(file.unlock())
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = writers.iter().map(|writer| scope.spawn(move || write(writer))).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("a writer does not panic"))
    })?;
    for (file, ..) in &writers {
        let mut found = vec![0; expected.len()];
        file.read_exact_at(&mut found, 0)?;
        expect_bytes(&found, &expected)?;
        file.sync_all()?;
    }
    Ok(())
}

/// Runs a shell command as a user, with `path` as `$0`.
fn as_user(bed: &Bed, uid: u32, script: &str, path: &Path) -> Result<String> {
    let result = bed.run(Command::new("sh").args(["-c", script]).arg(path).uid(uid).gid(uid));
    result.with_context(|| format!("user {uid} runs `{script}` on {}", path.display()))
}

/// Moves the access to a file from one user to another.
fn acls(bed: &Bed, dice: &mut Dice) -> Result<()> {
    const PATH: &str = "acls/file";
    save(&bed.path(dice, PATH), b"text")?;
    for [allowed, denied] in [USERS, [USERS[1], USERS[0]]] {
        setxattr(bed.path(dice, PATH), acl::ACCESS, &acl::shared_with(allowed), XattrFlags::empty())?;
        let mut read = |uid| as_user(bed, uid, r#"cat "$0""#, &bed.path(dice, PATH));
        expect_bytes(read(allowed)?.as_bytes(), b"text")?;
        expect_refusal(read(denied), "Permission denied")?;
    }
    Ok(())
}

/// The first write needs the quota that the previous step released.
fn quotas(bed: &Bed, dice: &mut Dice) -> Result<()> {
    for name in ["quotas/tree/file", "quotas/owner/file"] {
        let path = bed.path(dice, name);
        let write = |blocks: u32| {
            as_user(bed, USERS[0], &format!(r#"dd if=/dev/urandom of="$0" bs=64K count={blocks} conv=fsync"#), &path)
        };
        // After an election, a removed file counts until every session has reported its open files or has expired.
        poll_until(DEADLINE, "the quota is released", || match write(3) {
            Ok(_) => Ok(true),
            refused => expect_refusal(refused, "Disk quota exceeded").map(|()| false),
        })?;
        expect_refusal(write(8), "Disk quota exceeded")?;
        remove(&path)?;
    }
    Ok(())
}

fn keys(bed: &Bed, dice: &mut Dice) -> Result<()> {
    let text = dice.throw().to_string();
    save(&bed.path(dice, "keys/file"), text.as_bytes())?;
    expect_refusal(bed.dfs(&format!("{RESTRICTED} cat /keys/file")), "exit status: 3")?;
    expect_refusal(bed.dfs("--cluster=data/reader rm /keys/file"), "read-only")?;
    expect_bytes(bed.dfs("--cluster=data/reader cat /keys/file")?.as_bytes(), text.as_bytes())
}

fn trash(bed: &Bed, dice: &mut Dice) -> Result<()> {
    let (name, bytes) = (format!("trash/{:x}", dice.throw()), content(dice, FILE_BYTES_MAX));
    let dir = bed.path(dice, &name);
    fs::create_dir(&dir)?;
    save(&dir.join("file"), &bytes)?;
    bed.dfs(&format!("rm -r /{name}"))?;
    ensure!(!dir.try_exists()?, "{} exists after its removal", dir.display());
    bed.dfs(&format!("trash restore /{name}"))?;
    expect_file(&bed.path(dice, &name).join("file"), &bytes)?;
    bed.dfs(&format!("rm -r /{name}")).map(drop)
}

fn locked_files(bed: &Bed, dice: &mut Dice) -> Result<()> {
    let (name, bytes) = (format!("locked-files/{:x}", dice.throw()), content(dice, FILE_BYTES_MAX));
    fs::write(bed.dir.join("locked.local"), &bytes)?;
    bed.dfs(&format!("put locked.local /{name}"))?;
    bed.dfs(&format!("retain lock /{name} --for=1h"))?;
    expect_refusal(remove(&bed.path(dice, &name)), "Operation not permitted")?;
    expect_file(&bed.path(dice, &name), &bytes)?;
    bed.dfs(&format!("retain unlock /{name}"))?;
    remove(&bed.path(dice, &name))
}

fn full_backups(bed: &Bed, dice: &mut Dice) -> Result<()> {
    let (bytes, extracted) = (content(dice, FILE_BYTES_MAX), format!("extracted-{:x}", dice.throw()));
    save(&bed.path(dice, "full-backups/file"), &bytes)?;
    bed.dfs("backup full create repository.toml --keep=1")?;
    bed.dfs("backup full verify repository.toml")?;
    bed.dfs(&format!("backup full extract repository.toml -i backup.key /full-backups/file {extracted}"))?;
    expect_file(&bed.dir.join(&extracted), &bytes)?;
    Ok(fs::remove_file(bed.dir.join(extracted))?)
}

/// Locked snapshots of the whole tree, oldest first, with the content that one file has in each.
struct Snapshots(VecDeque<(String, Vec<u8>)>);

impl Workload for Snapshots {
    fn name(&self) -> &str {
        "snapshots"
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(20)
    }

    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        let (name, bytes) = (format!("soak-{:x}", dice.throw()), content(dice, FILE_BYTES_MAX));
        save(&bed.path(dice, "snapshots/file"), &bytes)?;
        bed.dfs(&format!("snapshot create {name}"))?;
        self.0.push_back((name.clone(), bytes));
        bed.dfs(&format!("snapshot lock {name} --for=1h"))?;
        expect_refusal(bed.dfs(&format!("snapshot remove {name}")), "lock")?;
        for (oldest, _) in self.0.drain(..self.0.len().saturating_sub(SNAPSHOTS_KEPT)) {
            bed.dfs(&format!("snapshot unlock {oldest}"))?;
            bed.dfs(&format!("snapshot remove {oldest}"))?;
        }
        self.verify(bed)
    }

    fn verify(&self, bed: &Bed) -> Result<()> {
        for (name, bytes) in &self.0 {
            let path = format!(".snapshots/{name}/snapshots/file");
            bed.cluster.mounts().iter().try_for_each(|mount| expect_file(&mount.join(&path), bytes))?;
        }
        Ok(())
    }
}
