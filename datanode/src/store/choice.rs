//! Chooses the volume for a new chunk or a copy.

use std::collections::HashMap;
use std::sync::Arc;

use dfs_proto::class::Class;

use super::volume::Volume;
use super::{Store, StoreError};

/// The volumes that a replica may go to.
#[derive(Clone, Copy)]
pub struct Target<'a> {
    /// Volumes of this class are preferred.
    pub class: Option<&'a Class>,
    /// Other volumes are not used, even if the class is full or absent.
    pub strict: bool,
    /// The volume that the replica moves away from.
    pub from: Option<usize>,
}

impl Target<'_> {
    pub const ANY: Target<'static> = Target { class: None, strict: false, from: None };
}

/// Smooth weighted round-robin over volume numbers.
#[derive(Default)]
pub struct Rotation {
    credits: HashMap<usize, f64>,
}

impl Store {
    /// The next volume that has `bytes` free. If none has, the one with the most free space.
    pub(super) fn choose_volume(&self, bytes: u64, target: Target<'_>) -> Result<Arc<Volume>, StoreError> {
        let all = self.volumes();
        let usable = || all.iter().filter(|volume| volume.is_writable() && Some(volume.number) != target.from);
        let with_space = |class: Option<&Class>| -> Vec<(usize, u64)> {
            let of_class = usable().filter(|volume| class.is_none() || self.class_of(volume).as_ref() == class);
            of_class.map(|volume| (volume.number, volume.free_bytes())).filter(|(_, free)| *free >= bytes).collect()
        };
        let mut candidates = with_space(target.class);
        if candidates.is_empty() && !target.strict {
            candidates = with_space(None);
        }
        let next = self.rotation.lock().pick(&candidates).map(|number| &all[number]);
        // A writer must not be told that the datanode is full while a volume with space is only stalled.
        let has_space = |volume: &Volume| !volume.is_draining() && volume.free_bytes() >= bytes.max(1);
        if next.is_none() && self.working_volumes().any(|volume| volume.watch.is_stalled() && has_space(&volume)) {
            return Err(StoreError::Stalled);
        }
        let emptiest = || usable().filter(|_| !target.strict).max_by_key(|volume| volume.free_bytes());
        next.or_else(emptiest).cloned().ok_or(StoreError::NoSpace)
    }
}

impl Rotation {
    /// Picks one of the volumes, which are given with their free bytes. A volume's share follows its free space up to
    /// twice the median, so that a new disk among full ones catches up without becoming the bottleneck.
    fn pick(&mut self, volumes: &[(usize, u64)]) -> Option<usize> {
        let mut free: Vec<u64> = volumes.iter().map(|(_, free)| *free).collect();
        free.sort_unstable();
        let cap = free.get(free.len().checked_sub(1)? / 2)?.saturating_mul(2);
        let weight = |free: u64| free.min(cap).max(1) as f64;
        let total: f64 = free.iter().copied().map(weight).sum();
        for (number, free) in volumes {
            *self.credits.entry(*number).or_default() += weight(*free) / total;
        }
        let numbers = volumes.iter().rev().map(|(number, _)| *number);
        let best = numbers.max_by(|a, b| self.credits[a].total_cmp(&self.credits[b]))?;
        *self.credits.entry(best).or_default() -= 1.0;
        Some(best)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn picks(free: &[u64], count: usize) -> Vec<usize> {
        let volumes: Vec<_> = free.iter().copied().enumerate().collect();
        let (mut rotation, mut picks) = (Rotation::default(), vec![0; free.len()]);
        (0..count).for_each(|_| picks[rotation.pick(&volumes).unwrap()] += 1);
        picks
    }

    #[test]
    fn shares_follow_free_space_and_a_new_disk_gets_twice_the_median() {
        assert_eq!(picks(&[50, 50, 50], 3), [1, 1, 1]);
        assert_eq!(picks(&[10, 20, 30], 60), [10, 20, 30]);
        assert_eq!(picks(&[10, 10, 10, 1000], 50), [10, 10, 10, 20]);
        assert_eq!(picks(&[10, 1000], 30), [10, 20]);
        assert_eq!(Rotation::default().pick(&[]), None);
    }
}
