//! `cargo xtask bench commands`: the time of each data command, of the gateways and of the Python package, from a near
//! and from a distant client.

mod input;
mod machine;
mod steps;

use std::ffi::OsString;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::value_parser;
use dfs_cluster::{Cluster, Layout};
use xtask::server::{S3Key, Server};

use self::input::{Kind, Sizes, Variables};
use self::machine::Machine;
use self::steps::{PRELUDE, STEPS, Step};
use super::{Place, Report, s3};
use crate::compat::{self, package};
use crate::run::output;

#[derive(clap::Args)]
pub struct Options {
    #[command(flatten)]
    place: Place,
    #[command(flatten)]
    report: Report,
    #[command(flatten)]
    sizes: Sizes,
    /// Run only the rows whose names start with one of these, such as `s3` or `dfs cat`
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    only: Vec<String>,
    /// Use only these inputs
    #[arg(long, value_delimiter = ',', default_value = "small,tree,large")]
    inputs: Vec<Kind>,
    /// Round-trip time of the distant client, in milliseconds
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=1000))]
    round_trip_ms: u64,
    /// Number of runs of each step; the table has the median
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u64).range(1..))]
    rounds: u64,
    /// Use this libdfs_python.so instead of building one
    #[arg(long, value_name = "FILE")]
    extension: Option<PathBuf>,
}

/// The last bytes of addresses that `dfs up` does not use.
const GATEWAY_HOST: u8 = 252;
const NEAR_HOST: u8 = 253;
const FAR_HOST: u8 = 254;

/// The gateway's flags and ports, and the variables that tell them to the steps.
const PORTS: [(&str, u16, &str); 3] =
    [("s3", 9000, "S3_PORT"), ("hdfs", 8020, "HDFS_PORT"), ("webhdfs", 9870, "WEBHDFS_PORT")];

const HDFS_SUPERUSER: &str = "hdfs";

/// For each line of a step.
const DEADLINE: &str = "600s";

/// The times of a step on one input, from the near and from the distant client.
type Times = [Duration; 2];

/// Runs the lines of the steps.
struct Shell {
    dir: PathBuf,
    key: S3Key,
    variables: Vec<(&'static str, OsString)>,
    near: Machine,
    far: Machine,
}

pub fn run(options: &Options) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "the benchmark needs root, for network namespaces");
    let steps = select(&options.only)?;
    let (program, dir) = options.place.take()?;
    let mut variables = install_clients(&steps, &dir, options.extension.as_deref())?;
    let layout = Layout { datanodes: 3, extra: vec!["--netns".to_owned()], ..Layout::default() };
    let cluster = Cluster::up(&program, &dir.join("dfs"), layout)?;
    cluster.run(["mkdir", "-p", "/buckets/bench"])?;
    let host = Machine::attach(&cluster, GATEWAY_HOST, Duration::ZERO)?;
    let gateway = start_gateway(&cluster, &program, &host, &dir)?;
    variables.extend([("DFS", program.into()), ("DFS_CLUSTER", cluster.config().into())]);
    variables.extend([("GATEWAY", host.addr.to_string().into()), ("HADOOP_USER_NAME", HDFS_SUPERUSER.into())]);
    variables.extend(PORTS.map(|(_, port, name)| (name, port.to_string().into())));
    let round_trip = Duration::from_millis(options.round_trip_ms);
    let shell = Shell {
        dir: dir.clone(),
        key: S3Key::add(&cluster)?,
        variables,
        near: Machine::attach(&cluster, NEAR_HOST, Duration::ZERO)?,
        far: Machine::attach(&cluster, FAR_HOST, round_trip)?,
    };
    let mut rows: Vec<_> = steps.iter().map(|step| (step.name, Vec::new())).collect();
    for &kind in &options.inputs {
        let input = input::create(&dir, kind, &options.sizes)?;
        shell.run(&input, "dfs rm -rf $DATA; store $DATA")?;
        // The distant client learns the link addresses of the datanodes.
        output(&mut shell.command(&shell.far, &input, "dfs tail -c 1 $DATA/$FIRST"))?;
        for (step, (name, cells)) in steps.iter().zip(&mut rows) {
            let times = shell.measure(step, &input, options.rounds);
            match &times {
                Ok(times) => eprintln!("  {name}, {}: {times:.2?}", kind.name()),
                Err(error) => eprintln!("  {name}, {}: failed: {error:#}", kind.name()),
            }
            cells.push(times.ok());
        }
    }
    let Sizes { files, small_kib, large_mib, seed } = options.sizes;
    options.report.print(&format!(
        "small: {small_kib} KiB; tree: {files} such files; large: {large_mib} MiB; seed {seed}\n\
         milliseconds, median of {} rounds; far: at a round trip of {round_trip:?}\n\
         trips: the time that the distance adds to the tree, in round trips\n{}",
        options.rounds,
        table(&options.inputs, &rows, round_trip)
    ))?;
    drop((shell, gateway, host));
    drop(cluster);
    ensure!(rows.iter().flat_map(|row| &row.1).all(Option::is_some), "a step failed; see {}", dir.display());
    Ok(fs::remove_dir_all(&dir)?)
}

fn select(only: &[String]) -> Result<Vec<&'static Step>> {
    for start in only {
        ensure!(STEPS.iter().any(|step| step.name.starts_with(start)), "no row's name starts with `{start}`");
    }
    Ok(STEPS.iter().filter(|step| only.is_empty() || only.iter().any(|start| step.name.starts_with(start))).collect())
}

