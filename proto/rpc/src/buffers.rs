//! Page-aligned buffers for streaming file data.
//!
//! The process keeps a permanent pool of large buffers, in huge pages if the kernel provides them. Such a buffer is one
//! contiguous piece for a disk and for the processor's address translation, instead of 256. A reused buffer contains
//! old data, so its user must overwrite every byte that it exposes.

use std::sync::LazyLock;

use bytes::Bytes;
use memmap2::{Advice, MmapMut};
use parking_lot::Mutex;

/// The size of a memory page, and the alignment for direct I/O. No disk has larger sectors.
pub const PAGE: usize = 4096;

/// The size of a pooled buffer: 1 MiB, plus an overlapping frame at each end.
const KEPT_LEN: usize = (1 << 20) + 2 * dfs_proto::limits::FRAME_MAX as usize;

/// The number of pooled buffers, 36 MiB in total. Only those that have been used take memory.
const KEPT: usize = 32;

/// Smaller requests get their own allocation, because a pooled buffer would take more memory than their callers account
/// for.
const LEN_MIN: usize = 512 << 10;

/// The free pooled buffers. The most recently returned one is reused first.
static SPARE: LazyLock<Mutex<Vec<&'static mut [u8]>>> = LazyLock::new(|| {
    let Ok(memory) = MmapMut::map_anon(KEPT * KEPT_LEN) else { return Mutex::default() };
    // Normal pages work too, only more slowly.
    let _ = memory.advise(Advice::HugePage);
    Mutex::new(Box::leak(Box::new(memory)).chunks_mut(KEPT_LEN).collect())
});

/// A page-aligned buffer. It comes from the pool if one is free and the size fits, and is otherwise allocated.
pub struct Buffer {
    memory: Memory,
    len: usize,
    capacity: usize,
}

enum Memory {
    Kept(&'static mut [u8]),
    /// An allocation, and the number of padding bytes before its first page boundary.
    Own(Vec<u8>, usize),
}

impl Buffer {
    /// An empty buffer that can grow to `capacity` bytes.
    pub fn with_capacity(capacity: usize) -> Buffer {
        let kept = if (LEN_MIN..=KEPT_LEN).contains(&capacity) { SPARE.lock().pop() } else { None };
        let memory = kept.map(Memory::Kept).unwrap_or_else(|| {
            let mut bytes = Vec::<u8>::with_capacity(capacity + PAGE);
            let start = bytes.as_ptr().align_offset(PAGE);
            bytes.resize(start, 0);
            Memory::Own(bytes, start)
        });
        Buffer { memory, len: 0, capacity }
    }

    /// Extends the buffer by `more` bytes, and returns them. The caller must overwrite all of them, because they may
    /// hold another user's data.
    ///
    /// # Panics
    /// If the buffer would exceed its capacity.
    pub fn grow(&mut self, more: usize) -> &mut [u8] {
        let before = self.len;
        self.len += more;
        assert!(self.len <= self.capacity, "{} bytes in a buffer for {}", self.len, self.capacity);
        match &mut self.memory {
            Memory::Kept(bytes) => &mut bytes[before..self.len],
            Memory::Own(bytes, start) => {
                bytes.resize(*start + self.len, 0);
                &mut bytes[*start + before..]
            }
        }
    }

    /// Removes `less` bytes from the end.
    pub fn shrink(&mut self, less: usize) {
        self.len = self.len.saturating_sub(less);
    }

    /// Converts the buffer to `Bytes`. A pooled buffer returns to the pool when the last slice of it is dropped.
    pub fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        match &self.memory {
            Memory::Kept(bytes) => &bytes[..self.len],
            Memory::Own(bytes, start) => &bytes[*start..][..self.len],
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Memory::Kept(bytes) = &mut self.memory {
            SPARE.lock().push(std::mem::take(bytes));
        }
    }
}

/// A buffer of `len` bytes, all of which `fill` has to write.
pub fn filled<E>(len: usize, fill: impl FnOnce(&mut [u8]) -> Result<(), E>) -> Result<Bytes, E> {
    let mut buffer = Buffer::with_capacity(len);
    fill(buffer.grow(len))?;
    Ok(buffer.freeze())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_it_has_grown_by_is_shown() {
        for capacity in [9, KEPT_LEN, KEPT_LEN + 1] {
            let mut buffer = Buffer::with_capacity(capacity);
            buffer.grow(2).fill(1);
            buffer.grow(7).fill(2);
            buffer.shrink(6);
            buffer.grow(1).fill(3);
            assert_eq!(buffer.freeze()[..], [1, 1, 2, 3]);
        }
    }

    #[test]
    fn nobody_gets_a_buffer_that_somebody_still_reads() {
        let of = |byte: u8, len| {
            let fill = |bytes: &mut [u8]| {
                bytes.fill(byte);
                Ok::<(), ()>(())
            };
            filled(len, fill).unwrap()
        };
        let mut read = Vec::new();
        for byte in 0..=120 {
            let bytes = of(byte, LEN_MIN - 3 + usize::from(byte) % 7);
            assert_eq!(bytes.as_ptr().align_offset(PAGE), 0);
            read.push((byte, bytes.slice(..1)));
            if byte % 3 == 0 {
                read.swap_remove(0);
            }
        }
        assert!(read.iter().all(|(byte, bytes)| bytes[..] == [*byte]));
        assert!(filled(3, |_| Err(())).is_err());
    }
}
