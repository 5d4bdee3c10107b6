//! The recent truncations of a file, so that a read can tell whether one of them cut into its range.

const KEPT_MAX: usize = 8;

/// The number and the new size of each truncation that no later one has undercut. Both rise along the list.
#[derive(Default)]
pub(crate) struct Truncations(Vec<(u64, u64)>);

impl Truncations {
    pub fn count(&self) -> u64 {
        self.0.last().map_or(0, |(number, _)| *number)
    }

    /// Call it when the stored size changes.
    pub fn note(&mut self, old_size: u64, new_size: u64) {
        if new_size >= old_size {
            return;
        }
        let number = self.count() + 1;
        self.0.retain(|(_, size)| *size < new_size);
        if self.0.len() == KEPT_MAX {
            let (_, lowest) = self.0.remove(0);
            self.0[0].1 = lowest;
        }
        self.0.push((number, new_size));
    }

    /// Whether a truncation after the first `count` may have removed bytes before `end`.
    pub fn may_have_cut(&self, count: u64, end: u64) -> bool {
        self.0.iter().any(|(number, size)| *number > count && *size < end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_later_truncations_below_the_end_of_a_read_concern_it() {
        let mut truncations = Truncations::default();
        [(100, 0), (0, 100), (100, 60), (100, 50)].into_iter().for_each(|(old, new)| truncations.note(old, new));
        let cuts = [(0, 1), (1, 50), (1, 51), (3, 100)].map(|(count, end)| truncations.may_have_cut(count, end));
        assert_eq!(cuts, [true, false, true, false]);
        (60..90).for_each(|size| truncations.note(100, size));
        assert!(truncations.may_have_cut(0, 1));
        assert_eq!(truncations.0.len(), KEPT_MAX);
    }
}
