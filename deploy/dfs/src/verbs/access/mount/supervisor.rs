//! The mount process: it takes the signals, and runs the workers that serve the mount.

use std::ffi::OsString;
use std::fs;
use std::path::Path;

use dfs_cli::context::Context;
use dfs_cli::error::{Exit, Failure, Result};
use dfs_cli::global::Color;
use dfs_cli::role;

use super::{Args, command_line, mount_failed, session_folder};

pub async fn run(context: &Context, args: &Args, cluster: &Path) -> Result {
    if args.detached {
        // Leave the working directory, so that its file system can be unmounted.
        std::env::set_current_dir("/").map_err(|error| Failure::local(Path::new("/"), &error))?;
    }
    let stop = if args.detached { role::detached_stop_signal()? } else { role::stop_signal()? };
    // The worker prints the mount's errors.
    let global = &context.global;
    let flags = [
        (global.json, "--json"),
        (global.quiet, "--quiet"),
        (global.verbose, "--verbose"),
        (global.color == Color::Always, "--color=always"),
        (global.color == Color::Never, "--color=never"),
    ];
    let flags = flags.into_iter().filter(|(is_set, _)| *is_set).map(|(_, flag)| OsString::from(flag));
    let mode: &[&str] = if args.detached { &["--worker", "--detached"] } else { &["--worker"] };
    let arguments = flags.chain(command_line(context, args, cluster, mode, &args.dir)).collect();
    let ended = dfs_fuse::supervise(arguments, session_folder(), args.detached, stop).await;
    if let Some(path) = &args.pid_file
        && fs::read_to_string(path).is_ok_and(|pid| pid.trim() == std::process::id().to_string())
    {
        // This is best effort: readers check whether the process in a stale file still exists.
        let _ = fs::remove_file(path);
    }
    match ended.map_err(|error| mount_failed(&args.dir, &error))? {
        0 => Ok(()),
        code => Err(Failure::silent(Exit::Code(code))),
    }
}
