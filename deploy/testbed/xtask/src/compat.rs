//! `cargo xtask compat`: third-party programs and their test suites, against the gateways and a mount of a local
//! cluster.

mod applications;
mod bed;
mod clients;
mod csi;
mod curl;
mod hadoop;
pub mod java;
pub mod package;
mod s3;
mod shares;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use self::Suite::{Alone, Failover, Shared};
use self::bed::Bed;
pub use self::clients::hdfs_python;
use crate::run::{must, program, target_dir, workspace};
use crate::{loopback, prerequisites, tools};

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Run only the named suite; can be repeated
    #[arg(long, value_name = "NAME", value_parser = SUITES.map(|(name, ..)| name))]
    only: Vec<String>,
}

/// The function fails if a test fails, and returns the numbers of tests otherwise.
#[derive(Clone, Copy)]
enum Suite {
    /// Starts its own clusters. It gets the program and a directory.
    Alone(fn(&Path, &Path) -> Result<String>),
    /// Runs on the shared cluster.
    Shared(fn(&Bed) -> Result<String>),
    /// Stops nodes of the shared cluster, which then needs three namenodes.
    Failover(fn(&Bed) -> Result<String>),
}

/// pyenv and uv select this version in the checkout. h5py, cassandra-driver and the S3 connector have no later build.
const PYTHON_VERSION: &str = include_str!("../../../../.python-version");

pub const APPLICATIONS: &str = "deploy/testbed/compat/applications";
const CLIENTS: &str = "deploy/testbed/compat/hdfs";
const CSI: &str = "deploy/testbed/compat/csi";
const CURL: &str = "deploy/testbed/xtask/src/compat";
const HADOOP: &str = "deploy/testbed/compat/hadoop";
const PYTHON_PACKAGE: &str = "client/python";
const S3: &str = "deploy/testbed/compat/s3";
const SHARES: &str = "deploy/testbed/compat/shares";

/// Each with the directory of its files, and the numbers that it must report, because these suites skip tests silently
/// when something is missing.
const SUITES: [(&str, Suite, &str, &str); 28] = [
    (BASIC, Alone(curl::run), CURL, "2 passed"),
    ("hdfs-contract", Shared(hadoop::hdfs_contract), HADOOP, "276 passed, 3 skipped, 1 excluded"),
    ("webhdfs-contract", Shared(hadoop::webhdfs_contract), HADOOP, "186 passed, 3 skipped, 42 excluded"),
    ("hdfs-gateways", Shared(hadoop::gateways), HADOOP, "49 passed, 0 skipped, 0 excluded"),
    ("hdfs-outages", Shared(hadoop::outages), HADOOP, "4 passed, 0 skipped, 0 excluded"),
    ("hdfs-shell", Shared(hadoop::shell), HADOOP, "94 passed, 0 skipped, 0 excluded"),
    ("hdfs-clients", Shared(clients::run), CLIENTS, "23 passed, 0 skipped, 0 excluded"),
    ("kerberos", Shared(hadoop::kerberos), HADOOP, "28 passed, 0 skipped, 0 excluded"),
    ("kerberos-failover", Shared(hadoop::kerberos_failover), HADOOP, "4 passed, 0 skipped, 0 excluded"),
    ("kerberos-yarn", Shared(hadoop::kerberos_yarn), HADOOP, "1 passed, 0 skipped, 0 excluded"),
    ("s3a-contract", Shared(hadoop::s3a_contract), HADOOP, "195 passed, 4 skipped, 31 excluded"),
    ("mapreduce", Failover(hadoop::mapreduce), HADOOP, "2 passed, 0 skipped, 0 excluded"),
    ("distcp-diff", Shared(hadoop::distcp), HADOOP, "3 passed, 0 skipped, 0 excluded"),
    ("csi", Shared(csi::driver), CSI, "29 passed, 0 skipped"),
    ("csi-sanity", Shared(csi::sanity), CSI, "59 passed, 43 skipped"),
    ("python", Alone(package::short), PYTHON_PACKAGE, "292 passed, 0 skipped"),
    ("python-long", Alone(package::long), PYTHON_PACKAGE, "301 passed, 0 skipped"),
    ("python-libraries", Alone(package::libraries), PYTHON_PACKAGE, "11 passed, 0 skipped"),
    ("spark", Failover(applications::spark), APPLICATIONS, "12 passed"),
    ("flink", Failover(applications::flink), APPLICATIONS, "8 passed"),
    ("storm", Failover(applications::storm), APPLICATIONS, "4 passed"),
    ("hbase", Failover(applications::hbase), APPLICATIONS, "4 passed"),
    ("iceberg", Failover(applications::iceberg), APPLICATIONS, "2 passed"),
    ("servers", Failover(applications::servers), APPLICATIONS, "8 passed, 0 skipped"),
    ("shares", Failover(shares::run), SHARES, "35 passed, 0 skipped"),
    ("s3", Alone(s3::short), S3, "260 passed, 0 skipped"),
    ("s3-long", Alone(s3::long), S3, "27 passed, 0 skipped"),
    ("s3-defaults", Alone(s3::defaults), S3, "7 passed, 0 skipped"),
];

