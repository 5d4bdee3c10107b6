//! How often each feature took effect, and in how many rounds each pair of features did.

use std::fmt;

use super::plan::{FEATURES, Feature};

/// For each round, the positions in `FEATURES` of what it has exercised, with repetitions.
#[derive(Default)]
pub struct Coverage(pub Vec<Vec<usize>>);

impl Coverage {
    pub fn missing(&self) -> Vec<Feature> {
        FEATURES.iter().copied().filter(|feature| self.times(*feature as usize) == 0).collect()
    }

    fn times(&self, feature: usize) -> usize {
        self.0.iter().flatten().filter(|found| **found == feature).count()
    }

    fn rounds_with(&self, pair: [usize; 2]) -> usize {
        self.0.iter().filter(|round| pair.iter().all(|feature| round.contains(feature))).count()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:26}rounds together with feature number\n{:19}times ", "", "")?;
        (1..FEATURES.len()).try_for_each(|number| write!(f, "{number:4}"))?;
        let mut pairs = Vec::new();
        for (row, feature) in FEATURES.iter().enumerate() {
            write!(f, "\n{:2} {:15}{:6} ", row + 1, format!("{feature:?}"), self.times(row))?;
            for rounds in (0..row).map(|column| self.rounds_with([row, column])) {
                write!(f, " {rounds:3}")?;
                pairs.push(rounds);
            }
        }
        let met = pairs.iter().filter(|rounds| **rounds > 0).count();
        write!(f, "\n{met} of {} pairs met in {} rounds", pairs.len(), self.0.len())
    }
}
