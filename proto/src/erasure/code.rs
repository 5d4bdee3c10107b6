//! The Reed-Solomon code of a stripe. `datanode/FORMAT.md` specifies it.
//!
//! The code works on blocks of 64 bytes. Block `n` of one member depends only on block `n` of the others, so any aligned
//! range can be decoded alone. A member that is shorter than the range is padded with zeros.

use reed_solomon_simd::engine::{DefaultEngine, Engine, GF_MODULUS, tables};
use reed_solomon_simd::{ReedSolomonDecoder, ReedSolomonEncoder};

/// The alignment of parity lengths and of decoded ranges, in bytes.
pub const BLOCK: u32 = 64;

const BLOCK_LEN: usize = BLOCK as usize;

/// Bytes that are combined at a time, so that the partial result stays in the first-level cache.
const SLICE_LEN: usize = 16 << 10;

static ZEROS: [u8; SLICE_LEN] = [0; SLICE_LEN];

/// The numbers of members in one stripe. Data members come first, then parity members.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Code {
    pub data: usize,
    pub parity: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum CodeError {
    #[error("the Reed-Solomon code refused its input: {0}")]
    Input(String),
    #[error("data chunk {0} of the stripe differs from what the parity decodes to")]
    Mismatch(usize),
}

impl From<reed_solomon_simd::Error> for CodeError {
    fn from(error: reed_solomon_simd::Error) -> CodeError {
        CodeError::Input(error.to_string())
    }
}

/// One member as a weighted sum of others. This is several times faster than a full decoding for each range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Combination {
    /// For each source, the logarithm of its weight, or `None` for a weight of zero.
    weights: Vec<Option<u16>>,
}

impl Code {
    /// Expresses the member `wanted` by `sources`, which are `data` different members.
    pub fn combination(self, sources: &[usize], wanted: usize) -> Result<Combination, CodeError> {
        if sources.len() != self.data || self.data > BLOCK_LEN / 2 || wanted >= self.data + self.parity {
            return Err(CodeError::Input(format!("member {wanted} from {sources:?} in {self:?}")));
        }
        // A block has 32 symbols: their low bytes, then their high bytes. The code is linear in each of them. With a 1
        // as symbol `n` of source `n`, symbol `n` of the result is the weight of that source.
        let unit = |at: usize| std::array::from_fn(|byte| u8::from(byte == at));
        let units: Vec<[u8; BLOCK_LEN]> = (0..self.data).map(unit).collect();
        let known: Vec<(usize, &[u8])> = sources.iter().zip(&units).map(|(at, block)| (*at, &block[..])).collect();
        let mut members = self.decode(&known)?;
        members.extend(self.encode(&members)?);
        let (block, log) = (&members[wanted], &tables::get_exp_log().log);
        let symbol = |at: usize| u16::from_le_bytes([block[at], block[at + BLOCK_LEN / 2]]);
        let weights = (0..self.data).map(symbol).map(|weight| (weight != 0).then(|| log[usize::from(weight)]));
        Ok(Combination { weights: weights.collect() })
    }

    /// Checks a range of all members: data members are decoded from each parity member and compared with the stored
    /// ones. It uses the library's decoder and no [`Combination`], so it also checks that shortcut.
    pub fn verify(self, members: &[impl AsRef<[u8]>], len: usize) -> Result<(), CodeError> {
        if members.len() != self.data + self.parity || self.data == 0 {
            return Err(CodeError::Input(format!("{} members in {self:?}", members.len())));
        }
        let pad = |member: &[u8]| {
            let mut padded = vec![0; len.next_multiple_of(BLOCK_LEN).max(member.len())];
            padded[..member.len()].copy_from_slice(member);
            padded
        };
        let members: Vec<Vec<u8>> = members.iter().map(|member| pad(member.as_ref())).collect();
        let parity: Vec<usize> = (self.data..members.len()).collect();
        for parity in parity.chunks(self.data) {
            let sources = (parity.len()..self.data).chain(parity.iter().copied());
            let decoded = self.decode(&sources.map(|at| (at, &members[at][..])).collect::<Vec<_>>())?;
            if let Some(at) = (0..parity.len()).find(|at| decoded[*at] != members[*at]) {
                return Err(CodeError::Mismatch(at));
            }
        }
        Ok(())
    }

