//! `cargo xtask tables`: generates the manual's tables of flags, settings and metrics.
//!
//! A comment above a table names its source:
//!
//! * `<!-- cargo xtask tables: flags COMMAND: HEADING, ... -->` takes these sections of the command's help.
//! * `<!-- cargo xtask tables: settings -->` takes the settings of `dfs config`.
//! * `<!-- cargo xtask tables: metrics PREFIX ... -->` takes the metrics of a running cluster that have these prefixes.

mod flags;
mod markdown;
mod metrics;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use dfs_proto::settings::Setting;

use crate::run::{program, workspace};
use markdown::Table;

#[derive(clap::Args)]
pub struct Options {
    /// Change nothing, and fail if a table is out of date
    #[arg(long)]
    check: bool,
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
}

pub fn run(options: &Options) -> Result<()> {
    let program = program(options.program.as_deref())?;
    if options.check {
        return check(&program);
    }
    for (page, text) in stale_pages(&program)? {
        fs::write(&page, text)?;
        println!("rewrote {}", page.display());
    }
    Ok(())
}

fn check(program: &Path) -> Result<()> {
    let stale = stale_pages(program)?;
    ensure!(stale.is_empty(), "run `cargo xtask tables` to update the tables in {:?}", stale.keys());
    Ok(())
}

/// The new text of each page that is out of date.
fn stale_pages(program: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let exported = metrics::exported(program).context("collect the metrics")?;
    let mut unlisted: BTreeSet<_> = exported.keys().collect();
    let mut generate = |source: &str| match source.split_once(' ').unwrap_or((source, "")) {
        ("flags", sections) => flags::table(program, sections),
        ("settings", "") => settings(),
        ("metrics", prefixes) => {
            let is_selected = |name: &str| prefixes.split(' ').any(|prefix| name.starts_with(prefix));
            unlisted.retain(|name| !is_selected(name));
            Ok(metrics::table(&exported, is_selected))
        }
        _ => bail!("the source must be flags, settings or metrics"),
    };
    let mut stale = BTreeMap::new();
    for entry in fs::read_dir(workspace().join("docs"))? {
        let page = entry?.path();
        if page.extension().is_some_and(|extension| extension == "md") {
            let old = fs::read_to_string(&page)?;
            let new = markdown::rewrite(&old, &mut generate).with_context(|| page.display().to_string())?;
            stale.extend((new != old).then_some((page, new)));
        }
    }
    ensure!(unlisted.is_empty(), "no table has a prefix of these metrics: {unlisted:?}");
    Ok(stale)
}

fn settings() -> Result<Table> {
    let row = |setting: Setting| {
        let refusal = setting.parse("?").err().unwrap_or_default();
        let (_, values) = refusal.split_once(" must be ").with_context(|| format!("no values in `{refusal}`"))?;
        let default = format!("`{}`", setting.format(setting.initial_value()));
        Ok(vec![format!("`{}`", setting.key()), values.to_owned(), default])
    };
    Ok(Table { columns: &["Setting", "Values", "Default"], rows: Setting::offered().map(row).collect::<Result<_>>()? })
}
