//! The table of the part `crowd`.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Value, json};

use super::cost::{Load, Role};
use super::{Row, Work};
use crate::peers::Side;

/// The rows of all rounds of each side.
pub type Results = BTreeMap<Side, Vec<Row>>;

/// One table for each other side: the median rates, their ratio, the slowest operations of all rounds, and the median requests.
pub fn render(results: &Results) -> String {
    let ours = results.get(&Side::Dfs).map_or(&[][..], Vec::as_slice);
    let mut keys = keys_of(ours);
    keys.retain(|key| key.1 != Work::Idle as usize);
    let mut others: Vec<_> =
        results.iter().filter(|(side, _)| **side != Side::Dfs).map(|(side, rows)| (side.name(), &rows[..])).collect();
    if others.is_empty() {
        others.push(("-", &[]));
    }
    let mut text = String::new();
    for (side, theirs) in others {
        text.push('\n');
        line(&mut text, ["", "", "rate", "", "", "slowest", "in ms", ""]);
        line(&mut text, ["workload", "mounts", "dfs", side, "ratio", "dfs", side, "requests"]);
        for key in &keys {
            let [own, other] = [ours, theirs]
                .map(|rows| rows.iter().filter(|row| (row.mounts, row.work as usize) == *key).collect::<Vec<_>>());
            let rates = [&own, &other].map(|rows| median(rows.iter().map(|row| row.rate)));
            let slowest =
                [&own, &other].map(|rows| rows.iter().map(|row| row.slowest.as_millis() as f64).reduce(f64::max));
            let ratio = cell(rates[0].zip(rates[1]).map(|(own, other)| own / other), 2);
            let requests = cell(median(own.iter().filter_map(|row| row.requests)), 1);
            let ([a, b], [c, d]) = (rates.map(|rate| cell(rate, 0)), slowest.map(|ms| cell(ms, 0)));
            line(&mut text, [own[0].work.name(), &key.0.to_string(), &a, &b, &ratio, &c, &d, &requests]);
        }
    }
    text
}

/// Three tables for each side, with the median costs.
pub fn render_costs(results: &Results) -> String {
    let mut text = String::new();
    for (side, rows) in results {
        let mut table = |title: &str, columns: &[&str], figure: &dyn Fn(&Row, usize) -> Option<f64>, digits: usize| {
            text.push('\n');
            cost_line(&mut text, &format!("{}: {title}", side.name()), columns.iter().map(|name| (*name).to_owned()));
            for key in keys_of(rows) {
                let rounds: Vec<_> = rows.iter().filter(|row| (row.mounts, row.work as usize) == key).collect();
                let cells = (0..columns.len())
                    .map(|column| cell(median(rounds.iter().filter_map(|row| figure(row, column))), digits));
                cost_line(&mut text, &format!("{:<24} {:>4}", rounds[0].work.name(), key.0), cells);
            }
        };
        let roles = Role::ALL.map(Role::name);
        table("processor time, ms", &roles, &|row, role| Some(row.loads.get(&Role::ALL[role])?.cpu_ms), 2);
        table("context switches", &roles, &|row, role| Some(row.loads.get(&Role::ALL[role])?.switches), 1);
        table("calls", &["FUSE", "requests"], &|row, column| [row.fuse_calls, row.requests][column], 1);
    }
    text
}

/// The numbers of mounts and the workloads, in the order of the tables.
fn keys_of(rows: &[Row]) -> Vec<(usize, usize)> {
    let mut keys: Vec<_> = rows.iter().map(|row| (row.mounts, row.work as usize)).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

fn cell(value: Option<f64>, digits: usize) -> String {
    value.map_or("-".into(), |value| format!("{value:.digits$}"))
}

fn cost_line(text: &mut String, name: &str, cells: impl Iterator<Item = String>) {
    // Writing to a string cannot fail.
    let _ = write!(text, "{name:<29}");
    for cell in cells {
        let _ = write!(text, " {cell:>9}");
    }
    text.push('\n');
}

pub fn json(results: &Results) -> Value {
    let row = |row: &Row| {
        let by_role = |figure: fn(&Load) -> f64| -> Value {
            row.loads.iter().map(|(role, load)| (role.name().to_owned(), figure(load))).collect()
        };
        let (cpu_ms, switches) = (by_role(|load| load.cpu_ms), by_role(|load| load.switches));
        json!({
            "workload": row.work.name(), "mounts": row.mounts, "rate": row.rate,
            "slowest_seconds": row.slowest.as_secs_f64(), "requests": row.requests,
            "fuse_calls": row.fuse_calls, "cpu_ms": cpu_ms, "context_switches": switches,
        })
    };
    results.iter().map(|(side, rows)| (side.name().to_owned(), rows.iter().map(row).collect::<Value>())).collect()
}

fn median(values: impl Iterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied()
}

fn line(text: &mut String, [name, mounts, own, other, ratio, own_ms, other_ms, requests]: [&str; 8]) {
    // Writing to a string cannot fail.
    let _ =
        writeln!(text, "{name:<24} {mounts:>6} {own:>6} {other:>7} {ratio:>6} {own_ms:>7} {other_ms:>7} {requests:>8}");
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_row_has_the_median_rate_and_the_slowest_operation_of_all_rounds() {
        let row = |rate, ms, requests| Row {
            work: Work::Mkdir,
            mounts: 32,
            rate,
            slowest: Duration::from_millis(ms),
            requests,
            fuse_calls: None,
            loads: BTreeMap::new(),
        };
        let ours = vec![row(10.0, 900, Some(4.0)), row(30.0, 5, Some(3.0)), row(20.0, 7, Some(2.0))];
        let text = render(&[(Side::Dfs, ours), (Side::Moosefs, vec![row(40.0, 8, None)])].into());
        let words: Vec<_> = text.lines().last().unwrap().split_whitespace().skip(6).collect();
        assert_eq!(words, ["32", "20", "40", "0.50", "900", "8", "3.0"]);
        assert!(text.lines().all(|line| line.len() <= 80));
    }

    #[test]
    fn an_idle_cluster_has_costs_but_no_rate() {
        let loads = [(Role::Leader, Load { cpu_ms: 1.5, switches: 20.0 })].into();
        let row = Row {
            work: Work::Idle,
            mounts: 32,
            rate: 1.0,
            slowest: Duration::ZERO,
            requests: Some(3.0),
            fuse_calls: None,
            loads,
        };
        let results: Results = [(Side::Dfs, vec![row])].into();
        assert!(!render(&results).contains("idle"));
        let text = render_costs(&results);
        let rows = text.lines().filter_map(|line| line.strip_prefix(Work::Idle.name()));
        let words: Vec<_> = rows.flat_map(str::split_whitespace).collect();
        assert_eq!(words.join(" "), "32 - 1.50 - - - 32 - 20.0 - - - 32 - 3.0");
        assert!(text.lines().all(|line| line.len() <= 80));
    }
}