/// The suite of `cargo xtask test`. It needs neither root nor a download.
pub const BASIC: &str = "curl";

/// The suites that `cargo xtask test --all` adds, the longest first.
pub const SHORT: [&str; 6] = ["s3", "python", "csi", "hdfs-contract", "kerberos", "hdfs-clients"];

/// The suites that start the servers of HDFS, YARN, HBase, SMB or NFS, some of which listen on all interfaces.
/// They get their own cluster, in a network namespace. So does `csi`, which starts a cluster on the usual ports.
const ISOLATED: [&str; 7] = ["hdfs-shell", "kerberos-yarn", "mapreduce", "distcp-diff", "hbase", "shares", "csi"];

pub fn run(options: &Options) -> Result<()> {
    let only = &options.only;
    run_suites(&program(options.program.as_deref())?, |name| only.is_empty() || only.iter().any(|only| only == name))
}

pub fn names() -> impl Iterator<Item = &'static str> {
    SUITES.into_iter().map(|(name, ..)| name)
}

/// Where the files of a suite are.
pub fn directory(suite: &str) -> &'static str {
    SUITES.iter().find(|(name, ..)| *name == suite).expect("the suite exists").2
}

/// Runs ruff on the Python code, and mypy on the package.
pub fn lint() -> Result<()> {
    let python = python("lint", &sources().join("lint-requirements.txt"))?;
    package::lint(&python)?;
    let mut ruff = Command::new(python);
    ruff.args(["-m", "ruff", "check", "--no-cache", "compat", "cluster/tests/cluster/procedures/bin/systemctl"]);
    ruff.arg("cluster/tests/cluster/alerts.py");
    ruff.args(["cluster/tests/cluster/restarts.py", "kernel", "xtask/src/programs/parallel.py"]);
    ruff.args(["cluster/tests/cluster/accidents.py", "xtask/src/programs/lmdb_transfers.py", "bench/src"]);
    must(ruff.current_dir(workspace().join("deploy/testbed")))
}

fn run_suites(program: &Path, is_wanted: impl Fn(&str) -> bool) -> Result<()> {
    let wanted = SUITES.into_iter().filter(|(name, ..)| is_wanted(name));
    let (isolated, others): (Vec<_>, Vec<_>) = wanted.partition(|(name, ..)| ISOLATED.contains(name));
    let results = [
        (!others.is_empty()).then(|| run_on_cluster(program, "compat", &others)),
        (!isolated.is_empty()).then(|| loopback::inside(|| run_on_cluster(program, "compat-isolated", &isolated))),
    ];
    let errors: Vec<_> = results.into_iter().filter_map(|result| Some(format!("{:#}", result?.err()?))).collect();
    ensure!(errors.is_empty(), "{}", errors.join("; "));
    Ok(())
}

