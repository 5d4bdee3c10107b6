//! Workloads that each use one feature in a directory of their own in every metadata group, and check its effect.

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
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};

use super::Workload;
use super::bed::{
    BUCKET, Bed, DEADLINE, RESTRICTED, content, expect_bytes, expect_file, expect_refusal, remove, save, sync_parent,
};

const USERS: [u32; 2] = [61_001, 61_002];
const FILE_BYTES_MAX: u64 = 16 << 10;
const SNAPSHOTS_KEPT: usize = 2;

#[derive(Clone, Copy)]
struct Feature {
    name: &'static str,
    /// For one group. A step visits every group, so more groups lengthen the interval instead of adding load.
    interval_s: u64,
    /// Takes the feature's directory in one group.
    step: fn(&Bed, &mut Dice, &str) -> Result<()>,
}

const FEATURES: [Feature; 8] = [
    Feature { name: "trees", interval_s: 8, step: trees },
    Feature { name: "shared-files", interval_s: 8, step: shared_files },
    Feature { name: "acls", interval_s: 10, step: acls },
    Feature { name: "quotas", interval_s: 20, step: quotas },
    Feature { name: "keys", interval_s: 20, step: keys },
    Feature { name: "trash", interval_s: 20, step: trash },
    Feature { name: "locked-files", interval_s: 20, step: locked_files },
    Feature { name: "attributes", interval_s: 2, step: attributes },
];

impl Workload for Feature {
    fn name(&self) -> &str {
        self.name
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(self.interval_s)
    }

    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        for dir in in_each_group(bed, self.name) {
            (self.step)(bed, dice, &dir).with_context(|| format!("in /{dir}"))?;
        }
        Ok(())
    }
}

fn in_each_group(bed: &Bed, path: &str) -> Vec<String> {
    bed.size.groups().iter().map(|group| format!("{}/{path}", group.dir())).collect()
}

pub fn prepare(bed: &Bed) -> Result<Vec<Box<dyn Workload>>> {
    let mut workloads: Vec<Box<dyn Workload>> = vec![Box::new(Snapshots(VecDeque::new())), Box::new(FullBackups)];
    for feature in FEATURES {
        workloads.push(Box::new(Feature { interval_s: feature.interval_s * u64::from(bed.size.groups), ..feature }));
    }
    for dir in workloads.iter().flat_map(|workload| in_each_group(bed, workload.name())) {
        bed.dfs(&format!("mkdir /{dir}"))?;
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
    ] {
        bed.dfs(command)?;
    }
    for dir in in_each_group(bed, "quotas") {
        bed.dfs(&format!("mkdir /{dir}/tree /{dir}/owner"))?;
        bed.dfs(&format!("chmod 777 /{dir}/tree /{dir}/owner"))?;
        bed.dfs(&format!("quota set /{dir}/tree --bytes=256K"))?;
        bed.dfs(&format!("quota set /{dir}/owner --each-user --bytes=256K"))?;
    }
    // This quota is never reached, but makes the namenodes count the small files. It cannot be above a junction.
    let counted = if bed.size.groups == 1 { "buckets" } else { BUCKET };
    bed.dfs(&format!("quota set /{counted} --bytes=10G --files=1M"))?;
    bed.dfs(&format!("quota set /{counted} --count-owners"))?;
    Ok(workloads)
}

