//! Turns a file that a person has saved into text. Every reader of configuration files, lists and patterns uses it.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The limit for a file with settings, rules or keys.
const SETTINGS_MAX_BYTES: u64 = 4 << 20;

/// As [`read_from`], for a file with settings, rules or keys.
pub fn read(path: &Path) -> io::Result<String> {
    read_from(File::open(path)?, SETTINGS_MAX_BYTES)
}

/// Reads UTF-8, or UTF-16 with a byte order mark. The result has no mark, and `str::lines` splits it at every line end.
pub fn read_from(input: impl Read, max_bytes: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(max_bytes + 1).read_to_end(&mut bytes)? as u64 > max_bytes {
        return Err(io::Error::other(format!("it is too large: the limit is {} MiB", max_bytes >> 20)));
    }
    decode(&bytes).map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, format!("{cause}; save it as UTF-8")))
}

fn decode(bytes: &[u8]) -> Result<String, String> {
    let not_utf16 = |_| "it is not valid UTF-16";
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).map_err(not_utf16)?,
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).map_err(not_utf16)?,
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => str::from_utf8(rest).map(str::to_owned).map_err(|error| {
            format!("line {} is not UTF-8 (it may be Latin-1 or Windows-1252)", line_at(rest, error.valid_up_to()))
        })?,
    };
    if text.contains('\0') {
        return Err("it contains NUL bytes (it may be binary, UTF-32, or UTF-16 without a byte order mark)".to_owned());
    }
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// The number of the line that holds the byte at `offset`, counted from 1.
pub(crate) fn line_at(bytes: &[u8], offset: usize) -> usize {
    1 + bytes.iter().take(offset).filter(|byte| **byte == b'\n').count()
}
