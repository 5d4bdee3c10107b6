//! `cargo xtask bench peers --before FILE --paired`: two running clusters take turns at each part.
//!
//! The speed of a virtual machine can change severalfold within a minute, so only measurements that are seconds apart
//! show a difference of a few percent.

use anyhow::Result;
use dfs_cluster::Cluster;

use super::compactions;
use super::everyday::{Mounts, sync_mount};
use super::peers::Side;
use super::rows::{Part, Rows, Sizes};
use super::table::{Results, line};

/// The parts that cannot be repeated in a subdirectory, or are too long for a turn.
pub const EXCLUDED: [Part; 3] = [Part::Defragment, Part::Uncached, Part::Crowd];

/// Measures one round in a new directory of each cluster. The clusters swap places from round to round.
pub fn round(
    number: u64,
    clusters: &[Cluster; 2],
    mounts: &[Mounts; 2],
    parts: &[Part],
    sizes: &Sizes,
) -> Result<[Rows; 2]> {
    let name = format!("round{number}");
    let dirs = [mounts[0].existing(&name)?, mounts[1].existing(&name)?];
    let mut rows = [Rows::default(), Rows::default()];
    for &part in parts {
        for side in if number.is_multiple_of(2) { [1, 0] } else { [0, 1] } {
            rows[side].measure(part, Some(&clusters[side]), &dirs[side], sizes)?;
            // Otherwise the mounts would store their batches during the other cluster's turn.
            sync_mount(&dirs[side].a)?;
            sync_mount(&dirs[side].b)?;
            // Only this part leaves a file to defragment. A wait after every part would put the turns too far apart.
            if part == Part::Image {
                compactions::wait(&clusters[side])?;
            }
        }
    }
    Ok(rows)
}

/// The median rates, and the median and the quartiles of the rounds' ratios.
pub fn render(results: &Results) -> String {
    let (ours, theirs) = (&results[&Side::Dfs], &results[&Side::Before]);
    let mut text = String::from("\n");
    line(&mut text, ["workload", "dfs", "before", "ratio", "quartiles", "slower"]);
    for name in ours[0].0.iter().map(|row| row.name) {
        let ratios = Rows::ratios(ours, theirs, name);
        let Some(last) = ratios.len().checked_sub(1) else { continue };
        let [own, other] = [ours, theirs].map(|side| format!("{:.0}", Rows::median(side, name).unwrap_or_default()));
        let median = format!("{:.2}", f64::midpoint(ratios[last / 2], ratios[last - last / 2]));
        let quartiles = format!("{:.2}-{:.2}", ratios[last / 4], ratios[last - last / 4]);
        let slower = format!("{}/{}", ratios.iter().filter(|ratio| **ratio < 1.0).count(), ratios.len());
        line(&mut text, [name, &own, &other, &median, &quartiles, &slower]);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::super::rows::{Row, Unit};
    use super::*;

    #[test]
    fn the_ratio_compares_rates_of_the_same_round() {
        let rounds = |rates: [f64; 5]| rates.map(|value| Rows(vec![Row::new("a", value, Unit::PerSecond)]));
        // The machine slows down between the two turns of the third round.
        let (ours, theirs) = (rounds([100.0, 110.0, 20.0, 18.0, 20.0]), rounds([100.0, 100.0, 100.0, 20.0, 20.0]));
        let text = render(&[(Side::Dfs, ours.into()), (Side::Before, theirs.into())].into());
        let words: Vec<_> = text.lines().last().unwrap().split_whitespace().collect();
        assert_eq!(words, ["a", "20", "100", "1.00", "0.90-1.00", "2/5"]);
    }
}
