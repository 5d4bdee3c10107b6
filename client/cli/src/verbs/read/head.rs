use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;

use super::cat;
use crate::context::Context;
use crate::error::Result;
use crate::operands;
use crate::path::DfsPath;
use crate::transfer::READ_BYTES;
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
    if let Some(bytes) = args.bytes {
        return cat::for_each(context, &args.paths, bytes, READ_BYTES, async |pieces| {
            cat::print(context, pieces).await
        })
        .await;
    }
    let step = if args.lines > 1000 { READ_BYTES } else { LINES_READ_BYTES };
    let limit = if args.lines == 0 { 0 } else { u64::MAX };
    cat::for_each(context, &args.paths, limit, step, async |pieces| print_lines(context, pieces, args.lines).await)
        .await
}

async fn print_lines(context: &Context, mut pieces: BoxStream<'static, Result<Bytes>>, mut left: u64) -> Result {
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
