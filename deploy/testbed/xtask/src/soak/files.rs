//! A fixed number of files that one client changes, and that all clients compare with a copy in memory.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::Dice;

use super::Workload;
use super::bed::{BUCKET, Bed, RESTRICTED, content, expect_file, remove, save};

const FILES: usize = 24;

/// The first files never change, so that their data goes through every fault and background job of the run.
const UNCHANGED_FILES: usize = 4;

/// A new file is at most as long as one of these.
const SIZES: [u64; 6] = [1 << 10, 4 << 10, 16 << 10, 64 << 10, 128 << 10, 1 << 20];

const EDIT_BYTES_MAX: u64 = 32 << 10;

#[derive(Clone, Copy, Debug)]
enum Client {
    Mount(usize),
    S3,
    WebHdfs,
    /// The command line with a restricted key.
    Restricted,
}

/// Each directory with its writer, and the interval of its steps in milliseconds.
fn directories(bed: &Bed) -> Vec<(String, Client, u64)> {
    let count = bed.cluster.mounts().len();
    // Together the mounts take three steps a second, whatever their number.
    let interval_ms = 1000 * count as u64 / 3;
    let mounts = (0..count).map(|index| (format!("mount-{}", index + 1), Client::Mount(index), interval_ms));
    let others = [
        ("s3".to_owned(), Client::S3, 2000),
        ("webhdfs".to_owned(), Client::WebHdfs, 2000),
        ("erasure-coded".to_owned(), Client::Restricted, 8000),
    ];
    mounts.chain(others).collect()
}

struct Files {
    name: String,
    writer: Client,
    interval: Duration,
    /// `None` after a failed change, which leaves the content unknown.
    expected: Vec<Option<Vec<u8>>>,
}

pub fn prepare(bed: &Bed, dice: &mut Dice) -> Result<Vec<Box<dyn Workload>>> {
    let mut workloads: Vec<Box<dyn Workload>> = Vec::new();
    for (name, writer, interval_ms) in directories(bed) {
        bed.dfs(&format!("mkdir /{BUCKET}/{name}"))?;
        let mut files = Files { name, writer, interval: Duration::from_millis(interval_ms), expected: Vec::new() };
        for index in 0..FILES {
            let bytes = files.replace(bed, &files.key(index), dice)?;
            files.expected.push(Some(bytes));
        }
        workloads.push(Box::new(files));
    }
    bed.dfs(&format!("policy set /{BUCKET}/erasure-coded --ec=2+2 --after=0s"))?;
    Ok(workloads)
}

impl Workload for Files {
    fn name(&self) -> &str {
        &self.name
    }

    fn interval(&self) -> Duration {
        self.interval
    }

    fn step(&mut self, bed: &Bed, dice: &mut Dice) -> Result<()> {
        let index = dice.between(UNCHANGED_FILES as u64, FILES as u64 - 1) as usize;
        let (key, old) = (self.key(index), self.expected[index].take());
        self.expected[index] = Some(self.change(bed, &key, old, dice).with_context(|| format!("change {key}"))?);
        // Another reader recalls the writer's delegation, so most steps leave it in place.
        let reader = if dice.one_in(4) { dice.pick(&directories(bed)).1 } else { self.writer };
        self.compare(bed, index, reader)?;
        self.compare(bed, dice.between(0, FILES as u64 - 1) as usize, reader)
    }

    fn verify(&self, bed: &Bed) -> Result<()> {
        directories(bed)
            .iter()
            .try_for_each(|(_, reader, _)| (0..FILES).try_for_each(|at| self.compare(bed, at, *reader)))?;
        let count = fs::read_dir(on_mount(bed, 0, &self.name))?.count();
        ensure!(count == FILES, "the directory has {count} entries instead of {FILES}");
        Ok(())
    }
}

impl Files {
    fn key(&self, index: usize) -> String {
        format!("{}/{index}", self.name)
    }

    /// The local file for uploads and downloads.
    fn local(&self) -> String {
        format!("{}.local", self.name)
    }

    /// Returns the new content.
    fn change(&self, bed: &Bed, key: &str, old: Option<Vec<u8>>, dice: &mut Dice) -> Result<Vec<u8>> {
        match (old, self.writer, dice.between(0, 5)) {
            (Some(old), Client::Mount(mount), 0..=3) => edit(&on_mount(bed, mount, key), old, dice),
            (Some(old), Client::WebHdfs, 0..=1) => {
                let added = content(dice, EDIT_BYTES_MAX);
                fs::write(bed.dir.join(self.local()), &added)?;
                bed.run(bed.webhdfs(key, "APPEND").args(["-X", "POST", "-T", &self.local()]))?;
                Ok([old, added].concat())
            }
            (Some(_), _, 4) => {
                self.remove(bed, key)?;
                ensure!(!bed.path(dice, BUCKET).join(key).try_exists()?, "the file exists after its removal");
                self.replace(bed, key, dice)
            }
            _ => self.replace(bed, key, dice),
        }
    }

