//! The last result of each part of `cargo xtask test --long`. It is a file in the repository, with a header and one line
//! of tab-separated `COLUMNS` for each part that has run.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail};
use clap::ValueEnum;

use super::parts::Part;
use super::report::{Outcome, Verdict};
use crate::run::{output, workspace};

const FILE: &str = "deploy/testbed/results/long.tsv";
const COLUMNS: [&str; 6] = ["part", "commit", "date", "program", "minutes", "result"];

/// The files from which the program is built, as git's pathspecs.
const PRODUCT: [&str; 14] = [
    "client",
    "datanode",
    "deploy/dfs",
    "deploy/monitoring/rules.yml",
    "deploy/shares",
    "deploy/sysctl",
    "deploy/systemd",
    "fuse",
    "namenode",
    "proto",
    "Cargo.lock",
    "Cargo.toml",
    ":!*.md",
    ":!client/python/tests",
];

/// The fields after the name, by the name of the part.
type Rows = BTreeMap<String, [String; 5]>;

/// The checked-out commit, with `+` if a file other than the record differs from it.
pub fn commit() -> String {
    let changes = git(&["status", "--porcelain", "--", ".", &format!(":!{FILE}")]);
    match (git(&["rev-parse", "--short=8", "HEAD"]), changes) {
        (Ok(commit), Ok(changes)) => format!("{}{}", commit.trim(), if changes.is_empty() { "" } else { "+" }),
        _ => "unknown".to_owned(),
    }
}

/// Replaces the line of `part`. `program` says where the tested program came from.
pub fn add(part: Part, commit: String, program: &str, elapsed: Duration, outcomes: &[Outcome]) -> Result<()> {
    let mut date = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    date.truncate("2000-01-01".len());
    let minutes = elapsed.as_secs().div_ceil(60).to_string();
    let mut rows = read()?;
    rows.insert(part.name(), [commit, date, program.to_owned(), minutes, result(outcomes)]);
    fs::write(workspace().join(FILE), format(&rows)).context(FILE)
}

pub fn print() -> Result<()> {
    let is_same =
        |commit: &str| Some(git(&[&["diff", "--name-only", commit, "--"], &PRODUCT[..]].concat()).ok()?.is_empty());
    println!("{}", table(&read()?, is_same));
    Ok(())
}

fn git(arguments: &[&str]) -> Result<String> {
    output(Command::new("git").args(arguments).current_dir(workspace()))
}

fn read() -> Result<Rows> {
    match fs::read_to_string(workspace().join(FILE)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Rows::new()),
        text => parse(&text.context(FILE)?),
    }
}

fn parse(text: &str) -> Result<Rows> {
    let row = |(line, number): (&str, usize)| match line.split('\t').collect::<Vec<_>>()[..] {
        [part, commit, date, program, minutes, result] => {
            Ok((part.to_owned(), [commit, date, program, minutes, result].map(str::to_owned)))
        }
        _ => bail!("line {number} of {FILE} does not have the {} fields of its header", COLUMNS.len()),
    };
    text.lines().zip(1..).skip(1).map(row).collect()
}

fn format(rows: &Rows) -> String {
    let lines = rows.iter().map(|(part, fields)| format!("{part}\t{}\n", fields.join("\t")));
    COLUMNS.join("\t") + "\n" + &lines.collect::<String>()
}

/// A part has passed only if none of its checks failed or skipped a test.
fn result(outcomes: &[Outcome]) -> String {
    let names = |is_wanted: fn(&Verdict) -> bool| {
        let wanted = outcomes.iter().filter(|outcome| is_wanted(&outcome.verdict));
        wanted.map(|outcome| &*outcome.name).collect::<Vec<_>>().join(", ")
    };
    let failed = names(|verdict| matches!(verdict, Verdict::Failed(_)));
    let skipped = names(|verdict| matches!(verdict, Verdict::Incomplete(_)));
    let checks = outcomes.iter().filter(|outcome| outcome.suite != "prepare").count();
    let earlier = outcomes.iter().filter(|outcome| outcome.verdict == Verdict::Unchanged).count();
    match (failed.is_empty(), skipped.is_empty(), earlier) {
        (false, ..) => format!("failed: {failed}"),
        (true, false, _) => format!("skipped tests in: {skipped}"),
        (true, true, 0) => format!("passed {checks} checks"),
        (true, true, _) => format!("passed {checks} checks, {earlier} of them earlier with the same inputs"),
    }
}

