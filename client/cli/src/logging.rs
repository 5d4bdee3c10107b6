//! The log, on stderr. A command logs nothing unless `--log` or `DFS_LOG` asks for it.

mod repeats;
mod size_limit;

use std::io;
use std::sync::OnceLock;

use tracing_subscriber::EnvFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use self::repeats::Repeats;
use crate::error::{Failure, Result};
use crate::global::Global;

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Format {
    Text,
    Json,
}

/// The kind of process that writes the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Process {
    Command,
    /// A node, a gateway or another service.
    Role,
    /// A mount in the foreground. Programs can make a mount warn at any rate, so it limits repeated warnings.
    Mount,
    /// A mount whose stderr is its own log file. It also limits the size of that file.
    BackgroundMount,
}

static FORMAT: OnceLock<Format> = OnceLock::new();

/// The flag that gives a node or mount that this process starts the same log format.
pub fn format_flag() -> Option<&'static str> {
    (FORMAT.get() == Some(&Format::Json)).then_some("--log-format=json")
}

/// The default filter of nodes and mounts.
///
/// * openraft logs several errors per heartbeat while a peer is down. The namenode itself logs elections, unreachable
///   peers and every fatal Raft error.
/// * quinn warns about single packets that it discards.
/// * fuser logs an error when the kernel no longer waits for a reply, which is normal for interrupted requests.
/// * s3s logs every refused request as an error, some with their bodies. The gateway itself logs its faults.
const ROLE_FILTER: &str = "info,openraft=off,quinn_proto=error,fuser::reply=off,s3s=off";

/// Installs the subscriber. A role's log goes to a file that is read later, so its lines carry the time. A command's
/// log is seen at once.
pub fn start(global: &Global, process: Process) -> Result {
    let role = process != Process::Command;
    let default = if role { ROLE_FILTER } else { "off" };
    let text = global.log.as_deref().unwrap_or(default);
    let filter = EnvFilter::try_new(text).map_err(|error| {
        Failure::usage(format!("--log `{text}`: {error}")).hint("for example --log dfs_client=debug,warn")
    })?;
    let colour = global.color.applies_to(&io::stderr());
    let repeats = matches!(process, Process::Mount | Process::BackgroundMount).then(Repeats::default);
    let writer = move || {
        if process == Process::BackgroundMount {
            // The mount continues with a long log if it cannot shorten it.
            let _ = size_limit::enforce(io::stderr().lock());
        }
        io::stderr()
    };
    // A failed write must not be reported on stderr: that panics when the terminal has closed, before a mount has stored.
    let lines = tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(writer)
        .with_ansi(colour);
    if *FORMAT.get_or_init(|| global.log_format) == Format::Json {
        lines.with_ansi(false).json().flatten_event(true).with_current_span(false).finish().with(repeats).init()
    } else if role {
        lines.finish().with(repeats).init()
    } else {
        lines.without_time().init()
    }
    Ok(())
}
