//! Runs the steps of `dfs fsck /`, and saves their findings for `--resume`.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use dfs_cli::context::Context;
use dfs_cli::error::{Failure, Result};
use dfs_client::Dfs;
use dfs_client::api::check::Check;
use dfs_client::api::groups::group_of;
use dfs_proto::msg::admin::FsckReport;
use dfs_proto::version::PROGRAM;
use dfs_rpc::small_file::{self, Owner};

/// A check that takes less time needs one request, and sees one moment.
const BUDGET_MS: u32 = 5000;

pub async fn check(context: &Context, dfs: &Dfs, dir: Option<&Path>) -> Result<FsckReport> {
    let config = context.config()?;
    let file = dir.map(|dir| dir.join(format!("fsck-{}-g{}-{PROGRAM}.json", config.cluster, group_of(&config))));
    let mut check = Check::default();
    if let Some(file) = &file {
        check = load(file).map_err(|error| Failure::local(file, &error))?;
    }
    loop {
        if let Some(file) = &file {
            save(file, &check).map_err(|error| Failure::local(file, &error))?;
        }
        if check.done > 0 {
            context.out.note(format!("{} of {} steps are done", check.done, check.steps));
        }
        if !check.advance(dfs, BUDGET_MS).await? {
            file.iter().try_for_each(|file| fs::remove_file(file).map_err(|error| Failure::local(file, &error)))?;
            return Ok(check.report);
        }
    }
}

fn load(path: &Path) -> io::Result<Check> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Check::default()),
        file => Ok(serde_json::from_reader(io::BufReader::new(file?))?),
    }
}

/// The findings contain file names, so only the user can read them.
fn save(path: &Path, check: &Check) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    small_file::replace_shared(path, serde_json::to_vec(check)?, 0o600, Owner::Writer)
}
