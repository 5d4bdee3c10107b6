//! `dfs namenode recover`: the last resort when a majority of the namenodes is lost.

use std::path::Path;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_cli::{role, units};
use serde_json::json;

use crate::service;

pub fn run(context: &Context, path: &Path, others_are_lost: bool) -> Result {
    let config = dfs_namenode::Config::load(path).map_err(|error| role::bad_config(path, &error))?;
    let failed = |error: anyhow::Error| {
        role::failed(&format!("cannot recover from {}", config.name), &error)
            .hint("the namenode must be stopped, and its data directory must be intact")
    };
    config.encryption.unlock(&config.data_dir).map_err(|error| Failure::failed(error.to_string()))?;
    let left = dfs_namenode::look(&config).map_err(failed)?;
    // Opening the stores creates files, which the namenode must be able to use.
    service::inherit_owner(path, &config.data_dir)?;
    let others = left.others.join(", ");
    if !others_are_lost {
        return Err(Failure::usage(format!(
            "recovery would make {} the only namenode and permanently remove {others}",
            config.name
        ))
        .cause(format!(
            "its log ends at entry {} ({}); any later changes would be lost",
            left.last_index,
            units::local_time(left.applied_at)
        ))
        .hint("if the others will never be started again, repeat the command with --others-are-lost"));
    }
    dfs_namenode::recover(&config).map_err(failed)?;
    service::inherit_owner(path, &config.data_dir)?;
    if context.out.json {
        return context
            .out
            .object(json!({"name": config.name, "given_up": left.others, "last_index": left.last_index}));
    }
    context.out.say(format!("{} is now the only namenode; never start {others} again", config.name))?;
    context.out.say(format!(
        "Next: start {}, run `dfs fsck` and `dfs safe-mode leave`, then add two namenodes with `dfs cluster add --namenode MACHINE`",
        config.name
    ))
}