/// Installs the clients that these steps call, and returns the variables that name them.
fn install_clients(steps: &[&Step], dir: &Path, extension: Option<&Path>) -> Result<Vec<(&'static str, OsString)>> {
    let calls = |start: &str| steps.iter().any(|step| step.run.starts_with(start));
    let mut variables = Vec::new();
    if calls("s3 ") {
        variables.push(("S5CMD", compat::s5cmd()?.into()));
    }
    if calls("fsspec ") {
        fs::write(dir.join("clients.py"), include_str!("commands/clients.py"))?;
        variables.push(("PYTHON", compat::hdfs_python()?.into()));
    }
    if calls("fsspec dfs ") {
        package::for_benchmark(&dir.join("site"), extension)?;
        variables.push(("PYTHONPATH", dir.join("site").into()));
    }
    Ok(variables)
}

fn start_gateway(cluster: &Cluster, program: &Path, host: &Machine, dir: &Path) -> Result<Server> {
    let addrs = PORTS.map(|(_, port, _)| SocketAddr::from((host.addr, port)));
    let [a, b, c, _] = host.addr.octets();
    let mut gateway = host.command(program);
    gateway.env("DFS_CLUSTER", cluster.config()).stdin(Stdio::null());
    gateway.args(["gateway", "--s3-plain-http", "--hdfs-superuser", HDFS_SUPERUSER]);
    gateway.args(PORTS.iter().zip(addrs).map(|((flag, ..), addr)| format!("--{flag}={addr}")));
    Server::start(gateway.arg(format!("--hdfs-allow={a}.{b}.{c}.0/24")), &dir.join("gateway.log"), &addrs)
}

impl Shell {
    fn command(&self, machine: &Machine, input: &Variables, line: &str) -> Command {
        let mut command = machine.command("timeout");
        command.args(["--verbose", DEADLINE, "bash", "-c", &format!("{PRELUDE}{line}")]).current_dir(&self.dir);
        s3::use_key(&mut command, &self.key.access, &self.key.secret);
        command.envs(self.variables.iter().cloned()).envs(input.iter().cloned());
        command
    }

    fn run(&self, input: &Variables, line: &str) -> Result<()> {
        finish(&mut self.command(&self.near, input, line), line)
    }

    fn measure(&self, step: &Step, input: &Variables, rounds: u64) -> Result<Times> {
        let median = |client: &Machine| {
            let mut times = (0..rounds).map(|_| self.time(client, step, input)).collect::<Result<Vec<_>>>()?;
            times.sort_unstable();
            anyhow::Ok(times[times.len() / 2])
        };
        Ok([median(&self.near)?, median(&self.far)?])
    }

    fn time(&self, client: &Machine, step: &Step, input: &Variables) -> Result<Duration> {
        self.run(input, &format!(r#"rm -rf "$BACK" out seconds; dfs rm -rf $NEW $NEW.old; {}"#, step.prepare))?;
        let (out, mut command) = (self.dir.join("out"), self.command(client, input, step.run));
        command.stdout(File::create(&out)?);
        rustix::fs::syncfs(File::open(&self.dir)?)?;
        let start = Instant::now();
        finish(&mut command, step.run)?;
        let elapsed = start.elapsed();
        finish(self.command(&self.near, input, step.check).stdin(File::open(&out)?), step.check)
            .context("wrong result")?;
        // A Python client reports its own time.
        match fs::read_to_string(self.dir.join("seconds")) {
            Ok(seconds) => Ok(Duration::try_from_secs_f64(seconds.parse()?)?),
            Err(_) => Ok(elapsed),
        }
    }
}

/// Its error quotes only `line`, without the prelude.
fn finish(command: &mut Command, line: &str) -> Result<()> {
    let ended = command.output()?;
    let said = [ended.stdout, ended.stderr].concat();
    ensure!(ended.status.success(), "`{line}`: {}: {}", ended.status, String::from_utf8_lossy(&said).trim());
    Ok(())
}

/// Each row has one cell for each input, which is `None` if the step failed.
fn table(inputs: &[Kind], rows: &[(&str, Vec<Option<Times>>)], round_trip: Duration) -> String {
    let line = |name: &str, cells: Vec<String>| {
        cells.iter().fold(format!("{name:<20}"), |line, cell| format!("{line} {cell:>7}")) + "\n"
    };
    let tree = inputs.iter().position(|kind| *kind == Kind::Tree);
    let titles = inputs.iter().flat_map(|kind| [kind.name(), "far"]).chain(tree.map(|_| "trips"));
    let mut text = line("", titles.map(str::to_owned).collect());
    for (name, cells) in rows {
        let times =
            cells.iter().flat_map(|cell| [0, 1].map(|client| cell.map(|times| times[client].as_secs_f64() * 1e3)));
        let trips = tree.map(|at| cells[at].map(|[near, far]| far.saturating_sub(near).div_duration_f64(round_trip)));
        let shown =
            times.chain(trips).map(|figure| figure.map_or("failed".to_owned(), |figure| format!("{figure:.0}")));
        text += &line(name, shown.collect());
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_are_the_time_that_the_distance_adds_to_the_tree() {
        let times = |near, far| Some([near, far].map(Duration::from_millis));
        let rows = [("a", vec![times(5, 45), times(100, 300)]), ("b", vec![times(1, 2), None])];
        let text = table(&[Kind::Small, Kind::Tree], &rows, Duration::from_millis(20));
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words.join(" "), "small far tree far trips a 5 45 100 300 10 b 1 2 failed failed failed");
    }

    #[test]
    fn rows_are_selected_by_the_start_of_their_names() {
        let names = |start: &str| {
            select(&[start.to_owned()]).map(|steps| steps.iter().map(|step| step.name).collect::<Vec<_>>())
        };
        assert_eq!(names("hdfs g").unwrap(), ["hdfs get"]);
        assert!(names("get").is_err());
    }
}
