//! The program's own help page, which lists the commands by task.

use std::ffi::OsString;

use clap::{ColorChoice, Command};
use dfs_cli::text;

use crate::verbs::TASKS;

const START: &str = "{about}\n{usage-heading} {usage}\n\n{before-help}";

fn by_task(command: &Command) -> Vec<(&'static str, Vec<&Command>)> {
    let mut tasks: Vec<(&str, Vec<&Command>)> = Vec::new();
    for verb in command.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        if let Some((heading, _)) = TASKS.iter().find(|(_, first)| *first == verb.get_name()) {
            tasks.push((heading, Vec::new()));
        }
        if let Some((_, verbs)) = tasks.last_mut() {
            verbs.push(verb);
        }
    }
    tasks
}

/// One screen, with only the names of the commands.
pub fn summary(command: Command) -> Command {
    let mut template = START.to_owned();
    for (heading, verbs) in by_task(&command) {
        let names: Vec<&str> = verbs.iter().map(|verb| verb.get_name()).collect();
        template += &(text::wrap(&format!("{:10}", format!("{heading}:")), &names.join(" "), Some(80)) + "\n");
    }
    command.help_template(template + "`dfs --help` describes these commands, and `dfs COMMAND --help` their flags.")
}

/// A line for each command, the global options and the exit codes.
pub fn complete(command: Command) -> Command {
    let (mut template, style) = (START.to_owned(), *command.get_styles().get_header());
    for (heading, verbs) in by_task(&command) {
        let task = Command::new("task").subcommands(verbs).disable_help_subcommand(true).disable_help_flag(true);
        let lines = task.max_term_width(100).help_template("{subcommands}").render_help();
        template += &format!("{style}{heading}:{style:#}\n{}\n", lines.ansi());
    }
    template += &format!("{style}Global options:{style:#}\n{{options}}{{after-help}}\n\n");
    command.help_template(template + "`dfs -h` prints the examples and the commands' names on one screen.")
}

/// The value of `--color`, which the parser does not return for a line that asks for help.
pub fn color(typed: &[OsString]) -> ColorChoice {
    let value = |pair: &[OsString]| {
        let word = pair[1].to_str()?;
        if pair[0] == "--color" { word } else { word.strip_prefix("--color=")? }.parse().ok()
    };
    typed.windows(2).rev().find_map(value).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args;

    fn page(line: &str) -> String {
        args::parse(line.split(' ').map(Into::into).collect()).unwrap_err().to_string()
    }

    #[test]
    fn both_pages_list_every_command_under_a_task() {
        let (summary, complete, command) = (page("dfs -h"), page("dfs --help"), args::command());
        assert_eq!(by_task(&command).len(), TASKS.len());
        for name in command.get_subcommands().filter(|verb| !verb.is_hide_set()).map(Command::get_name) {
            assert!(summary.split_whitespace().any(|word| word == name), "{name}: {summary}");
            assert_eq!(complete.matches(&format!("\n  {name}  ")).count(), 1, "{name}: {complete}");
        }
        assert!(TASKS.iter().all(|(heading, _)| complete.contains(&format!("\n{heading}:\n"))), "{complete}");
        assert_eq!((page("dfs"), page("dfs help")), (summary, complete));
    }

    #[test]
    fn help_follows_the_color_flag() {
        let of = |line: &str| color(&line.split(' ').map(Into::into).collect::<Vec<_>>());
        let found = ["dfs --color never -h", "dfs ls --help --color=always", "dfs help never"].map(of);
        assert_eq!(found, [ColorChoice::Never, ColorChoice::Always, ColorChoice::Auto]);
    }

    #[test]
    fn the_summary_fits_one_screen() {
        let summary = page("dfs -h");
        assert!(summary.lines().count() <= 24 && summary.lines().all(|line| line.len() <= 80), "{summary}");
    }
}
