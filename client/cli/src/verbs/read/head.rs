use futures::StreamExt;

use crate::context::Context;
use crate::error::Result;
use crate::operands::{self, Effect};
use crate::path::DfsPath;
use crate::remote::Remote;
use crate::transfer::{READ_BYTES, read_ahead};
use crate::units::parse_size;

/// Print the first lines or bytes of files
#[derive(clap::Args, Debug)]
#[command(before_help = "Examples:\n  dfs head /logs/today\n  dfs head -c 1M /data/a.bin > start.bin")]
pub struct Args {
    /// Number of lines to print
    #[arg(short = 'n', long, default_value_t = 10, conflicts_with = "bytes")]
    lines: u64,
    /// Print this many bytes instead of lines; accepts the suffixes K, M and G
    #[arg(short = 'c', long, value_parser = parse_size)]
    bytes: Option<u64>,
    #[arg(required = true)]
    paths: Vec<DfsPath>,
}

/// Lines are short, so ten of them do not need a read of a megabyte.
const LINES_READ_BYTES: u64 = 64 << 10;

pub async fn run(context: &Context, mut args: Args) -> Result {
    operands::locate_to_read(context, &mut args.paths).await?;
    operands::for_each(context, &args.paths, Effect::Reads, async |remote, path, _| {
        print(context, &args, remote, path).await.map_err(|failure| failure.at(path))
    })
    .await
}

async fn print(context: &Context, args: &Args, remote: &Remote, path: &DfsPath) -> Result {
    let (file, size) = super::cat::open(remote, path).await?;
    if let Some(bytes) = args.bytes {
        return super::cat::print_range(context, &file, 0, size.min(bytes)).await;
    }
    let mut left = args.lines;
    let step = if left > 1000 { READ_BYTES } else { LINES_READ_BYTES };
    let mut pieces = read_ahead(&file, 0, size, step);
    while left > 0 {
        let Some(piece) = pieces.next().await else { break };
        let piece = piece?;
        let end = end_of_lines(&piece, &mut left);
        context.out.bytes(&piece[..end])?;
    }
    context.out.flush()
}

/// The offset at which the first `left` lines of `bytes` end. Subtracts the lines that end in `bytes` from `left`.
fn end_of_lines(bytes: &[u8], left: &mut u64) -> usize {
    for (at, byte) in bytes.iter().enumerate() {
        if *byte == b'\n' {
            *left -= 1;
            if *left == 0 {
                return at + 1;
            }
        }
    }
    bytes.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_counted_across_pieces() {
        let mut left = 3;
        assert_eq!(end_of_lines(b"a\nb\nc", &mut left), 5);
        assert_eq!(left, 1);
        assert_eq!(end_of_lines(b"d\ne\n", &mut left), 2);
        assert_eq!(left, 0);
    }
}
