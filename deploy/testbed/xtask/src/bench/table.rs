//! The table that `bench peers` prints.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::applications;
use super::peers::Side;
use super::rows::Rows;

/// The rounds of each side that was measured.
pub type Results = BTreeMap<Side, Vec<Rows>>;

/// One table for each other side: its medians beside those of dfs, their ratio, and that ratio's range over the rounds.
/// The disk is a column of each, and has a table only for the applications.
pub fn render(results: &Results) -> String {
    let rounds = |side| results.get(&side).map_or(&[][..], Vec::as_slice);
    let ours = rounds(Side::Dfs);
    let names: Vec<&str> = ours.first().into_iter().flat_map(|rows| &rows.0).map(|row| row.name).collect();
    let mut text = String::new();
    for (&side, theirs) in results.iter().filter(|(side, _)| **side != Side::Dfs) {
        let is_only_side = results.len() == 2;
        let is_shown = |name: &&&str| side != Side::Disk || is_only_side || applications::ROWS.contains(name);
        for (number, name) in names.iter().filter(is_shown).enumerate() {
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

pub fn line(text: &mut String, [name, own, other, ratio, range, disk]: [&str; 6]) {
    // Writing to a string cannot fail.
    let _ = writeln!(text, "{name:<31} {own:>8} {other:>9} {ratio:>6} {range:>11} {disk:>8}");
}

#[cfg(test)]
mod tests {
    use super::super::rows::{Row, Unit};
    use super::*;

    #[test]
    fn a_workload_that_a_peer_failed_has_no_ratio() {
        let round = |rows: &[(&'static str, f64)]| {
            vec![Rows(rows.iter().map(|&(name, value)| Row { name, value, unit: Unit::PerSecond }).collect())]
        };
        let results = [(Side::Dfs, round(&[("a", 30.0), ("b", 5.0)])), (Side::Moosefs, round(&[("a", 10.0)]))];
        let text = render(&results.into());
        let words: Vec<_> = text.split_whitespace().collect();
        assert_eq!(words.join(" "), "workload dfs moosefs ratio range disk a 30 10 3.00 3.0-3.0 - b 5 - - - -");
        assert!(text.lines().all(|line| line.len() <= 80));
    }
}
