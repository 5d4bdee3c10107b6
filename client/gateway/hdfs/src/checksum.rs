//! HDFS's checksums. The gateway computes them from data that the client library has verified, and stores none.

use dfs_client::{Caller, Dfs, ErrorKind, File, InodeId, Tolerate, XattrMode, XattrName, XattrValue};
use md5::{Digest, Md5};

use crate::exception::Result;
use crate::fs::{PIECE_BYTES, Pieces};

/// The bytes that one CRC covers in the packets that the gateway sends.
pub const CHUNK_BYTES: usize = 512;
pub const CRC_BYTES: usize = 4;
/// Holds a file's scheme unless that is the default: the kind and the bytes of a chunk, as two big-endian `u32`.
const SCHEME_XATTR: &str = "trusted.dfs.hdfs-checksum";

/// The discriminants are those of the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    None = 0,
    Crc32 = 1,
    Crc32c = 2,
}

/// How a writer protects its packets. The first writer's scheme also defines the file's checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Scheme {
    pub kind: Kind,
    pub chunk_bytes: usize,
}

impl Kind {
    /// Continues the CRC of the preceding bytes, which is 0 at the start.
    fn append(self, crc: u32, data: &[u8]) -> u32 {
        match self {
            Kind::None => 0,
            Kind::Crc32 => {
                let mut hasher = crc32fast::Hasher::new_with_initial(crc);
                hasher.update(data);
                hasher.finalize()
            }
            Kind::Crc32c => crc32c::crc32c_append(crc, data),
        }
    }
}

impl Scheme {
    pub const DEFAULT: Scheme = Scheme { kind: Kind::Crc32c, chunk_bytes: CHUNK_BYTES };

    pub fn new(kind: u32, chunk_bytes: u32) -> Option<Scheme> {
        let kind = [Kind::None, Kind::Crc32, Kind::Crc32c].into_iter().find(|known| *known as u32 == kind)?;
        (chunk_bytes > 0).then_some(Scheme { kind, chunk_bytes: chunk_bytes as usize })
    }

    pub fn verify(self, data: &[u8], sums: &[u8]) -> bool {
        if self.kind == Kind::None {
            return sums.is_empty();
        }
        let (sums, left_over) = sums.as_chunks::<CRC_BYTES>();
        left_over.is_empty() && self.sums(data).eq(sums.iter().copied())
    }

    fn sums(self, data: &[u8]) -> impl Iterator<Item = [u8; CRC_BYTES]> {
        data.chunks(self.chunk_bytes).map(move |chunk| self.kind.append(0, chunk).to_be_bytes())
    }

    /// Whether the gateway can compute a file's checksum with this scheme.
    fn suits_files(self) -> bool {
        self.kind != Kind::None && PIECE_BYTES.is_multiple_of(self.chunk_bytes)
    }

    /// Makes this the scheme of a new file's checksum.
    pub async fn record(self, dfs: &Dfs, inode: InodeId) -> dfs_client::Result<()> {
        if self == Scheme::DEFAULT || !self.suits_files() {
            return Ok(());
        }
        let value = XattrValue::new([self.kind as u32, self.chunk_bytes as u32].map(u32::to_be_bytes).concat())?;
        dfs.set_xattr(&Caller::ROOT, inode, &XattrName::new(SCHEME_XATTR)?, value, XattrMode::Set).await.map(drop)
    }

    pub async fn recorded(dfs: &Dfs, inode: InodeId) -> dfs_client::Result<Scheme> {
        let value = dfs.get_xattr(&Caller::ROOT, inode, &XattrName::new(SCHEME_XATTR)?).await;
        let Some(value) = value.tolerate(&[ErrorKind::NoAttribute])? else { return Ok(Scheme::DEFAULT) };
        let scheme = match value.as_bytes().as_chunks::<4>() {
            ([kind, chunk_bytes], []) => Scheme::new(u32::from_be_bytes(*kind), u32::from_be_bytes(*chunk_bytes)),
            _ => None,
        };
        Ok(scheme.filter(|scheme| scheme.suits_files()).unwrap_or(Scheme::DEFAULT))
    }
}

/// Appends the CRC32C of each chunk of `data`.
pub fn append_sums(data: &[u8], to: &mut Vec<u8>) {
    Scheme::DEFAULT.sums(data).for_each(|sum| to.extend_from_slice(&sum));
}

/// The MD5 of a block's CRCs.
pub async fn md5_of_crcs(scheme: Scheme, file: &File, offset: u64, len: u64) -> Result<Vec<u8>> {
    let (mut pieces, mut md5) = (Pieces::new(file.clone(), offset, len), Md5::new());
    while let Some(piece) = pieces.next().await? {
        scheme.sums(&piece).for_each(|sum| md5.update(sum));
    }
    Ok(md5.finalize().to_vec())
}

/// The CRC of a whole block. Clients combine these into a checksum that does not depend on the block size.
pub async fn composite_crc(kind: Kind, file: &File, offset: u64, len: u64) -> Result<Vec<u8>> {
    let (mut pieces, mut crc) = (Pieces::new(file.clone(), offset, len), 0);
    while let Some(piece) = pieces.next().await? {
        crc = kind.append(crc, &piece);
    }
    Ok(crc.to_be_bytes().to_vec())
}

/// The algorithm's name and the serialised checksum of a file, from the concatenated MD5s of its blocks.
pub fn of_file(scheme: Scheme, mut block_md5s: Vec<u8>, block_bytes: u64) -> (String, Vec<u8>) {
    let chunk_bytes = if block_md5s.is_empty() { 0 } else { scheme.chunk_bytes as u32 };
    let crc = if block_md5s.is_empty() || scheme.kind == Kind::Crc32 { "CRC32" } else { "CRC32C" };
    let crcs_per_block = if block_md5s.len() > 16 { block_bytes / scheme.chunk_bytes as u64 } else { 0 };
    // Hadoop hashes its whole buffer, which starts at 32 bytes and doubles.
    block_md5s.resize(block_md5s.len().next_power_of_two().max(32), 0);
    let md5 = Md5::digest(&block_md5s);
    let bytes = [&chunk_bytes.to_be_bytes()[..], &crcs_per_block.to_be_bytes()[..], &md5[..]].concat();
    (format!("MD5-of-{crcs_per_block}MD5-of-{chunk_bytes}{crc}"), bytes)
}

pub fn hex(bytes: &[u8]) -> String {
    bytes
        .iter()
        .flat_map(|byte| [byte >> 4, byte & 15])
        .filter_map(|digit| char::from_digit(digit.into(), 16))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_crcs_match_their_published_check_values() {
        assert!(Scheme::new(1, 512).unwrap().verify(b"123456789", &0xCBF4_3926_u32.to_be_bytes()));
        assert!(Scheme::new(2, 512).unwrap().verify(b"123456789", &0xE306_9283_u32.to_be_bytes()));
        assert!(Scheme::new(3, 512).is_none() && Scheme::new(2, 0).is_none());
    }

    #[test]
    fn changed_data_and_missing_or_extra_sums_are_refused() {
        let (scheme, mut data, mut sums) = (Scheme::new(2, 512).unwrap(), vec![7; 1300], Vec::new());
        append_sums(&data, &mut sums);
        assert!(scheme.verify(&data, &sums));
        assert!(!scheme.verify(&data, &sums[..8]) && !scheme.verify(&data[..1024], &sums));
        data[1299] ^= 1;
        assert!(!scheme.verify(&data, &sums));
    }
}
