use std::fs;
use std::path::{Path, PathBuf};

use clap::Command;
use clap_mangen::Man;
use dfs_cli::error::{Failure, Result};

/// Write a man page for every command, for packaging
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Directory for dfs.1, dfs-up.1 and the rest; created if missing
    dir: PathBuf,
}

pub fn run(args: Args) -> Result {
    fs::create_dir_all(&args.dir).map_err(|error| Failure::local(&args.dir, &error))?;
    let mut command = crate::args::command().disable_help_subcommand(true);
    command.build();
    write_pages(&command, &args.dir)
}

fn write_pages(command: &Command, dir: &Path) -> Result {
    let man = Man::new(command.clone()).source(concat!("dfs ", env!("CARGO_PKG_VERSION")));
    let path = dir.join(man.get_filename());
    let mut page = Vec::new();
    man.render(&mut page).map_err(|error| Failure::local(&path, &error))?;
    page.extend(examples(command).into_bytes());
    fs::write(&path, page).map_err(|error| Failure::local(&path, &error))?;
    command.get_subcommands().filter(|sub| !sub.is_hide_set()).try_for_each(|sub| write_pages(sub, dir))
}

/// The examples that `--help` prints first, which clap_mangen leaves out, as a roff section.
fn examples(command: &Command) -> String {
    let Some(text) = command.get_before_help().map(ToString::to_string) else { return String::new() };
    let roff = |line: &str| format!("\\&{}\n", line.replace('\\', "\\e").replace('-', "\\-").replace('\'', "\\(aq"));
    let lines: String = text.lines().filter(|line| *line != "Examples:").map(roff).collect();
    format!(".SH EXAMPLES\n.nf\n{lines}.fi\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_visible_command_gets_a_page_with_its_examples() {
        let dir = tempfile::tempdir().unwrap();
        run(Args { dir: dir.path().join("man1") }).unwrap();
        let page = |name: &str| fs::read_to_string(dir.path().join("man1").join(name));
        assert!(page("dfs.1").unwrap().contains("dfs\\-up(1)"));
        assert!(page("dfs-up.1").unwrap().contains("dfs up \\-\\-mount ./mnt"));
        assert!(page("dfs-datanode-decommission.1").is_ok() && page("dfs-manpages.1").is_err());
    }
}
