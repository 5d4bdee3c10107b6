//! Lists, pattern files and ACL files, which give the same result however an editor has saved them.

use std::fs::File;
use std::io;
use std::path::Path;

use dfs_rpc::text_file::read_from;

use crate::error::{Failure, Result};

/// Enough for a list of a few million paths. The limit stops an endless input before it exhausts the memory.
const MAX_BYTES: u64 = 256 << 20;

/// Reads a local file, or standard input for `-`, in UTF-8 or in UTF-16 with a byte order mark.
pub fn read(path: &Path) -> Result<String> {
    if path == Path::new("-") {
        return read_from(io::stdin(), MAX_BYTES).map_err(|error| Failure::io("standard input", &error));
    }
    File::open(path).and_then(|file| read_from(file, MAX_BYTES)).map_err(|error| Failure::local(path, &error))
}

/// The lines that are not blank, without their line ends. Spaces stay, because a file name can begin or end with one.
/// Any line can begin with a byte order mark if `cat` has joined several files, so the marks are removed here too.
pub fn lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(|line| line.trim_start_matches('\u{feff}').trim_end_matches('\r'));
    lines.filter(|line| !line.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines_of(bytes: &[u8]) -> Result<Vec<String>> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        Ok(lines(&read(file.path())?).map(str::to_owned).collect())
    }

    #[test]
    fn a_list_has_the_same_lines_however_it_was_saved() {
        let windows = "\u{feff}uploads/\r\n\r\n \t\r\ncafé \r\n";
        let utf16 = |unit: fn(u16) -> [u8; 2]| windows.encode_utf16().flat_map(unit).collect::<Vec<_>>();
        for bytes in [
            "uploads/\ncafé ".as_bytes(),
            "uploads/\rcafé \r".as_bytes(),
            "\u{feff}uploads/\r\n\u{feff}café \r".as_bytes(),
            windows.as_bytes(),
            &utf16(u16::to_le_bytes),
            &utf16(u16::to_be_bytes),
        ] {
            assert_eq!(lines_of(bytes).unwrap(), ["uploads/", "café "], "{bytes:?}");
        }
    }

    #[test]
    fn an_ambiguous_encoding_is_refused_with_its_cause() {
        for (bytes, cause) in [
            (&b"a\ncaf\xe9\n"[..], "line 2 is not UTF-8"),
            (b"a\0\n\0", "UTF-16 without a byte order mark"),
            (b"\xff\xfea\0\n", "not valid UTF-16"),
        ] {
            let failure = lines_of(bytes).unwrap_err();
            assert!(failure.message().contains(cause), "{failure}");
        }
        assert!(read_from(io::repeat(b'a'), 1 << 20).unwrap_err().to_string().contains("the limit is 1 MiB"));
    }
}
