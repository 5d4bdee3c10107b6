//! Encodes and decodes a compressed chunk file, which `FORMAT.md` specifies. Callers provide the reads and writes.

use std::io;
use std::ops::Range;

use dfs_proto::limits::{CHUNK_FRAMES_MAX, CHUNK_MAX};
use zstd::bulk::{Compressor, Decompressor};

use super::format::{SLOTS_LEN, entry_offset};

pub const LAYOUT_START: u64 = SLOTS_LEN as u64;
pub const LAYOUT_LEN: usize = 48;
const LAYOUT_KEY: &[u8; 32] = b"dfs packed chunk layout v2......";

pub const BLOCK_LEN: u32 = 64 << 10;
const LEVEL: i32 = 3;
const SAMPLED_BLOCKS: u32 = 16;

/// Reads exactly the given number of bytes at the given offset.
pub type Read<'a> = &'a dyn Fn(u64, usize) -> io::Result<Vec<u8>>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    pub frames: u32,
    /// The length of the plain bytes.
    pub len: u32,
    pub file_len: u32,
}

impl Layout {
    pub fn encode(self) -> Vec<u8> {
        let fields = [self.frames, self.len, self.file_len, 0].map(u32::to_le_bytes).concat();
        [&fields[..], blake3::keyed_hash(LAYOUT_KEY, &fields).as_bytes()].concat()
    }

    pub fn decode(bytes: &[u8]) -> Option<Layout> {
        let [frames, len, file_len] = bytes.as_chunks::<4>().0.first_chunk::<3>()?.map(u32::from_le_bytes);
        let layout = Layout { frames, len, file_len };
        (file_len > 0 && frames <= CHUNK_FRAMES_MAX && len <= CHUNK_MAX && layout.encode() == bytes).then_some(layout)
    }

    /// The length of the table and the blocks.
    pub fn stored_len(self) -> u32 {
        self.file_len.saturating_sub(self.table_offset(0) as u32)
    }

    pub fn table_offset(self, block: u32) -> u64 {
        entry_offset(self.frames) + 4 * u64::from(block)
    }

    /// Decodes a range of the plain bytes. A damaged block gives zeros, so only its own frames fail their digests.
    pub fn unpack(self, file: Read<'_>, range: Range<u32>) -> io::Result<Vec<u8>> {
        if range.end > self.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let blocks = range.start / BLOCK_LEN..range.end.div_ceil(BLOCK_LEN);
        let table = file(self.table_offset(blocks.start), 4 * (blocks.len() + 1))?;
        let covered = blocks.start * BLOCK_LEN..self.len.min(blocks.end * BLOCK_LEN);
        let (mut plain, mut decompressor) = (vec![0; covered.len()], Decompressor::new()?);
        for (block, offsets) in plain.chunks_mut(BLOCK_LEN as usize).zip(table.as_chunks::<4>().0.windows(2)) {
            let place = u32::from_le_bytes(offsets[0])..u32::from_le_bytes(offsets[1]);
            if !(1..=block.len()).contains(&place.len()) || place.end > self.file_len {
                continue;
            }
            let stored = file(place.start.into(), place.len())?;
            if stored.len() == block.len() {
                block.copy_from_slice(&stored);
            } else if decompressor.decompress_to_buffer(&stored, block).ok() != Some(block.len()) {
                block.fill(0);
            }
        }
        plain.truncate((range.end - covered.start) as usize);
        plain.drain(..(range.start - covered.start) as usize);
        Ok(plain)
    }
}

/// Returns the plain length of a block and its stored bytes.
fn pack_block(compressor: &mut Compressor<'_>, plain: Read<'_>, len: u32, block: u32) -> io::Result<(usize, Vec<u8>)> {
    let start = block * BLOCK_LEN;
    let bytes = plain(start.into(), BLOCK_LEN.min(len - start) as usize)?;
    let compressed = compressor.compress(&bytes)?;
    Ok((bytes.len(), if compressed.len() < bytes.len() { compressed } else { bytes }))
}

/// Whether evenly spaced blocks of a chunk shrink by an eighth.
pub fn sample_shrinks(plain: Read<'_>, len: u32) -> io::Result<bool> {
    let (mut compressor, blocks) = (Compressor::new(LEVEL)?, len.div_ceil(BLOCK_LEN));
    let (samples, mut before, mut after) = (blocks.min(SAMPLED_BLOCKS), 0, 0);
    for sample in 0..samples {
        let (plain_len, stored) = pack_block(&mut compressor, plain, len, sample * blocks / samples)?;
        (before, after) = (before + plain_len, after + stored.len());
    }
    Ok(8 * after <= 7 * before)
}

/// Writes the blocks, the table and the layout. `unreadable` converts the errors of reading and compressing.
pub fn pack<E>(
    plain: Read<'_>,
    (frames, len): (u32, u32),
    write: impl Fn(&[u8], u64) -> Result<(), E>,
    unreadable: impl Fn(io::Error) -> E,
) -> Result<Layout, E> {
    let (mut layout, blocks) = (Layout { frames, len, file_len: 0 }, len.div_ceil(BLOCK_LEN));
    layout.file_len = layout.table_offset(blocks + 1) as u32;
    let mut table = layout.file_len.to_le_bytes().to_vec();
    let mut compressor = Compressor::new(LEVEL).map_err(&unreadable)?;
    for block in 0..blocks {
        let (_, stored) = pack_block(&mut compressor, plain, len, block).map_err(&unreadable)?;
        write(&stored, layout.file_len.into())?;
        layout.file_len += stored.len() as u32;
        table.extend(layout.file_len.to_le_bytes());
    }
    write(&table, layout.table_offset(0))?;
    write(&layout.encode(), LAYOUT_START)?;
    Ok(layout)
}
