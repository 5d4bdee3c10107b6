//! The table that `bench peers` prints.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::peers::Side;
use super::rows::{Row, Rows, Unit};

/// The rounds of each side that was measured.
pub type Results = BTreeMap<Side, Vec<Rows>>;

/// One table for each other side: its medians beside those of dfs, their ratio, and that ratio's range over the rounds.
/// The disk is a column of each, and has a table only if there is no other side.
pub fn render(results: &Results) -> String {
    let mut text = String::new();
    let has_table = |side: Side| side != Side::Dfs && (side != Side::Disk || results.len() == 2);
    for (&side, theirs) in results.iter().filter(|(side, _)| has_table(**side)) {
        text.push('\n');
        line(&mut text, ["workload", "dfs", side.name(), "ratio", "range", "disk"]);
        for name in workloads(results) {
            compare(&mut text, name, rounds(results, Side::Dfs), theirs, &rate(rounds(results, Side::Disk), name));
        }
    }
    text
}

/// dfs beside the peer with the highest median in each workload. It is empty unless several peers were measured.
pub fn render_fastest(results: &Results) -> String {
    let peers: Vec<_> = results.iter().filter(|(side, _)| side.is_peer()).collect();
    if peers.len() < 2 {
        return String::new();
    }
    let mut text = String::from("\n");
    line(&mut text, ["workload", "dfs", "fastest", "ratio", "range", "peer"]);
    for name in workloads(results) {
        let medians = peers.iter().filter_map(|&(side, theirs)| Some((Rows::median(theirs, name)?, side, theirs)));
        if let Some((_, side, theirs)) = medians.max_by(|one, other| one.0.total_cmp(&other.0)) {
            compare(&mut text, name, rounds(results, Side::Dfs), theirs, side.name());
        }
    }
    text
}

fn rounds(results: &Results, side: Side) -> &[Rows] {
    results.get(&side).map_or(&[][..], Vec::as_slice)
}

fn workloads(results: &Results) -> impl Iterator<Item = &'static str> {
    rounds(results, Side::Dfs).first().into_iter().flat_map(|rows| &rows.0).map(|row| row.name)
}

fn rate(rounds: &[Rows], name: &str) -> String {
    Rows::median(rounds, name).map_or("-".into(), |median| format!("{median:.0}"))
}

/// Adds the line of one workload, with `last` in its last column.
fn compare(text: &mut String, name: &str, ours: &[Rows], theirs: &[Rows], last: &str) {
    let medians = Rows::median(ours, name).zip(Rows::median(theirs, name));
    let ratio = medians.map_or("-".into(), |(own, other)| format!("{:.2}", own / other));
    let range = Rows::spread(ours, theirs, name).map_or("-".into(), |(low, high)| format!("{low:.1}-{high:.1}"));
    line(text, [name, &rate(ours, name), &rate(theirs, name), &ratio, &range, last]);
}

/// One table for each side: the median load of the machine during each workload.
pub fn render_usage(results: &Results) -> String {
    let mut text = String::new();
    for (side, rounds) in results {
        text.push('\n');
        line(&mut text, [side.name(), "CPU/GiB", "CPU/1000", "idle %", "disk busy %", "rate"]);
        for row in rounds.first().into_iter().flat_map(|rows| &rows.0) {
            let median = |figure: fn(&Row) -> Option<f64>| Rows::median_of(rounds, row.name, figure);
            let Some(cpu) = median(Row::cpu_seconds).map(|seconds| format!("{seconds:.2}")) else { continue };
            let (per_gib, per_operations) = if row.unit == Unit::MbPerSecond { (&*cpu, "-") } else { ("-", &*cpu) };
            let percent = |share: Option<f64>| share.map_or("-".into(), |share| format!("{:.0}", 100.0 * share));
            let [idle, disk] = [median(Row::idle_share), median(Row::disk_busy_share)].map(percent);
            let rate = format!("{:.0}", Rows::median(rounds, row.name).unwrap_or_default());
            line(&mut text, [row.name, per_gib, per_operations, &idle, &disk, &rate]);
        }
    }
    text
}

pub fn line(text: &mut String, [name, own, other, ratio, range, disk]: [&str; 6]) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{name:<31} {own:>8} {other:>9} {ratio:>6} {range:>11} {disk:>9}");
}

#[cfg(test)]
mod tests {
    use super::super::usage::Usage;
    use super::*;

    #[test]
    fn processor_time_is_per_gibibyte_or_per_thousand_operations() {
        let usage = Some(Usage { busy_cores: 1.5, idle_share: 0.25, disk_busy_share: Some(0.5) });
        let rows = [("a", Unit::MbPerSecond), ("b", Unit::PerSecond)].map(|(name, unit)| Row {
            name,
            value: 500.0,
            unit,
            usage,
        });
        let text = render_usage(&[(Side::Dfs, vec![Rows(rows.into())])].into());
        let words: Vec<_> = text.lines().skip(2).flat_map(str::split_whitespace).collect();
        assert_eq!(words.join(" "), "a 3.22 - 25 50 500 b - 3.00 25 50 500");
    }

    fn round(rows: &[(&'static str, f64)]) -> Vec<Rows> {
        vec![Rows(rows.iter().map(|&(name, value)| Row::new(name, value, Unit::PerSecond)).collect())]
    }

    #[test]
    fn each_workload_has_its_own_fastest_peer_and_the_disk_is_none() {
        let results = [
            (Side::Dfs, round(&[("a", 30.0), ("b", 5.0), ("c", 1.0)])),
            (Side::Moosefs, round(&[("a", 10.0), ("b", 10.0)])),
            (Side::Glusterfs, round(&[("a", 15.0)])),
            (Side::Disk, round(&[("a", 99.0), ("b", 99.0), ("c", 99.0)])),
        ];
        let text = render_fastest(&results.into());
        let words: Vec<_> = text.lines().skip(2).flat_map(str::split_whitespace).collect();
        assert_eq!(words.join(" "), "a 30 15 2.00 2.0-2.0 glusterfs b 5 10 0.50 0.5-0.5 moosefs");
    }

    #[test]
    fn a_workload_that_a_peer_failed_has_no_ratio() {
        let results = [(Side::Dfs, round(&[("a", 30.0), ("b", 5.0)])), (Side::Moosefs, round(&[("a", 10.0)]))];
        let text = render(&results.into());
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words.join(" "), "workload dfs moosefs ratio range disk a 30 10 3.00 3.0-3.0 - b 5 - - - -");
        assert!(text.lines().all(|line| line.len() <= 80));
    }
}