    fn replace(&self, bed: &Bed, key: &str, dice: &mut Dice) -> Result<Vec<u8>> {
        let max_bytes = *dice.pick(&SIZES);
        let (bytes, local) = (content(dice, max_bytes), self.local());
        fs::write(bed.dir.join(&local), &bytes)?;
        match self.writer {
            Client::Mount(mount) => save(&on_mount(bed, mount, key), &bytes),
            Client::S3 if dice.one_in(4) => multipart_upload(bed, key, &local),
            Client::S3 => bed.run(bed.s3(key).args(["-T", &local])).map(drop),
            Client::WebHdfs => bed.run(bed.webhdfs(key, "CREATE&overwrite=true").args(["-T", &local])).map(drop),
            Client::Restricted => bed.dfs(&format!("{RESTRICTED} put -f {local} /{key}")).map(drop),
        }?;
        Ok(bytes)
    }

    fn remove(&self, bed: &Bed, key: &str) -> Result<()> {
        match self.writer {
            Client::Mount(mount) => remove(&on_mount(bed, mount, key)),
            Client::S3 => bed.run(bed.s3(key).args(["-X", "DELETE"])).map(drop),
            Client::WebHdfs => bed.run(bed.webhdfs(key, "DELETE").args(["-X", "DELETE"])).map(drop),
            Client::Restricted => bed.dfs(&format!("{RESTRICTED} rm /{key}")).map(drop),
        }
    }

    fn compare(&self, bed: &Bed, index: usize, reader: Client) -> Result<()> {
        let Some(expected) = &self.expected[index] else { return Ok(()) };
        let (key, local) = (self.key(index), self.local());
        // The last upload must not pass for a download.
        fs::write(bed.dir.join(&local), "")?;
        let downloaded = match reader {
            Client::Mount(mount) => return expect_file(&on_mount(bed, mount, &key), expected),
            Client::S3 => bed.run(bed.s3(&key).args(["-o", &local])),
            Client::WebHdfs => bed.run(bed.webhdfs(&key, "OPEN").args(["-o", &local])),
            Client::Restricted => bed.dfs(&format!("{RESTRICTED} get -f /{key} {local}")),
        };
        let compared = downloaded.and_then(|_| expect_file(&bed.dir.join(local), expected));
        compared.with_context(|| format!("download {key} with the client {reader:?}"))
    }
}

fn on_mount(bed: &Bed, mount: usize, key: &str) -> PathBuf {
    bed.cluster.mount(mount).join(BUCKET).join(key)
}

/// Truncates, overwrites or appends, and returns the new content.
fn edit(path: &Path, mut bytes: Vec<u8>, dice: &mut Dice) -> Result<Vec<u8>> {
    let appends = dice.one_in(3);
    let mut file = File::options().write(true).append(appends).open(path)?;
    // An offset beyond the end leaves a hole.
    let (offset, new) = (dice.between(1, bytes.len() as u64 + 4096) as usize, content(dice, EDIT_BYTES_MAX));
    if appends {
        file.write_all(&new)?;
        bytes.extend(new);
    } else if dice.one_in(3) {
        file.set_len(offset as u64)?;
        bytes.resize(offset, 0);
    } else {
        file.write_all_at(&new, offset as u64)?;
        bytes.resize(bytes.len().max(offset + new.len()), 0);
        bytes[offset..][..new.len()].copy_from_slice(&new);
    }
    file.sync_all()?;
    Ok(bytes)
}

fn multipart_upload(bed: &Bed, key: &str, local: &str) -> Result<()> {
    let started = bed.run(bed.s3(&format!("{key}?uploads=")).args(["-X", "POST"]))?;
    let id = started.split_once("<UploadId>").and_then(|(_, rest)| rest.split('<').next());
    let id = id.with_context(|| format!("no upload ID in {started}"))?;
    let headers = bed.run(bed.s3(&format!("{key}?partNumber=1&uploadId={id}")).args(["-i", "-T", local]))?;
    let etag = headers.lines().find_map(|line| line.strip_prefix("etag: ")).context("the part has no ETag")?;
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
    let body = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    let reply = bed.run(bed.s3(&format!("{key}?uploadId={id}")).args(["-H", "content-type: text/xml", "-d", &body]))?;
    ensure!(!reply.contains("<Error>"), "{reply}");
    Ok(())
}
