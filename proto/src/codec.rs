//! The only module that uses bincode. Every encoded value that crosses a process boundary or outlives a process passes
//! through here.
//!
//! Integers are fixed-width and little-endian. Decoding enforces a byte limit *before* it allocates, because a hostile
//! length would otherwise abort the process, and it refuses trailing bytes.
//!
//! The functions are `#[inline(never)]`, so that a crate reuses the instances that its dependencies have compiled (see
//! `instances.rs`).

use std::cell::Cell;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::limits::{CONTROL_FRAME_MAX, RAFT_FRAME_MAX};

#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("cannot encode: {0}")]
    Encode(String),
    #[error("cannot decode: {0}")]
    Decode(String),
    #[error("{0} bytes left over after the value")]
    Trailing(usize),
    #[error("the value is {found} bytes long; the limit is {limit}")]
    TooLong { found: usize, limit: usize },
}

/// Encodes any value. Fails only if the result exceeds `limits::RAFT_FRAME_MAX` bytes, which no decoder would accept.
#[inline(never)]
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    let mut bytes = SCRATCH.take();
    bytes.clear();
    bincode::serde::encode_into_std_write(value, &mut bytes, config::<RAFT_FRAME_MAX>())
        .map_err(|e| CodecError::Encode(e.to_string()))?;
    // bincode enforces its limit only when it decodes.
    if bytes.len() > RAFT_FRAME_MAX {
        return Err(CodecError::TooLong { found: bytes.len(), limit: RAFT_FRAME_MAX });
    }
    if bytes.capacity() > SCRATCH_MAX {
        return Ok(bytes);
    }
    let encoded = bytes.clone();
    SCRATCH.set(bytes);
    Ok(encoded)
}

thread_local! {
    /// A reusable buffer for encoding, because a value's length is not known in advance. Most values are short, and a
    /// fresh buffer would be reallocated five times as it grows.
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// The largest buffer that a thread keeps.
const SCRATCH_MAX: usize = 16 << 10;

/// Decodes a control message or a row: at most `limits::CONTROL_FRAME_MAX` bytes.
#[inline(never)]
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_limited::<T, CONTROL_FRAME_MAX>(bytes, 0)
}

/// Encodes a struct whose last `added` fields are `Option`s that were added after its release. `None` is one zero byte, so
/// dropping up to `added` final zeros gives the released bytes while all of those fields are `None`.
pub fn encode_extended<T: Serialize>(value: &T, added: usize) -> Result<Vec<u8>, CodecError> {
    let mut bytes = encode(value)?;
    for _ in 0..added {
        bytes.pop_if(|last| *last == 0);
    }
    Ok(bytes)
}

/// Decodes the result of [`encode_extended`], also from a release in which fewer fields had been added.
pub fn decode_extended<T: DeserializeOwned>(bytes: &[u8], added: usize) -> Result<T, CodecError> {
    match added {
        0 => decode(bytes),
        _ => decode_limited::<T, CONTROL_FRAME_MAX>(&[bytes, &vec![0; added]].concat(), added),
    }
}

/// Decodes a Raft message or log entry: at most `limits::RAFT_FRAME_MAX` bytes.
#[inline(never)]
pub fn decode_large<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    decode_limited::<T, RAFT_FRAME_MAX>(bytes, 0)
}

/// The last `padding` bytes may be left over.
fn decode_limited<T: DeserializeOwned, const LIMIT: usize>(bytes: &[u8], padding: usize) -> Result<T, CodecError> {
    if bytes.len() > LIMIT {
        return Err(CodecError::TooLong { found: bytes.len(), limit: LIMIT });
    }
    let (value, used) =
        bincode::serde::decode_from_slice(bytes, config::<LIMIT>()).map_err(|e| CodecError::Decode(e.to_string()))?;
    if used + padding < bytes.len() {
        return Err(CodecError::Trailing(bytes.len() - padding - used));
    }
    Ok(value)
}

fn config<const LIMIT: usize>()
-> bincode::config::Configuration<bincode::config::LittleEndian, bincode::config::Fixint, bincode::config::Limit<LIMIT>>
{
    bincode::config::standard().with_little_endian().with_fixed_int_encoding().with_limit::<LIMIT>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hostile_length_is_an_error_and_takes_no_memory() {
        let hostile = u64::MAX.to_le_bytes();
        assert!(decode::<Vec<u8>>(&hostile).is_err());
        assert!(decode::<Vec<u64>>(&(1u64 << 40).to_le_bytes()).is_err());
    }

    #[test]
    fn what_could_not_be_decoded_is_not_encoded() {
        assert!(encode(&vec![0u8; RAFT_FRAME_MAX - 8]).is_ok());
        assert!(matches!(encode(&vec![0u8; RAFT_FRAME_MAX - 7]), Err(CodecError::TooLong { .. })));
    }

    #[test]
    fn added_fields_change_no_byte_until_they_are_set() {
        type Twice = (u16, Option<u16>, Option<u16>);
        let values = [None, Some(0), Some(1), Some(0x100)];
        for (old, first, second) in [0, 0x100].into_iter().flat_map(|old| {
            values.into_iter().flat_map(move |first| values.into_iter().map(move |second| (old, first, second)))
        }) {
            let bytes = encode_extended::<Twice>(&(old, first, second), 2).unwrap();
            assert_eq!(decode_extended::<Twice>(&bytes, 2).unwrap(), (old, first, second));
            assert_eq!(bytes == encode_extended(&(old, first), 1).unwrap(), second.is_none());
            assert_eq!(bytes == encode(&old).unwrap(), first.is_none() && second.is_none());
            // An earlier release must not read a value without a field that is set.
            assert_eq!(decode_extended::<(u16, Option<u16>)>(&bytes, 1).is_ok(), second.is_none());
        }
    }

    #[test]
    fn a_byte_left_over_is_an_error() {
        let mut bytes = encode(&7u32).unwrap();
        bytes.push(0);
        assert!(matches!(decode::<u32>(&bytes), Err(CodecError::Trailing(1))));
    }
}