/// Writes a tree with new names and without syncs, renames it, reads it and removes it.
fn trees(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    let name = format!("{dir}/{:x}", dice.throw());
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
fn shared_files(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    const INCREMENTS: u8 = 2;
    let name = format!("{dir}/file");
    save(&bed.path(dice, &name), &[0])?;
    let (mut writers, mut expected) = (Vec::new(), vec![0]);
    for mount in bed.cluster.mounts() {
        let (offset, bytes) = (expected.len() as u64, content(dice, FILE_BYTES_MAX));
        expected[0] += INCREMENTS;
        expected.extend(&bytes);
        writers.push((File::options().read(true).write(true).open(mount.join(&name))?, offset, bytes));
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
fn acls(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    let name = format!("{dir}/file");
    save(&bed.path(dice, &name), b"text")?;
    for [allowed, denied] in [USERS, [USERS[1], USERS[0]]] {
        setxattr(bed.path(dice, &name), acl::ACCESS, &acl::shared_with(allowed), XattrFlags::empty())?;
        let mut read = |uid| as_user(bed, uid, r#"cat "$0""#, &bed.path(dice, &name));
        expect_bytes(read(allowed)?.as_bytes(), b"text")?;
        expect_refusal(read(denied), "Permission denied")?;
    }
    Ok(())
}

/// The first write needs the quota that the previous step released.
fn quotas(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    for name in ["tree/file", "owner/file"] {
        let path = bed.path(dice, dir).join(name);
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

fn keys(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    let text = dice.throw().to_string();
    save(&bed.path(dice, dir).join("file"), text.as_bytes())?;
    expect_refusal(bed.dfs(&format!("{RESTRICTED} cat /{dir}/file")), "exit status: 3")?;
    expect_refusal(bed.dfs(&format!("--cluster=data/reader rm /{dir}/file")), "read-only")?;
    expect_bytes(bed.dfs(&format!("--cluster=data/reader cat /{dir}/file"))?.as_bytes(), text.as_bytes())
}

fn trash(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    let (name, bytes) = (format!("{dir}/{:x}", dice.throw()), content(dice, FILE_BYTES_MAX));
    let path = bed.path(dice, &name);
    fs::create_dir(&path)?;
    save(&path.join("file"), &bytes)?;
    bed.dfs(&format!("rm -r /{name}"))?;
    ensure!(!path.try_exists()?, "{} exists after its removal", path.display());
    bed.dfs(&format!("trash restore /{name}"))?;
    expect_file(&bed.path(dice, &name).join("file"), &bytes)?;
    bed.dfs(&format!("rm -r /{name}")).map(drop)
}

fn locked_files(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    let (name, bytes) = (format!("{dir}/{:x}", dice.throw()), content(dice, FILE_BYTES_MAX));
    fs::write(bed.dir.join("locked.local"), &bytes)?;
    bed.dfs(&format!("put locked.local /{name}"))?;
    bed.dfs(&format!("retain lock /{name} --for=1h"))?;
    expect_refusal(remove(&bed.path(dice, &name)), "Operation not permitted")?;
    expect_file(&bed.path(dice, &name), &bytes)?;
    bed.dfs(&format!("retain unlock /{name}"))?;
    remove(&bed.path(dice, &name))
}

/// Rewrites a large extended attribute. At little processor cost, this adds 180 kB a second to each group's Raft log and
/// state, so that their memtables reach their limits in minutes instead of hours.
fn attributes(bed: &Bed, dice: &mut Dice, dir: &str) -> Result<()> {
    const NAME: &str = "user.soak";
    const VALUE_BYTES: usize = 60_000;
    let (name, mut mounts) = (format!("{dir}/file"), bed.cluster.mounts().to_vec());
    dice.shuffle(&mut mounts);
    let (writer, reader) = (mounts[0].join(&name), mounts[1].join(&name));
    if !writer.try_exists()? {
        save(&writer, b"text")?;
    }
    let mut found = vec![0_u8; VALUE_BYTES];
    // The interval grows with the number of groups, but the rate in each group must stay the same.
    for _ in 0..6 * bed.size.groups {
        let value = dice.throw().to_le_bytes().repeat(VALUE_BYTES / 8);
        setxattr(&writer, NAME, &value, XattrFlags::empty())?;
        let len = getxattr(&reader, NAME, &mut found[..])?;
        expect_bytes(&found[..len], &value)?;
    }
    // The value would otherwise count towards the measured size of the metadata.
    removexattr(&writer, NAME)?;
    Ok(File::open(writer)?.sync_all()?)
}

/// Uploads the data set before the run, so that the backups during the run are incremental.
pub fn first_full_backup(bed: &Bed) -> Result<()> {
    // This allows for a machine that copies only 4 MiB a second.
    let deadline = DEADLINE + Duration::from_secs(u64::from(bed.size.data_mib) / 4);
    bed.run_within(&mut bed.cluster.dfs(["backup", "full", "create", "repository.toml"]), deadline).map(drop)
}

/// Backs up the whole cluster, and extracts one file of each group.
struct FullBackups;

impl Workload for FullBackups {
    fn name(&self) -> &str {
        "full-backups"
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(60)
    }

    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        let (bytes, paths) = (content(dice, FILE_BYTES_MAX), in_each_group(bed, "full-backups/file"));
        paths.iter().try_for_each(|path| save(&bed.path(dice, path), &bytes))?;
        bed.dfs("backup full create repository.toml --keep=1 --allow-late")?;
        bed.dfs("backup full verify repository.toml")?;
        for path in paths {
            let extracted = format!("extracted-{:x}", dice.throw());
            bed.dfs(&format!("backup full extract repository.toml -i backup.key /{path} {extracted}"))?;
            expect_file(&bed.dir.join(&extracted), &bytes)?;
            fs::remove_file(bed.dir.join(extracted))?;
        }
        Ok(())
    }
}

/// Locked snapshots of the whole tree, oldest first, with the content that one file per group has in each.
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
        in_each_group(bed, "snapshots/file").iter().try_for_each(|path| save(&bed.path(dice, path), &bytes))?;
        bed.dfs(&format!("snapshot create {name} --allow-late"))?;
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
            for file in in_each_group(bed, "snapshots/file") {
                let path = format!(".snapshots/{name}/{file}");
                bed.cluster.mounts().iter().try_for_each(|mount| expect_file(&mount.join(&path), bytes))?;
            }
        }
        Ok(())
    }
}
