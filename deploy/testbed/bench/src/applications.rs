//! PostgreSQL and Redis from Debian's packages, with their data on the measured file system.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dfs_cluster::fault::poll_until;

use super::rows::{Row, Rows, Unit, repeat_for};
use super::user::NOBODY;
use crate::run::output;

pub const ROWS: [&str; 2] = [PGBENCH, REDIS];
const PGBENCH: &str = "pgbench, 4 clients";
const REDIS: &str = "Redis everysec, 1 client";

/// pgbench's clients, and its scale: with fewer branches than clients they would wait for each other.
const CLIENTS: &str = "4";

const START: Duration = Duration::from_secs(60);

/// A database that is initialized once on the local disk, and copied for each measurement.
#[derive(Clone, Debug)]
pub struct Database {
    programs: PathBuf,
    template: PathBuf,
}

impl Database {
    pub fn create(template: &Path) -> Result<Database> {
        let versions = fs::read_dir("/usr/lib/postgresql").context("PostgreSQL is not installed")?;
        let programs = versions.filter_map(|version| Some(version.ok()?.path().join("bin")));
        let programs =
            programs.filter(|dir| dir.join("postgres").exists()).max().context("PostgreSQL is not installed")?;
        let database = Database { programs, template: template.to_owned() };
        fs::create_dir(template)?;
        std::os::unix::fs::chown(template, Some(NOBODY), Some(NOBODY))?;
        output(database.command("initdb").args(["--no-sync", "--auth=trust", "-D"]).arg(template))?;
        database.pgbench(template, &["--initialize", "--quiet", "--scale", CLIENTS])?;
        Ok(database)
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]).arg("--clear-groups");
        // The directories above the data may be closed to that user.
        command.args(["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]);
        command.arg(self.programs.join(program)).current_dir("/").env("LC_ALL", "C");
        command
    }

    /// Starts a server on `data`, runs pgbench and stops the server. Returns pgbench's output.
    fn pgbench(&self, data: &Path, arguments: &[&str]) -> Result<String> {
        let sockets = Sockets::create()?;
        let control = || {
            let mut command = self.command("pg_ctl");
            command.arg("--wait").arg("-D").arg(data);
            command
        };
        let options = format!("-c listen_addresses= -k {}", sockets.0.display());
        let log = sockets.0.join("log");
        output(control().args(["start", "-o", &options, "-l"]).arg(&log))
            .with_context(|| fs::read_to_string(&log).unwrap_or_default())?;
        let report = output(self.command("pgbench").arg("-h").arg(&sockets.0).args(arguments).arg("postgres"));
        output(control().args(["stop", "--mode=fast"]))?;
        report
    }
}

/// A local directory for Unix sockets, whose paths must be short.
struct Sockets(PathBuf);

impl Sockets {
    fn create() -> Result<Sockets> {
        let dir = std::env::temp_dir().join(format!("dfs-bench-{}", std::process::id()));
        fs::create_dir(&dir)?;
        std::os::unix::fs::chown(&dir, Some(NOBODY), Some(NOBODY))?;
        Ok(Sockets(dir))
    }
}

impl Drop for Sockets {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Rows {
    pub(super) fn pgbench(&mut self, dir: &Path, database: &Database, duration: Duration) -> Result<()> {
        let data = dir.join("postgresql");
        output(Command::new("cp").args(["-r", "--preserve=mode,ownership"]).arg(&database.template).arg(&data))?;
        super::rows::drop_caches();
        let report = database.pgbench(&data, &["--client", CLIENTS, "--time", &duration.as_secs().to_string()])?;
        let value = transactions_per_second(&report).with_context(|| format!("pgbench reported no rate:\n{report}"))?;
        self.push(Row::new(PGBENCH, value, Unit::PerSecond));
        Ok(())
    }

    pub(super) fn redis(&mut self, dir: &Path, duration: Duration) -> Result<()> {
        let sockets = Sockets::create()?;
        let socket = sockets.0.join("redis");
        let mut command = Command::new("redis-server");
        command.args(["--port", "0", "--save", "", "--appendonly", "yes", "--appendfsync", "everysec"]);
        command.args(["--auto-aof-rewrite-percentage", "0", "--dir"]).arg(dir).arg("--unixsocket").arg(&socket);
        let _server = Killed(command.stdin(Stdio::null()).stdout(Stdio::null()).spawn().context("redis-server")?);
        poll_until(START, "Redis listens", || Ok(UnixStream::connect(&socket).is_ok()))?;
        let (mut stream, mut reply) = (BufReader::new(UnixStream::connect(&socket)?), String::new());
        let mut set = |n: u64| {
            stream.get_mut().write_all(format!("SET key:{n} {n:0100}\r\n").as_bytes())?;
            reply.clear();
            stream.read_line(&mut reply)?;
            ensure!(reply == "+OK\r\n", "Redis answered {reply:?}");
            Ok(())
        };
        // The first reply comes when the server has created its files.
        set(0)?;
        self.counted(REDIS, || repeat_for(duration, set))
    }
}

fn transactions_per_second(report: &str) -> Option<f64> {
    report.lines().find_map(|line| line.strip_prefix("tps = ")?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_is_read_from_the_report_of_pgbench() {
        let report = "latency average = 4.0 ms\ntps = 1003.5 (without initial connection time)\n";
        assert_eq!(transactions_per_second(report), Some(1003.5));
        assert_eq!(transactions_per_second("pgbench: error: connection failed"), None);
    }
}
