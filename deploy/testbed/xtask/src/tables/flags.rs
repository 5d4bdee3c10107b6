//! Reads the flags of a command from its help.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::markdown::{Table, from_help};
use crate::run::output;

/// `sections` has the form `dfs gateway: Options, S3`.
pub fn table(program: &Path, sections: &str) -> Result<Table> {
    let (command, headings) = sections.split_once(": ").context("expected `COMMAND: HEADING`")?;
    // The help shows the values of environment variables.
    let help = output(Command::new(program).args(command.split(' ').skip(1)).arg("--help").env_clear())?;
    let rows = headings.split(", ").map(|heading| rows(&help, heading)).collect::<Result<Vec<_>>>()?;
    Ok(Table { columns: &["Flag", "Meaning"], rows: rows.concat() })
}

fn rows(help: &str, heading: &str) -> Result<Vec<Vec<String>>> {
    let section = help.lines().skip_while(|line| line.strip_suffix(':') != Some(heading)).skip(1);
    let mut flags: Vec<(&str, String)> = Vec::new();
    for line in section.take_while(|line| line.is_empty() || line.starts_with(' ')) {
        if line.starts_with("  -") || line.starts_with("      --") {
            let (names, text) = line.trim().split_once("  ").unwrap_or((line.trim(), ""));
            flags.push((names, text.to_owned()));
        } else if let Some((_, text)) = flags.last_mut() {
            *text += line;
        }
    }
    ensure!(!flags.is_empty(), "the help has no flags under `{heading}`");
    let row = |(names, text): (&str, String)| {
        let text = text.replace("=]", "]").replace('[', "(").replace(']', ")");
        vec![format!("`{}`", names.replace(['<', '>'], "").replace(", ", "`, `")), from_help(&text)]
    };
    Ok(flags.into_iter().map(row).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_layouts_of_the_help_give_the_same_rows() {
        let short = "A:\n  -w, --wait <T>  Wait, unlike\n                  --now [default: 1]\n      --now       Go\n\nB:\n  -x  X";
        let long = "A:\n  -w, --wait <T>\n          Wait, unlike --now\n\n          [default: 1]\n\n      --now\n          Go\n";
        for help in [short, long] {
            let expected = [["`-w`, `--wait T`", "Wait, unlike `--now` (default: 1)"], ["`--now`", "Go"]];
            assert_eq!(rows(help, "A").unwrap(), expected);
            assert!(rows(help, "C").is_err());
        }
    }
}
