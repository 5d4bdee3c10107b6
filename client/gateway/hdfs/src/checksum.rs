//! HDFS's checksums. The gateway computes them from data that the client library has verified, and stores none.

use dfs_client::File;
use md5::{Digest, Md5};

use crate::exception::Result;
use crate::fs::Pieces;

/// The bytes that one CRC covers in everything that the gateway sends.
pub const CHUNK_BYTES: usize = 512;
pub const CRC_BYTES: usize = 4;

/// The discriminants are those of the wire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    None = 0,
    Crc32 = 1,
    Crc32c = 2,
}

/// How a writer protects its packets.
#[derive(Clone, Copy, Debug)]
pub struct Scheme {
    kind: Kind,
    chunk_bytes: usize,
}

impl Scheme {
    pub fn new(kind: u32, chunk_bytes: u32) -> Option<Scheme> {
        let kind = [Kind::None, Kind::Crc32, Kind::Crc32c].into_iter().find(|known| *known as u32 == kind)?;
        (chunk_bytes > 0).then_some(Scheme { kind, chunk_bytes: chunk_bytes as usize })
    }

    pub fn verify(self, data: &[u8], sums: &[u8]) -> bool {
        let crc: fn(&[u8]) -> u32 = match self.kind {
            Kind::None => return sums.is_empty(),
            Kind::Crc32 => crc32fast::hash,
            Kind::Crc32c => crc32c::crc32c,
        };
        let (sums, left_over) = sums.as_chunks::<CRC_BYTES>();
        let expected = data.chunks(self.chunk_bytes).map(|chunk| crc(chunk).to_be_bytes());
        left_over.is_empty() && expected.eq(sums.iter().copied())
    }
}

/// Appends the CRC32C of each chunk of `data`.
pub fn append_sums(data: &[u8], to: &mut Vec<u8>) {
    for chunk in data.chunks(CHUNK_BYTES) {
        to.extend_from_slice(&crc32c::crc32c(chunk).to_be_bytes());
    }
}

/// The MD5 of a block's CRCs.
pub async fn md5_of_crcs(file: &File, offset: u64, len: u64) -> Result<Vec<u8>> {
    let (mut pieces, mut md5, mut sums) = (Pieces::new(file.clone(), offset, len), Md5::new(), Vec::new());
    while let Some(piece) = pieces.next().await? {
        sums.clear();
        append_sums(&piece, &mut sums);
        md5.update(&sums);
    }
    Ok(md5.finalize().to_vec())
}

/// The CRC32C of a whole block. Clients combine these into a checksum that does not depend on the block size.
pub async fn composite_crc(file: &File, offset: u64, len: u64) -> Result<Vec<u8>> {
    let (mut pieces, mut crc) = (Pieces::new(file.clone(), offset, len), 0);
    while let Some(piece) = pieces.next().await? {
        crc = crc32c::crc32c_append(crc, &piece);
    }
    Ok(crc.to_be_bytes().to_vec())
}

/// The algorithm's name and the serialised checksum of a file, from the concatenated MD5s of its blocks.
pub fn of_file(mut block_md5s: Vec<u8>, block_bytes: u64) -> (String, Vec<u8>) {
    let (chunk_bytes, crc) = if block_md5s.is_empty() { (0, "CRC32") } else { (CHUNK_BYTES as u32, "CRC32C") };
    let crcs_per_block = if block_md5s.len() > 16 { block_bytes / CHUNK_BYTES as u64 } else { 0 };
    // Hadoop hashes its whole buffer, which starts at 32 bytes and doubles.
    block_md5s.resize(block_md5s.len().next_power_of_two().max(32), 0);
    let md5 = Md5::digest(&block_md5s);
    let bytes = [&chunk_bytes.to_be_bytes()[..], &crcs_per_block.to_be_bytes()[..], &md5[..]].concat();
    (format!("MD5-of-{crcs_per_block}MD5-of-{chunk_bytes}{crc}"), bytes)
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
