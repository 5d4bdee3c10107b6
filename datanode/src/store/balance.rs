//! Decides which moves even out the usage of the volumes. `FORMAT.md` has the rules under "Balancing".

use dfs_proto::ChunkId;
use dfs_proto::class::Class;
use tracing::debug;

use super::volume::Volume;
use super::{Moved, Store, StoreError};

/// The difference in usage above which replicas move. Uneven writes and deletions rarely cause that much.
const THRESHOLD: f64 = 0.1;

/// The usage of one volume.
struct Level {
    volume: usize,
    class: Option<Class>,
    used_bytes: u64,
    total_bytes: u64,
}

impl Level {
    /// The used fraction after the volume has gained `bytes`, or lost them if they are negative.
    fn after(&self, bytes: f64) -> f64 {
        (self.used_bytes as f64 + bytes) / self.total_bytes.max(1) as f64
    }
}

/// The volume to which a replica of `len` bytes should move from the volume `from`. The target never becomes the fuller
/// of the two, so no move causes a move back.
fn target(levels: &[Level], from: usize, len: u32) -> Option<usize> {
    let (source, len) = (levels.iter().find(|level| level.volume == from)?, f64::from(len));
    let helps = |level: &&Level| {
        level.class == source.class
            && source.after(0.0) - level.after(0.0) > THRESHOLD
            && level.after(len) <= source.after(-len)
    };
    levels.iter().filter(helps).min_by(|a, b| a.after(len).total_cmp(&b.after(len))).map(|level| level.volume)
}

/// The volumes that should give up replicas, fullest first.
fn sources(levels: &[Level]) -> Vec<usize> {
    let mut sources: Vec<&Level> = levels.iter().filter(|level| target(levels, level.volume, 0).is_some()).collect();
    sources.sort_by(|a, b| b.after(0.0).total_cmp(&a.after(0.0)));
    sources.into_iter().map(|level| level.volume).collect()
}

impl Store {
    /// The numbers of the volumes that are much fuller than another of their class, fullest first.
    pub fn overfull_volumes(&self) -> Vec<usize> {
        sources(&self.levels())
    }

    /// As `move_replica`, to a much emptier volume of the same class. Returns `Needless` if no move would help.
    pub fn move_to_emptier(&self, chunk: ChunkId) -> Result<Moved, StoreError> {
        let Some(replica) = self.movable(chunk)? else { return Ok(Moved::NotNow) };
        let Some(number) = target(&self.levels(), replica.volume, replica.len) else { return Ok(Moved::Needless) };
        let volume = self.volumes.read()[number].clone();
        let moved = self.move_onto(chunk, replica, &volume)?;
        // A move writes a plain file. If that waited for `compress-after`, balancing would multiply the space in use.
        if moved == Moved::Yes
            && replica.form.is_packed()
            && let Err(error) = self.compress(chunk)
        {
            debug!(%chunk, %error, "cannot compress a moved replica yet");
        }
        // A copy reserves more space than it uses, and the next decision needs the real figure.
        volume.refresh_space().map_err(|source| StoreError::Io { what: "querying the free space", source })?;
        Ok(moved)
    }

    /// The volumes that take part in balancing. There are none during a drain, which needs the disks' time.
    fn levels(&self) -> Vec<Level> {
        let working: Vec<_> = self.working_volumes().collect();
        if working.iter().any(|volume| volume.is_draining()) {
            return Vec::new();
        }
        let is_alone =
            |volume: &Volume| working.iter().filter(|other| other.file_system == volume.file_system).count() == 1;
        // A volume with a space problem reports no free bytes, however few it uses.
        let takes_part = |volume: &Volume| {
            volume.is_scanned() && volume.is_writable() && volume.space_problem().is_none() && is_alone(volume)
        };
        let level = |volume: &Volume| Level {
            volume: volume.number,
            class: self.class_of(volume),
            used_bytes: volume.total_bytes().saturating_sub(volume.free_bytes()),
            total_bytes: volume.total_bytes(),
        };
        working.iter().filter(|volume| takes_part(volume)).map(|volume| level(volume)).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Volumes without a class, from their used and total bytes.
    fn levels(volumes: &[(u64, u64)]) -> Vec<Level> {
        let numbered = volumes.iter().copied().enumerate();
        numbered
            .map(|(volume, (used_bytes, total_bytes))| Level { volume, class: None, used_bytes, total_bytes })
            .collect()
    }

    /// Moves replicas of `len` bytes until no move helps. Returns the source and the target of each move.
    fn settle(levels: &mut [Level], len: u32) -> Vec<(usize, usize)> {
        let mut moves = Vec::new();
        loop {
            let next = sources(levels).into_iter().find_map(|from| Some((from, target(levels, from, len)?)));
            let Some((from, to)) = next else { return moves };
            levels[from].used_bytes -= u64::from(len);
            levels[to].used_bytes += u64::from(len);
            moves.push((from, to));
            assert!(moves.len() < 100_000, "balancing does not come to rest");
        }
    }

    #[test]
    fn a_new_disk_takes_from_all_full_ones_and_no_replica_moves_twice() {
        let mut levels = levels(&[(760, 1000), (760, 1000), (760, 1000), (0, 1000)]);
        assert!(settle(&mut levels, 10).iter().all(|(_, to)| *to == 3));
        assert_eq!(Vec::from_iter(levels.iter().map(|level| level.used_bytes)), [590, 590, 600, 500]);
    }

    #[test]
    fn nothing_moves_for_a_small_difference_to_another_class_or_beyond_the_middle() {
        assert!(sources(&levels(&[(590, 1000), (5000, 10_000)])).is_empty());
        let mut uneven = levels(&[(600, 1000), (400, 1000)]);
        assert_eq!([99, 101].map(|len| target(&uneven, 0, len)), [Some(1), None]);
        uneven[1].class = "ssd".parse().ok();
        assert!(sources(&uneven).is_empty());
    }

    proptest! {
        #[test]
        fn balancing_comes_to_rest_and_overfills_no_volume(
            volumes in prop::collection::vec((0..=100u64, 1..20u64), 1..6),
            len in 1..200u32,
        ) {
            let mut levels = levels(&Vec::from_iter(volumes.iter().map(|(percent, size)| (percent * size, 100 * size))));
            settle(&mut levels, len);
            prop_assert!(levels.iter().all(|level| level.used_bytes <= level.total_bytes));
            prop_assert!(len > 4 || sources(&levels).is_empty());
        }
    }
}
