//! Reads from a backup file which metadata groups it concerns (`CONSISTENCY.md`, section 13.2). It verifies no page.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use dfs_namenode::backup::Reader;
use dfs_proto::codec;
use dfs_proto::limits::CONTROL_FRAME_MAX;
use dfs_proto::msg::backup::{BackupManifest, BackupPage};
use dfs_proto::msg::groups::{GroupEntry, GroupId};

const HEADER_BYTES: i64 = 16;
const CHECKSUM_BYTES: i64 = 32;

/// The row that lists the groups.
const TABLE: &str = "counters";
const KEY: &[u8] = b"groups";

pub fn group_of(manifest: &BackupManifest) -> GroupId {
    manifest.namenodes.first().map_or(GroupId::FIRST, |first| GroupId::of_namenode(first.node))
}

/// `None` for a damaged file, and for a pipe, which can be read only once.
pub fn own_group(path: &Path) -> Option<GroupId> {
    let block = next_block(&mut path.is_file().then(|| open(path))?.ok()?, &[]).ok()??;
    codec::decode(&block).ok().as_ref().map(group_of)
}

/// The groups other than group 0 that the cluster had at the time of the backup.
pub fn other_groups(path: &Path) -> io::Result<Vec<GroupId>> {
    if let Some(label) = Reader::new(File::open(path)?).map_err(io::Error::other)?.label {
        return Ok(label.groups.into_iter().filter_map(GroupId::new).collect());
    }
    let (mut input, start) = (open(path)?, codec::encode(&TABLE).map_err(io::Error::other)?);
    let _manifest = next_block(&mut input, &[])?;
    while let Some(block) = next_block(&mut input, &start)? {
        let page: BackupPage = codec::decode(&block).map_err(io::Error::other)?;
        if let Some((_, value)) = page.rows.iter().find(|(key, _)| key == KEY) {
            let entries: Vec<GroupEntry> = codec::decode(value).map_err(io::Error::other)?;
            return Ok(entries.iter().map(GroupEntry::group).collect());
        }
    }
    Ok(Vec::new())
}

fn open(path: &Path) -> io::Result<BufReader<File>> {
    let mut input = BufReader::new(File::open(path)?);
    input.seek_relative(HEADER_BYTES)?;
    Ok(input)
}

/// The next block that begins with `start`. It seeks past the others, because a backup can have hundreds of gigabytes.
fn next_block(input: &mut BufReader<File>, start: &[u8]) -> io::Result<Option<Vec<u8>>> {
    loop {
        let mut len = [0; 4];
        input.read_exact(&mut len)?;
        let len = match u32::from_le_bytes(len) as usize {
            0 => return Ok(None),
            len if len > CONTROL_FRAME_MAX => return Err(io::ErrorKind::InvalidData.into()),
            len => len,
        };
        let mut block = vec![0; len.min(start.len())];
        input.read_exact(&mut block)?;
        if block == start {
            block.resize(len, 0);
            input.read_exact(&mut block[start.len()..])?;
            return input.seek_relative(CHECKSUM_BYTES).map(|()| Some(block));
        }
        input.seek_relative((len - block.len()) as i64 + CHECKSUM_BYTES)?;
    }
}
