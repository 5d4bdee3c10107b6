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
    let rounds = |side| results.get(&side).map_or(&[][..], Vec::as_slice);
    let ours = rounds(Side::Dfs);
    let names: Vec<&str> = ours.first().into_iter().flat_map(|rows| &rows.0).map(|row| row.name).collect();
    let mut text = String::new();
    let has_table = |side: Side| side != Side::Dfs && (side != Side::Disk || results.len() == 2);
    for (&side, theirs) in results.iter().filter(|(side, _)| has_table(**side)) {
        for (number, name) in names.iter().enumerate() {
            if number == 0 {
                text.push('\n');
                line(&mut text, ["workload", "dfs", side.name(), "ratio", "range", "disk"]);
            }
            let [own, other, disk] = [ours, &theirs[..], rounds(Side::Disk)].map(|rounds| Rows::median(rounds, name));
            let ratio = own.zip(other).map(|(own, other)| format!("{:.2}", own / other));
            let range = Rows::spread(ours, theirs, name).map(|(low, high)| format!("{low:.1}-{high:.1}"));
            let [own, other, disk] = [own, other, disk].map(|value| value.map(|value| format!("{value:.0}")));
            let [own, other, ratio, range, disk] =
                [own, other, ratio, range, disk].map(|cell| cell.unwrap_or("-".into()));
            line(&mut text, [name, &own, &other, &ratio, &range, &disk]);
        }
    }
    text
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
    let _ = writeln!(text, "{name:<31} {own:>8} {other:>9} {ratio:>6} {range:>11} {disk:>8}");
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

    #[test]
    fn a_workload_that_a_peer_failed_has_no_ratio() {
        let round = |rows: &[(&'static str, f64)]| {
            vec![Rows(rows.iter().map(|&(name, value)| Row::new(name, value, Unit::PerSecond)).collect())]
        };
        let results = [(Side::Dfs, round(&[("a", 30.0), ("b", 5.0)])), (Side::Moosefs, round(&[("a", 10.0)]))];
        let text = render(&results.into());
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words.join(" "), "workload dfs moosefs ratio range disk a 30 10 3.00 3.0-3.0 - b 5 - - - -");
        assert!(text.lines().all(|line| line.len() <= 80));
    }
}
