//! One line of a golden file: `TYPE[/TAG...] HEX [since:RULES] LABEL`.

use std::fmt;

/// The label of bytes that must no longer decode.
pub const RETIRED: &str = "retired";

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Line {
    pub root: String,
    /// Tags that precede `bytes`. They are set if the bytes were recorded for an enum that has since joined `root`.
    pub tags: Vec<u32>,
    pub bytes: Vec<u8>,
    /// The rules of the first release that can decode the bytes, or 0.
    pub since: u32,
    /// The decoded value, or [`RETIRED`].
    pub label: String,
}

impl Line {
    pub fn parse(text: &str) -> Option<Line> {
        let (root, rest) = text.split_once(' ')?;
        let (hex, rest) = rest.split_once(' ')?;
        let (since, label) = rest.strip_prefix("since:").map_or(Some(("0", rest)), |rest| rest.split_once(' '))?;
        let (mut path, hex) = (root.split('/'), hex.trim_matches('-'));
        let byte = |at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok();
        Some(Line {
            root: path.next()?.to_owned(),
            tags: path.map(|tag| tag.parse().ok()).collect::<Option<_>>()?,
            bytes: (0..hex.len()).step_by(2).map(byte).collect::<Option<_>>()?,
            since: since.parse().ok()?,
            label: label.to_owned(),
        })
    }

    /// The encoding of the whole value.
    pub fn encoded(&self) -> Vec<u8> {
        self.tags.iter().flat_map(|tag| tag.to_le_bytes()).chain(self.bytes.iter().copied()).collect()
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.root)?;
        self.tags.iter().try_for_each(|tag| write!(f, "/{tag}"))?;
        f.write_str(if self.bytes.is_empty() { " -" } else { " " })?;
        self.bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
        if self.since > 0 {
            write!(f, " since:{}", self.since)?;
        }
        write!(f, " {}", self.label)
    }
}