    /// All data members, from some members of equal length.
    fn decode(self, known: &[(usize, &[u8])]) -> Result<Vec<Vec<u8>>, CodeError> {
        let len = known.first().map_or(0, |(_, bytes)| bytes.len());
        let mut decoder = ReedSolomonDecoder::new(self.data, self.parity, len)?;
        let mut data = vec![Vec::new(); self.data];
        for (at, bytes) in known {
            match at.checked_sub(self.data) {
                Some(parity) => decoder.add_recovery_shard(parity, bytes)?,
                None => {
                    decoder.add_original_shard(*at, bytes)?;
                    data[*at] = bytes.to_vec();
                }
            }
        }
        let decoded = decoder.decode()?;
        for (at, bytes) in decoded.restored_original_iter() {
            data[at] = bytes.to_vec();
        }
        Ok(data)
    }

    /// The parity members of data members of equal length.
    fn encode(self, data: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, CodeError> {
        let mut encoder = ReedSolomonEncoder::new(self.data, self.parity, data.first().map_or(0, Vec::len))?;
        data.iter().try_for_each(|member| encoder.add_original_shard(member))?;
        let encoded = encoder.encode()?;
        Ok(encoded.recovery_iter().map(<[u8]>::to_vec).collect())
    }
}

impl Combination {
    /// Computes `len` bytes of the wanted member. `sources` are in the order given to [`Code::combination`], and start
    /// at the same multiple of [`BLOCK`]. They must include the whole last block, unless their member ends before.
    pub fn apply(&self, sources: &[impl AsRef<[u8]>], len: usize) -> Vec<u8> {
        assert_eq!(sources.len(), self.weights.len());
        let terms = sources.iter().zip(&self.weights).filter_map(|(bytes, weight)| Some((bytes.as_ref(), (*weight)?)));
        let terms: Vec<(&[u8], u16)> = terms.collect();
        let (engine, modulus) = (DefaultEngine::new(), u32::from(GF_MODULUS));
        // Zeroing one slice at a time keeps it in the cache, and spares the allocator from mapping fresh pages.
        let total = len.next_multiple_of(BLOCK_LEN);
        let mut result = Vec::with_capacity(total);
        for start in (0..total).step_by(SLICE_LEN) {
            let end = total.min(start + SLICE_LEN);
            result.extend_from_slice(&ZEROS[..end - start]);
            let sum = &mut result[start..];
            // Horner's method, because the engine multiplies in place: add a term, then scale by the ratio of its
            // weight to the next one.
            for (at, (bytes, weight)) in terms.iter().enumerate() {
                xor(sum, bytes.get(start..).unwrap_or_default());
                let next = terms.get(at + 1).map_or(0, |(_, weight)| u32::from(*weight));
                let ratio = (u32::from(*weight) + modulus - next) % modulus;
                engine.mul(sum.as_chunks_mut().0, ratio as u16);
            }
        }
        result.truncate(len);
        result
    }
}

/// Adds as much of `term` as fits.
fn xor(sum: &mut [u8], term: &[u8]) {
    let len = sum.len().min(term.len());
    let ((sum_words, sum_rest), (words, rest)) = (sum[..len].as_chunks_mut::<16>(), term[..len].as_chunks::<16>());
    for (sum, word) in sum_words.iter_mut().zip(words) {
        *sum = (u128::from_ne_bytes(*sum) ^ u128::from_ne_bytes(*word)).to_ne_bytes();
    }
    sum_rest.iter_mut().zip(rest).for_each(|(sum, byte)| *sum ^= byte);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Data members of different lengths up to `len`, and their parity from the library's encoder.
    fn stripe(code: Code, len: usize) -> Vec<Vec<u8>> {
        let member = |at: usize| {
            let mut bytes = vec![0; len - at * 37 % len];
            let seed = [code.data as u8, code.parity as u8, at as u8];
            blake3::Hasher::new().update(&seed).finalize_xof().fill(&mut bytes);
            bytes
        };
        let mut members: Vec<Vec<u8>> = (0..code.data).map(member).collect();
        let mut padded = members.clone();
        padded.iter_mut().for_each(|member| member.resize(len.next_multiple_of(BLOCK_LEN), 0));
        members.extend(code.encode(&padded).unwrap());
        members
    }

    fn codes() -> impl Iterator<Item = Code> {
        (1..=16).flat_map(|data| (1..=4).map(move |parity| Code { data, parity }))
    }

    /// Rebuilds each lost member for every way to lose `parity` members. Smaller losses use one of the same source sets.
    fn decode_every_loss(code: Code) -> usize {
        let (members, width) = (stripe(code, 200), code.data + code.parity);
        let losses = (0_u32..1 << width).filter(|lost| lost.count_ones() as usize == code.parity);
        let decode = |lost: u32| {
            let (lost, sources): (Vec<usize>, Vec<usize>) = (0..width).partition(|at| lost & (1 << at) != 0);
            let bytes: Vec<&Vec<u8>> = sources.iter().map(|at| &members[*at]).collect();
            for wanted in lost {
                let decoded = code.combination(&sources, wanted).unwrap().apply(&bytes, members[wanted].len());
                assert_eq!(decoded, members[wanted], "member {wanted} from {sources:?} in {code:?}");
            }
        };
        let mut patterns = 0;
        for lost in losses {
            decode(lost);
            patterns += 1;
        }
        patterns
    }

    #[test]
    fn every_loss_pattern_of_the_narrow_schemes_decodes() {
        let patterns: usize = codes().filter(|code| code.data + code.parity <= 9).map(decode_every_loss).sum();
        assert_eq!(patterns, 623);
    }

    #[test]
    fn every_loss_pattern_of_the_wide_schemes_decodes() {
        let patterns: usize = codes().filter(|code| code.data + code.parity > 9).map(decode_every_loss).sum();
        assert_eq!(patterns, 25_689);
    }

    #[test]
    fn an_aligned_range_decodes_alone() {
        let code = Code { data: 6, parity: 3 };
        let (members, sources) = (stripe(code, 3 * SLICE_LEN + 100), [8, 0, 2, 3, 6, 5]);
        let combination = code.combination(&sources, 1).unwrap();
        for (start, len) in [(0, 1), (64, 33), (SLICE_LEN - 64, SLICE_LEN + 65), (3 * SLICE_LEN, 63_usize)] {
            let end = start + len.next_multiple_of(BLOCK_LEN);
            let range = |at: usize| members[at].get(start..end.min(members[at].len())).unwrap_or_default();
            assert_eq!(combination.apply(&sources.map(range), len), members[1][start..start + len]);
        }
    }

    #[test]
    fn verification_notices_a_flipped_bit_in_any_member() {
        for code in [(1, 3), (2, 1), (2, 4), (3, 4), (6, 3), (16, 4)].map(|(data, parity)| Code { data, parity }) {
            let mut members = stripe(code, 1000);
            assert_eq!(code.verify(&members, 1000), Ok(()));
            for at in 0..members.len() {
                members[at][70] ^= 4;
                assert!(matches!(code.verify(&members, 1000), Err(CodeError::Mismatch(_))), "{code:?} {at}");
                members[at][70] ^= 4;
            }
        }
    }

    #[test]
    fn invalid_sources_are_refused() {
        let code = Code { data: 2, parity: 1 };
        for (sources, wanted) in [(&[0][..], 1), (&[0, 0], 1), (&[0, 3], 1), (&[0, 1], 3)] {
            assert!(code.combination(sources, wanted).is_err(), "{sources:?}");
        }
    }

    /// Stored parity must decode with every later version of the library.
    #[test]
    fn the_parity_of_every_scheme_is_stable() {
        let mut hasher = blake3::Hasher::new();
        codes().flat_map(|code| stripe(code, 200)).for_each(|member| _ = hasher.update(&member));
        assert_eq!(&hasher.finalize().to_hex()[..16], "db9ff6d16432c3b4");
    }
}