/// `is_same` says whether the product's sources are still those of a commit, if git knows it.
fn table(rows: &Rows, is_same: impl Fn(&str) -> Option<bool>) -> String {
    let line = |[part, commit, sources, date, program, minutes, result]: [&str; 7]| {
        format!("{part:<14}{commit:<11}{sources:<9}{date:<12}{program:<9}{minutes:>7}  {result}")
    };
    let mut lines = vec![line(["part", "commit", "sources", "date", "program", "minutes", "result"])];
    for part in Part::value_variants().iter().map(|part| part.name()) {
        lines.push(match rows.get(&part) {
            None => line([&part, "", "", "", "", "", "has not run"]),
            Some([commit, date, program, minutes, result]) => {
                let is_commit = commit.chars().all(|digit| digit.is_ascii_hexdigit());
                let same = is_commit.then(|| is_same(commit)).flatten();
                let sources = same.map_or("unknown", |same| if same { "same" } else { "changed" });
                line([&part, commit, sources, date, program, minutes, result])
            }
        });
    }
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str = "part\tcommit\tdate\tprogram\tminutes\tresult
cluster\t0000000a+\t2027-01-04\tbuilt\t41\tpassed 3 checks
faults\t0000000a\t2027-01-04\tgiven\t12\tfailed: M6 x2
fuzz\t0000000b\t2027-01-03\tnone\t9\tpassed 8 checks
";

    #[test]
    fn the_record_is_written_as_it_was_read_and_a_damaged_line_is_named() {
        assert_eq!(format(&parse(RECORD).unwrap()), RECORD);
        let error = parse(&format!("{RECORD}<<<<<<< HEAD\n")).unwrap_err();
        assert!(error.to_string().starts_with("line 5 of"), "{error}");
    }

    #[test]
    fn the_table_has_every_part_and_says_whether_its_result_is_for_these_sources() {
        let table = table(&parse(RECORD).unwrap(), |commit| Some(commit.starts_with("0000000a")));
        let words = |part: &str| {
            let line = table.lines().find(|line| line.starts_with(part)).unwrap();
            line.split_whitespace().skip(1).take(3).collect::<Vec<_>>().join(" ")
        };
        assert_eq!(table.lines().count(), 1 + Part::value_variants().len());
        assert_eq!(words("faults"), "0000000a same 2027-01-04");
        assert_eq!(words("fuzz"), "0000000b changed 2027-01-03");
        assert_eq!(words("cluster"), "0000000a+ unknown 2027-01-04");
        assert_eq!(words("gateways"), "has not run");
    }

    #[test]
    fn a_part_with_a_failed_build_or_a_skipped_test_has_not_passed() {
        let outcome =
            |suite, name: &str, verdict| Outcome { suite, name: name.to_owned(), time: Duration::ZERO, verdict };
        let mut outcomes = vec![outcome("prepare", "tests", Verdict::Passed), outcome("unit", "a", Verdict::Passed)];
        outcomes.push(outcome("unit", "b", Verdict::Unchanged));
        assert_eq!(result(&outcomes), "passed 2 checks, 1 of them earlier with the same inputs");
        outcomes.push(outcome("unit", "c", Verdict::Incomplete("no IPv6".to_owned())));
        assert_eq!(result(&outcomes), "skipped tests in: c");
        outcomes.push(outcome("prepare", "packages", Verdict::Failed(String::new())));
        assert_eq!(result(&outcomes), "failed: packages");
    }
}
