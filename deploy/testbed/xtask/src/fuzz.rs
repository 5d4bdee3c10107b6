//! `cargo xtask fuzz`: runs the cargo-fuzz targets in `deploy/testbed/fuzz`.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::run::{must, target_dir, workspace};
use crate::tools::CARGO_FUZZ;

pub const TARGETS: [&str; 9] = ["wire", "fragments", "framing", "chunk_file", "packed", "journal", "acl", "s3", "hdfs"];

#[derive(clap::Args)]
pub struct Options {
    /// Run only these targets
    #[arg(value_name = "TARGET", value_parser = TARGETS)]
    targets: Vec<String>,
    /// How long to run each target
    #[arg(long, value_name = "N", default_value_t = 600, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

pub fn run(options: &Options) -> Result<()> {
    let (tool, dir) = (CARGO_FUZZ.program()?, workspace().join("deploy/testbed/fuzz"));
    // Fuzz the versions of the dependencies that the program is built with.
    fs::copy(workspace().join("Cargo.lock"), dir.join("Cargo.lock")).context("copy Cargo.lock")?;
    seed_with_golden_messages(&dir.join("corpus/wire"))?;
    let wanted = |target: &&str| options.targets.is_empty() || options.targets.iter().any(|name| name == target);
    for target in TARGETS.into_iter().filter(wanted) {
        let mut fuzz = Command::new(&tool);
        // The parsers are safe Rust. Without a sanitizer, the stable compiler is enough.
        fuzz.args(["run", "--sanitizer", "none", "--codegen-units", "16", "--fuzz-dir"]).arg(&dir);
        fuzz.arg("--target-dir").arg(target_dir()?.join("fuzz")).args([target, "--"]);
        fuzz.arg(format!("-max_total_time={}", options.seconds)).args(["-timeout=20", "-malloc_limit_mb=64"]);
        must(fuzz.current_dir(workspace())).with_context(|| format!("fuzz target {target} failed"))?;
    }
    Ok(())
}

/// Gives the fuzzer one valid message of every variant to start from.
fn seed_with_golden_messages(corpus: &Path) -> Result<()> {
    fs::create_dir_all(corpus)?;
    let golden = fs::read_to_string(workspace().join("proto/tests/golden/messages.txt"))?;
    for (number, hex) in golden.lines().filter_map(|line| line.split(' ').nth(1)).enumerate() {
        let bytes = (0..hex.len() / 2).map(|at| u8::from_str_radix(&hex[2 * at..][..2], 16));
        fs::write(corpus.join(format!("golden-{number}")), bytes.collect::<Result<Vec<u8>, _>>()?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_fuzz_target_is_listed() {
        let files = fs::read_dir(workspace().join("deploy/testbed/fuzz/targets")).unwrap();
        let files: BTreeSet<_> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
        assert_eq!(files, BTreeSet::from(TARGETS.map(|target| format!("{target}.rs"))));
    }
}
