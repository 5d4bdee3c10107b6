//! `cargo xtask manual`: runs the commands of the README and of the installation page as they are written.
//!
//! Each page runs in its own mount, network and process namespaces (`manual/sandbox.sh`), so it can install packages and
//! use the addresses in its examples without changing this machine.

pub mod book;
mod links;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::prerequisites;
use crate::run::{Build, must, program, target_dir, without_cargo_variables, workspace};

pub use links::check as check_links;

pub const PAGES: [&str; 2] = ["README.md", "docs/install.md"];

/// What the test does around a command. The functions that it names are in `sandbox.sh`.
enum Step {
    Skip(&'static str),
    /// A step that the page describes in prose.
    Before(&'static str),
    /// A step in prose, or a check of the result.
    After(&'static str),
}

/// By the start of the command.
const STEPS: [(&str, Step); 14] = [
    ("cargo xtask test", Step::Skip("it would run this test again")),
    ("cargo xtask demo", Step::Skip("`cargo xtask test` runs it")),
    ("sysctl -w", Step::Skip("it would change this machine's kernel")),
    ("apt-get install ./", Step::After("check_installed")),
    ("tar -C /usr", Step::After("check_installed")),
    ("apt-get remove", Step::Before("stop_nodes")),
    ("apt-get remove", Step::After("check_removed")),
    ("dfs watch --until-healthy", Step::After("check_healed")),
    ("dfs cluster new", Step::Before("rm -r dfs-data")),
    ("dfs cluster new", Step::After("start_nodes")),
    ("dfs cluster invite", Step::Skip("it waits for other machines; the procedure tests run it")),
    ("dfs cluster invite --client", Step::After("dfs cluster key laptop; cp -r dfs-data/laptop /etc/dfs")),
    ("dfs umount /mnt", Step::Before("check_mounted")),
    ("umount /mnt", Step::Before("check_mounted")),
];

#[derive(clap::Args)]
pub struct Options {
    /// Use this dfs binary instead of building one
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// Let the pages' cargo commands build the optimised program, instead of giving them a binary
    #[arg(long, conflicts_with = "program")]
    optimised: bool,
}

pub fn run(options: &Options) -> Result<()> {
    prerequisites::install()?;
    if options.optimised {
        // The pages have no network, and only minutes.
        Build::Optimised.program(None)?;
        return run_pages(None);
    }
    run_pages(Some(&program(options.program.as_deref())?))
}

/// Without a program, the pages' `cargo` commands run in the checkout.
fn run_pages(program: Option<&Path>) -> Result<()> {
    ensure!(rustix::process::geteuid().is_root(), "installing the package needs root");
    prerequisites::install_for_package()?;
    prerequisites::install_for_manual()?;
    let pages = PAGES.iter().map(|page| Ok(commands(&fs::read_to_string(workspace().join(page))?)));
    let pages = pages.collect::<Result<Vec<_>>>()?;
    for (start, _) in &STEPS {
        ensure!(pages.iter().flatten().any(|command| command.starts_with(start)), "no page has the command `{start}`");
    }
    for (page, commands) in PAGES.iter().zip(pages) {
        let dir = std::env::temp_dir().join(format!("dfs-manual-{}", std::process::id()));
        fs::create_dir(&dir).with_context(|| dir.display().to_string())?;
        fs::write(dir.join("page.sh"), script(&commands))?;
        let mut sandbox = Command::new("timeout");
        sandbox.args(["--signal=KILL", "900", "unshare", "--mount", "--net", "--pid", "--mount-proc", "--kill-child"]);
        sandbox.args(["bash", "page.sh"]).current_dir(&dir).env_remove("DFS_CLUSTER");
        sandbox.env("CHECKOUT", workspace()).env("TARGET", target_dir()?).env("XTASK", std::env::current_exe()?);
        if let Some(program) = program {
            sandbox.env("DFS_PACKAGE_PROGRAM", program);
        }
        must(without_cargo_variables(&mut sandbox))
            .with_context(|| format!("a command of {page} failed; its files are in {}", dir.display()))?;
        fs::remove_dir_all(&dir)?;
    }
    Ok(())
}

/// The lines of a page's `sh` blocks, in order. A line of an `fstab` block becomes a command that appends it.
fn commands(page: &str) -> Vec<String> {
    let (mut commands, mut language) = (Vec::new(), None);
    for line in page.lines().map(str::trim).filter(|line| !line.is_empty()) {
        match (line.strip_prefix("```"), language) {
            (Some(opened), None) => language = Some(opened),
            (Some(_), Some(_)) => language = None,
            (None, Some("" | "sh")) => commands.push(line.to_owned()),
            (None, Some("fstab")) => commands.push(format!("echo {} >>/etc/fstab", quoted(line))),
            (None, _) => {}
        }
    }
    commands
}

fn script(commands: &[String]) -> String {
    let mut lines = vec![include_str!("manual/sandbox.sh").to_owned()];
    for command in commands {
        let mut run = vec![format!("echo {}", quoted(&format!("$ {command}"))), command.clone()];
        for (_, step) in STEPS.iter().filter(|(start, _)| command.starts_with(start)) {
            match step {
                Step::Skip(reason) => run[1] = format!("echo {}", quoted(&format!("not run: {reason}"))),
                Step::Before(step) => run.insert(0, (*step).to_owned()),
                Step::After(step) => run.push((*step).to_owned()),
            }
        }
        lines.extend(run);
    }
    lines.join("\n") + "\n"
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shell_and_fstab_blocks_are_commands() {
        let page = "text\n```sh\na\n\nb # why\n```\n```toml\nc\n```\n   ```\n   d\n   ```\n```fstab\ne f\n```\n";
        assert_eq!(commands(page), ["a", "b # why", "d", "echo 'e f' >>/etc/fstab"]);
    }
}
