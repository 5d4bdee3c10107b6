//! The flags that the copying verbs share.

use super::decide::{Existing, Keep, Options};
use crate::error::Failure;
use crate::units;

#[derive(clap::Args, Debug)]
pub struct CommonFlags {
    /// Preserve what -p does, and hard links, extended attributes and special files
    #[arg(short = 'a', long)]
    archive: bool,
    /// Preserve timestamps, ownership, permissions and ACLs
    #[arg(short = 'p', long)]
    preserve: bool,
    /// Copy at most RATE per second, such as 500K or 1.5M; a plain number means KiB, and 0 means no limit
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    bwlimit: Option<u64>,
    /// Number of files to copy in parallel; a file of 1 MiB or more counts as four
    #[arg(short = 't', long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=256))]
    threads: u16,
}

#[derive(clap::Args, Debug)]
pub struct CopyFlags {
    /// Overwrite existing files
    #[arg(short = 'f', long)]
    force: bool,
    /// Skip existing files; overrides -f and -u
    #[arg(short = 'n', long)]
    no_clobber: bool,
    /// Overwrite existing files that are older than the source, and skip the others
    #[arg(short = 'u', long)]
    update: bool,
    #[command(flatten)]
    common: CommonFlags,
}

impl CommonFlags {
    pub fn options(&self, existing: Existing) -> Options {
        Options {
            existing,
            keep: match (self.archive, self.preserve) {
                (true, _) => Keep::Everything,
                (false, true) => Keep::Permissions,
                (false, false) => Keep::Nothing,
            },
            recursive: true,
            bytes_per_s: self.bwlimit.filter(|rate| *rate > 0),
            threads: self.threads.into(),
            ..Options::default()
        }
    }
}

impl CopyFlags {
    pub fn options(&self) -> Options {
        self.common.options(match (self.no_clobber, self.update, self.force) {
            (true, _, _) => Existing::Skip,
            (_, true, _) => Existing::ReplaceOlder,
            (_, _, true) => Existing::Replace,
            _ => Existing::Refuse,
        })
    }
}

/// The sources and the destination. Clap cannot split them itself if a flag stands between two of them.
pub fn split_operands<T>(operands: &[T]) -> crate::error::Result<(&[T], &T)> {
    match operands.split_last() {
        Some((destination, sources)) if !sources.is_empty() => Ok((sources, destination)),
        _ => Err(Failure::usage("a source and a destination are required")),
    }
}

/// Bytes per second. A plain number means KiB, as in rsync and rclone.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let size = text.trim().trim_end_matches("/s");
    if size.ends_with(|c: char| c.is_ascii_digit()) {
        return units::parse_size(&format!("{size}K"))
            .map_err(|_| format!("`{text}` is not a rate; write it like 500K or 1.5M"));
    }
    units::parse_size(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_without_a_unit_is_in_kib() {
        assert_eq!(["100", "2M", "2MiB/s", "0"].map(parse_rate), [100 << 10, 2 << 20, 2 << 20, 0].map(Ok));
        assert!(parse_rate("fast").is_err() && parse_rate("-1").is_err());
    }
}