fn run_on_cluster(program: &Path, label: &str, suites: &[(&str, Suite, &str, &str)]) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("dfs-{label}-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    let namenodes = suites.iter().filter_map(|(_, suite, ..)| match suite {
        Alone(_) => None,
        Shared(_) => Some(1),
        Failover(_) => Some(3),
    });
    let bed = namenodes.max().map(|namenodes| Bed::start(program, &dir, namenodes)).transpose();
    let result = bed.and_then(|bed| {
        let mut failed = Vec::new();
        for &(name, suite, _, expected) in suites {
            let start = Instant::now();
            let counts = match suite {
                Alone(run) => run(program, &dir),
                Shared(run) | Failover(run) => run(bed.as_ref().expect("this suite has started the cluster")),
            };
            let checked = counts.and_then(|counts| {
                ensure!(counts == expected, "{counts}; expected {expected}");
                Ok(counts)
            });
            failed.extend(checked.is_err().then_some(name));
            let said = checked.unwrap_or_else(|error| format!("FAILED: {error:#}"));
            eprintln!("   {name:<20} {:>6.1} s  {said}", start.elapsed().as_secs_f64());
        }
        ensure!(failed.is_empty(), "these suites failed: {}", failed.join(", "));
        let Some(bed) = bed else { return Ok(()) };
        // The last replica of a recent write can lag, and fsck fails for that.
        bed.wait_healthy()?;
        bed.cluster.run(["fsck", "/"]).map(drop)
    });
    match &result {
        Ok(()) => fs::remove_dir_all(&dir)?,
        Err(_) => eprintln!("the logs are in {}", dir.display()),
    }
    result
}

pub fn sources() -> PathBuf {
    workspace().join("deploy/testbed/compat")
}

/// The numbers that a Java suite printed.
fn counts(log: &str) -> Result<String> {
    Ok(log.lines().find_map(|line| line.strip_prefix("result: ")).context("the suite printed no result")?.to_owned())
}

/// The numbers in the JUnit report of a pytest run that succeeded.
fn pytest_counts(report: &Path) -> Result<String> {
    let report = fs::read_to_string(report)?;
    let skipped = report.matches("<skipped ").count();
    Ok(format!("{} passed, {skipped} skipped", report.matches("<testcase ").count() - skipped))
}

/// The program on the `PATH`, or else that of conda-forge. Debian has no s5cmd.
pub fn s5cmd() -> Result<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    match std::env::split_paths(&path).map(|dir| dir.join("s5cmd")).find(|program| program.is_file()) {
        Some(program) => Ok(program),
        None => Ok(conda("s5cmd", &["s5cmd=2.3.0"])?.join("s5cmd")),
    }
}

/// The directory with the programs of these conda-forge packages.
pub fn conda(name: &str, packages: &[&str]) -> Result<PathBuf> {
    let _turn = tools::exclusively(name)?;
    dfs_cluster::conda::install(&target_dir()?.join("tools").join(name), packages)
}

/// Where to keep what was installed from a list of packages. A changed list gets another path.
fn installed(name: &str, list: &Path) -> Result<PathBuf> {
    let hash = blake3::hash(&fs::read(list).with_context(|| list.display().to_string())?).to_hex();
    let tools = target_dir()?.join("tools");
    fs::create_dir_all(&tools)?;
    Ok(tools.join(format!("{name}-{}", &hash[..12])))
}

/// The interpreter of a virtual environment that has the requirements. Debian's clients are installed too.
pub(crate) fn python(name: &str, requirements: &Path) -> Result<PathBuf> {
    prerequisites::install_for_gateway_clients()?;
    let venv = installed(&format!("{name}-{}", PYTHON_VERSION.trim()), requirements)?;
    let _turn = tools::exclusively(name)?;
    let (python, complete) = (venv.join("bin/python"), venv.join("complete"));
    if !complete.exists() {
        eprintln!("installing {name} with pip");
        must(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&venv).current_dir(workspace()))?;
        // Pip compiles the modules, because the tests write no bytecode and start many interpreters.
        must(Command::new(&python).args(["-m", "pip", "install", "--quiet", "-r"]).arg(requirements))?;
        fs::write(complete, "")?;
    }
    Ok(python)
}
