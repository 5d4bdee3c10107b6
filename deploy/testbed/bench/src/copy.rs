//! `cargo xtask bench copy`: `dfs put`, `get`, `rm -r` and `sync` against `cp -r`, `rm -r` and `rsync -a` on a mount with
//! default options, and the peak memory of the `dfs` commands.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use dfs_cluster::{Cluster, Layout};
use serde_json::json;

use super::Place;
use crate::prerequisites;

const FILE_BYTES: usize = 2048;
const FILES_PER_DIRECTORY: u64 = 100;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    /// Number of 2 KiB files to copy and remove
    #[arg(long, default_value_t = 20_000)]
    files: u64,
    /// Number of empty files in the tree that is synchronised; use 1000000 for the memory limit
    #[arg(long, default_value_t = 100_000)]
    sync_files: u64,
    /// Also print the results as one JSON object
    #[arg(long)]
    json: bool,
}

struct Run {
    secs: f64,
    peak_kib: u64,
}

struct Row {
    name: &'static str,
    files: u64,
    dfs: Run,
    mount: Option<Run>,
}

pub fn run(options: &Options) -> Result<()> {
    prerequisites::install()?;
    let (program, dir) = options.place.take()?;
    let layout = Layout { mounts: vec![dir.join("mnt")], mount_options: Vec::new(), ..Layout::default() };
    let cluster = Cluster::up(&program, &dir.join("data"), layout)?;
    make_tree(&dir.join("small"), options.files, FILE_BYTES)?;
    make_tree(&dir.join("many"), options.sync_files, 0)?;
    let time = |program: &Path, args: &str| measure(&dir, &cluster.config(), program, args);
    let dfs = |args: &str| time(&program, args);
    let shell = |script: &str| {
        let (program, args) = script.split_once(' ').context("a command has arguments")?;
        let run = time(Path::new(program), args)?;
        // The mount stores the rest afterwards. That time is not counted, and must not slow the next row.
        fs::File::open(dir.join("mnt"))?.sync_all()?;
        anyhow::Ok(Some(run))
    };

    let mut rows = Vec::new();
    let mut row = |name, files, dfs, mount| rows.push(Row { name, files, dfs, mount });
    let (files, many) = (options.files, options.sync_files);
    row("put, cp -r", files, dfs("put small /put")?, shell("cp -r small mnt/copied")?);
    row("get, cp -r", files, dfs("get /put got")?, shell("cp -r mnt/put copied")?);
    row("rm -r, the mount's own tree", files, dfs("rm -r /put")?, shell("rm -r mnt/copied")?);
    dfs("put small /first")?;
    dfs("put small /second")?;
    row("rm -r, another client's tree", files, dfs("rm -r /first")?, shell("rm -r mnt/second")?);
    row("sync -a, first run", many, dfs("sync -a many/ dfs:/many")?, None);
    row("sync -a unchanged, rsync -a", many, dfs("sync -a many/ dfs:/many")?, shell("rsync -a many/ mnt/many")?);
    row("the same, with warm caches", many, dfs("sync -a many/ dfs:/many")?, shell("rsync -a many/ mnt/many")?);
    row("sync -a to the local disk", many, dfs("sync -a dfs:/many/ back")?, None);
    row("rm -r of that tree", many, dfs("rm -r /many")?, None);

    print(&rows, options.json);
    cluster.down()?;
    drop(cluster);
    fs::remove_dir_all(&dir)?;
    Ok(())
}

fn make_tree(root: &Path, files: u64, bytes: usize) -> Result<()> {
    fs::create_dir(root)?;
    for number in 0..files {
        let leaf = number / FILES_PER_DIRECTORY;
        let dir = root.join(format!("{}/{leaf}", leaf / FILES_PER_DIRECTORY));
        if number.is_multiple_of(FILES_PER_DIRECTORY) {
            fs::create_dir_all(&dir)?;
        }
        fs::write(dir.join(format!("file{number}")), vec![number as u8; bytes])?;
    }
    Ok(())
}

/// Runs a command in `dir` under GNU time, which reports its peak resident memory.
fn measure(dir: &Path, config: &Path, program: &Path, args: &str) -> Result<Run> {
    let mut command = Command::new("/usr/bin/time");
    command.args(["-f", "%M", "-o", "peak"]).arg(program).args(args.split(' '));
    command.current_dir(dir).env("DFS_CLUSTER", config).stdin(Stdio::null());
    let start = Instant::now();
    let output = command.output().context("cannot run /usr/bin/time; install the package `time`")?;
    let secs = start.elapsed().as_secs_f64();
    ensure!(output.status.success(), "{} {args}: {}", program.display(), String::from_utf8_lossy(&output.stderr));
    Ok(Run { secs, peak_kib: fs::read_to_string(dir.join("peak"))?.trim().parse()? })
}

fn print(rows: &[Row], as_json: bool) {
    println!("\n3 namenodes, 4 datanodes, replication 3, on one machine; a ratio above 1 favours dfs\n");
    println!("{:<30} {:>9} {:>9} {:>9} {:>6} {:>9}", "row", "files", "dfs /s", "mount /s", "ratio", "peak MiB");
    let mut objects = Vec::new();
    for Row { name, files, dfs, mount } in rows {
        let rate = |run: &Run| *files as f64 / run.secs;
        let (own, other, peak_mib) = (rate(dfs), mount.as_ref().map(rate), dfs.peak_kib >> 10);
        let ratio = other.map(|other| own / other);
        let shown = |value: Option<f64>, digits: usize| value.map_or("-".into(), |value| format!("{value:.digits$}"));
        println!("{name:<30} {files:>9} {own:>9.0} {:>9} {:>6} {peak_mib:>9}", shown(other, 0), shown(ratio, 2));
        objects.push(json!({
            "name": name,
            "files": files,
            "dfs_per_s": own,
            "mount_per_s": other,
            "ratio": ratio,
            "peak_bytes": dfs.peak_kib << 10,
        }));
    }
    if as_json {
        println!("{}", json!({ "schema": 1, "rows": objects }));
    }
}
