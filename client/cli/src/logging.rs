//! The log: warnings of a command, everything of note of a role, on stderr.

use std::io;

use tracing_subscriber::EnvFilter;

use crate::error::{Failure, Result};
use crate::global::Global;

/// Installs the subscriber. A role's log goes to a file that others read, so its lines carry the time;
/// a command's go to somebody who sees them at once.
pub fn start(global: &Global, role: bool) -> Result {
    let default = if role { "info" } else { "warn" };
    let text = global.log.as_deref().unwrap_or(default);
    let filter = EnvFilter::try_new(text).map_err(|error| {
        Failure::usage(format!("--log `{text}`: {error}")).hint("for example --log dfs_client=debug,warn")
    })?;
    let colour = global.color.applies_to(&io::stderr());
    // A failed write must not be reported on stderr: that panics when the terminal has closed, before a mount has stored.
    let lines = tracing_subscriber::fmt()
        .log_internal_errors(false)
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(colour);
    if role {
        lines.init()
    } else {
        lines.without_time().init()
    }
    Ok(())
}
