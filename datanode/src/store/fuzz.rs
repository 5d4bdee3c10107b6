//! The checks behind the fuzz targets `chunk_file` and `packed`.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use dfs_proto::{ChunkId, ClusterId, Epoch, FrameHeader};
use rustix::fs::{MemfdFlags, memfd_create};

use super::chunk_file::ChunkFile;
use super::format::{self, Header, State};
use super::packed::{self, BLOCK_LEN, LAYOUT_START, Layout};
use super::recover::{Tail, Walk};
use super::verify_file;

const CHUNK: ChunkId = ChunkId(7);
const FRAMES: u32 = 4;
const FRAME_LEN: u32 = 50;
const LEN: u32 = FRAMES * FRAME_LEN;

/// Writes a valid chunk file, applies the changes that the input describes, and reads the file as a starting datanode
/// does. Bytes that are accepted must be the bytes that were written. Random bytes would never pass a checksum, so some
/// changes write headers and index entries with arbitrary fields and a valid checksum.
pub fn chunk_file(input: &[u8]) {
    let Some((&state, changes)) = input.split_first() else { return };
    let file = File::from(memfd_create("chunk", MemfdFlags::CLOEXEC).expect("a file in memory"));
    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let write = |bytes: &[u8], at: u64| file.write_all_at(bytes, at).expect("a write to memory");
    let data: Vec<u8> = (1..=LEN as u8).collect();
    let frame = |number: u32| {
        let offset = number * FRAME_LEN;
        FrameHeader::new(CHUNK, offset, &data[offset as usize..][..FRAME_LEN as usize])
    };

    let open = Header::open(ClusterId([1; 16]), CHUNK, Epoch(1));
    write(&open.encode(), open.slot_offset());
    if state % 2 == 1 {
        let sealed = Header { state: State::Sealed, frames: FRAMES, len: LEN, generation: 2, ..open };
        write(&sealed.encode(), sealed.slot_offset());
    }
    write(&data, format::DATA_START);
    for number in 0..FRAMES {
        write(&format::encode_entry(CHUNK, number, &frame(number), 0), format::entry_offset(number));
    }

    for &[kind, which, a0, a1, a2, a3, b0, b1, b2, b3] in changes.as_chunks().0 {
        let (a, b) = (u32::from_le_bytes([a0, a1, a2, a3]), u32::from_le_bytes([b0, b1, b2, b3]));
        let region = [0, format::INDEX_START, format::DATA_START][usize::from(which % 3)];
        let number = u32::from(which % 8);
        match kind % 5 {
            0 => write(&b.to_le_bytes(), region + u64::from(a % 1024)),
            1 => file.set_len(region + u64::from(a % 1024)).expect("a resize in memory"),
            2 => {
                let forged = FrameHeader { offset: a, len: b, ..frame(number % FRAMES) };
                write(&format::encode_entry(CHUNK, number, &forged, a), format::entry_offset(number));
            }
            3 => write(&format::encode_note(CHUNK, number, a), format::entry_offset(number)),
            _ => {
                let state = [State::Open, State::Sealed, State::Damaged][usize::from(which % 3)];
                let forged = Header { state, frames: a, len: b, generation: (which / 3).into(), ..open };
                write(&forged.encode(), forged.slot_offset());
            }
        }
    }

    let Ok(report) = verify_file(&path) else { return };
    let mut accepted = vec![0; report.whole as usize];
    file.read_exact_at(&mut accepted, format::DATA_START).expect("accepted bytes are in the file");
    assert!(data.starts_with(&accepted), "accepted bytes were written");
    if report.is_healthy() && report.header.state == State::Sealed {
        assert_eq!(report.whole, report.header.len);
    }
    // Searching the tail reads the whole index, which is slow, so few inputs do it.
    if state == 0xfe {
        let chunk_file = ChunkFile::open_read_only(&path, CHUNK).expect("the file opens");
        let tail = Tail::behind(&chunk_file, CHUNK, &Walk::whole(&chunk_file, CHUNK, FRAMES));
        if let Tail::Unsynced { end, .. } | Tail::Frames { end, .. } = tail {
            assert!(end <= LEN);
        }
    }
}

/// As `chunk_file`, for a compressed file of two blocks: changes its table, its blocks, its length and its layout.
pub fn packed(input: &[u8]) {
    let file = File::from(memfd_create("chunk", MemfdFlags::CLOEXEC).expect("a file in memory"));
    let write = |bytes: &[u8], at: u64| file.write_all_at(bytes, at).expect("a write to memory");
    let data = b"a line of text\n".repeat(5000);
    let plain = |at: u64, len: usize| Ok(data[at as usize..][..len].to_vec());
    let layout = packed::pack(&plain, (2, data.len() as u32), |bytes, at| file.write_all_at(bytes, at), |error| error);
    let layout = layout.expect("reads and writes in memory");
    for (number, bytes) in (0..).zip(data.chunks(BLOCK_LEN as usize - 1)) {
        let frame = FrameHeader::new(CHUNK, number * (BLOCK_LEN - 1), bytes);
        write(&format::encode_entry(CHUNK, number, &frame, 0), format::entry_offset(number));
    }

    let changes = input.as_chunks().0;
    for &[kind, place, a0, a1, a2, a3] in changes {
        let (value, at) = (u32::from_le_bytes([a0, a1, a2, a3]), layout.table_offset(0) + u64::from(place));
        match kind % 6 {
            0 => write(&[a0], at),
            1 => write(&value.to_le_bytes(), layout.table_offset(u32::from(place % 3))),
            2 => file.set_len(at).expect("a resize in memory"),
            3 => write(&Layout { frames: value, ..layout }.encode(), LAYOUT_START),
            4 => write(&Layout { len: value, ..layout }.encode(), LAYOUT_START),
            _ => write(&Layout { file_len: value, ..layout }.encode(), LAYOUT_START),
        }
    }

    let path = PathBuf::from(format!("/proc/self/fd/{}", file.as_raw_fd()));
    let changed = ChunkFile::open_read_only(&path, CHUNK).expect("the file opens");
    let walk = Walk::whole(&changed, CHUNK, FRAMES);
    assert!(walk.len == layout.len || !changes.is_empty(), "an unchanged file is whole");
    if walk.len > 0 {
        assert!(data.starts_with(&changed.data(0, walk.len).expect("accepted bytes can be read")));
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_changed_file_yields_only_written_bytes(input in vec(prop_oneof![Just(0), any::<u8>()], 1..42)) {
            super::chunk_file(&input);
            super::packed(&input);
        }
    }
}
