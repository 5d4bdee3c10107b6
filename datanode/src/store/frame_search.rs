//! Finds the frame that holds a byte, with few reads of the chunk's index.

use std::ops::Range;

/// Frames are mostly of similar sizes, so the search interpolates this often. It then bisects, which bounds the worst case.
const INTERPOLATIONS: usize = 6;

/// The number of the frame that holds byte `offset` of a chunk of `len` bytes, or `frames` if none does. `bytes_of` reads
/// one entry of the index.
pub fn find<E>(
    offset: u32,
    frames: u32,
    len: u32,
    mut bytes_of: impl FnMut(u32) -> Result<Range<u32>, E>,
) -> Result<u32, E> {
    let (mut numbers, mut bytes, mut reads) = (0..frames, 0..len, 0);
    while !numbers.is_empty() {
        let count = numbers.len() as u64;
        let share = (u64::from(offset - bytes.start) * count).checked_div(bytes.len() as u64);
        let skipped = share.filter(|_| reads < INTERPOLATIONS).unwrap_or(count / 2);
        let number = numbers.start + skipped.min(count - 1) as u32;
        let frame = bytes_of(number)?;
        reads += 1;
        if offset < frame.start {
            (numbers.end, bytes.end) = (number, frame.start);
        } else if offset >= frame.end {
            (numbers.start, bytes.start) = (number + 1, frame.end);
        } else {
            return Ok(number);
        }
    }
    Ok(numbers.start)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Finds the first and the last byte of each frame, and returns the most reads that one search needed.
    fn most_reads(size_of: impl Fn(u32) -> u32) -> usize {
        const FRAMES: u32 = 2048;
        let mut starts = vec![0];
        (0..FRAMES).for_each(|number| starts.push(starts[number as usize] + size_of(number)));
        let start = |number: u32| starts[number as usize];
        let search = |(offset, expected)| {
            let mut reads = 0;
            let found = find(offset, FRAMES, start(FRAMES), |number| {
                reads += 1;
                Ok::<_, ()>(start(number)..start(number + 1))
            });
            assert_eq!(found, Ok(expected), "byte {offset}");
            reads
        };
        let inside = (0..FRAMES).flat_map(|number| [(start(number), number), (start(number + 1) - 1, number)]);
        inside.chain([(start(FRAMES), FRAMES), (u32::MAX, FRAMES)]).map(search).max().unwrap()
    }

    #[test]
    fn similar_frames_need_few_reads_and_skewed_ones_a_bounded_number() {
        assert_eq!(most_reads(|_| 16_384), 1);
        assert!(most_reads(|number| [16_384, 13_616][number as usize % 2]) <= 2);
        assert!(most_reads(|number| if number > 2040 { 65_536 } else { 1 }) <= INTERPOLATIONS + 12);
    }
}
