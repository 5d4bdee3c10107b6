//! The table of the part `crowd`.

use std::collections::BTreeMap;
use std::fmt::Write;

use serde_json::{Value, json};

use super::Row;
use crate::peers::Side;

/// The rows of all rounds of each side.
pub type Results = BTreeMap<Side, Vec<Row>>;

/// One table for each other side: the median rates, their ratio, the slowest operations of all rounds, and the median requests.
pub fn render(results: &Results) -> String {
    let ours = results.get(&Side::Dfs).map_or(&[][..], Vec::as_slice);
    let mut keys: Vec<_> = ours.iter().map(|row| (row.mounts, row.work as usize)).collect();
    keys.sort_unstable();
    keys.dedup();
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
            let cell =
                |value: Option<f64>, digits: usize| value.map_or("-".into(), |value| format!("{value:.digits$}"));
            let ratio = cell(rates[0].zip(rates[1]).map(|(own, other)| own / other), 2);
            let requests = cell(median(own.iter().filter_map(|row| row.requests)), 1);
            let ([a, b], [c, d]) = (rates.map(|rate| cell(rate, 0)), slowest.map(|ms| cell(ms, 0)));
            line(&mut text, [own[0].work.name(), &key.0.to_string(), &a, &b, &ratio, &c, &d, &requests]);
        }
    }
    text
}

pub fn json(results: &Results) -> Value {
    let row = |row: &Row| {
        json!({
            "workload": row.work.name(), "mounts": row.mounts, "rate": row.rate,
            "slowest_seconds": row.slowest.as_secs_f64(), "requests": row.requests,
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

    use super::super::Work;
    use super::*;

    #[test]
    fn a_row_has_the_median_rate_and_the_slowest_operation_of_all_rounds() {
        let row = |rate, ms, requests| Row {
            work: Work::Mkdir,
            mounts: 32,
            rate,
            slowest: Duration::from_millis(ms),
            requests,
        };
        let ours = vec![row(10.0, 900, Some(4.0)), row(30.0, 5, Some(3.0)), row(20.0, 7, Some(2.0))];
        let text = render(&[(Side::Dfs, ours), (Side::Moosefs, vec![row(40.0, 8, None)])].into());
        let words: Vec<_> = text.lines().last().unwrap().split_whitespace().skip(6).collect();
        assert_eq!(words, ["32", "20", "40", "0.50", "900", "8", "3.0"]);
        assert!(text.lines().all(|line| line.len() <= 80));
    }
}
