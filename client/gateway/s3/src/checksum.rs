//! MD5 and S3's five checksums: computing them, comparing them with a request, and combining those of parts.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{HeaderMap, HeaderValue};
use md5::{Digest, Md5};
use s3s::crypto::{Checksum as _, Crc32, Crc32c, Crc64Nvme, Sha1, Sha256};
use s3s::dto::{ChecksumAlgorithm, ChecksumType};
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::query::header;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Algorithm {
    Crc32,
    Crc32c,
    Crc64Nvme,
    Sha1,
    Sha256,
}

impl Algorithm {
    const ALL: [Algorithm; 5] =
        [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme, Algorithm::Sha1, Algorithm::Sha256];

    pub fn parse(name: &str) -> Result<Algorithm> {
        let found = Algorithm::ALL.into_iter().find(|algorithm| algorithm.name().eq_ignore_ascii_case(name));
        found.ok_or_else(|| refuse!(NotImplemented, "The checksum algorithm {name:?} is not supported."))
    }

    pub fn of_header(name: &str) -> Option<Algorithm> {
        Algorithm::ALL.into_iter().find(|algorithm| algorithm.header().eq_ignore_ascii_case(name))
    }

    pub fn name(self) -> &'static str {
        match self {
            Algorithm::Crc32 => "CRC32",
            Algorithm::Crc32c => "CRC32C",
            Algorithm::Crc64Nvme => "CRC64NVME",
            Algorithm::Sha1 => "SHA1",
            Algorithm::Sha256 => "SHA256",
        }
    }

    pub fn header(self) -> &'static str {
        match self {
            Algorithm::Crc32 => "x-amz-checksum-crc32",
            Algorithm::Crc32c => "x-amz-checksum-crc32c",
            Algorithm::Crc64Nvme => "x-amz-checksum-crc64nvme",
            Algorithm::Sha1 => "x-amz-checksum-sha1",
            Algorithm::Sha256 => "x-amz-checksum-sha256",
        }
    }

    pub fn dto(self) -> ChecksumAlgorithm {
        ChecksumAlgorithm::from_static(self.name())
    }

    /// A CRC's reflected polynomial and its width in bits.
    pub fn polynomial(self) -> Option<(u64, usize)> {
        match self {
            Algorithm::Crc32 => Some((0xEDB8_8320, 32)),
            Algorithm::Crc32c => Some((0x82F6_3B78, 32)),
            Algorithm::Crc64Nvme => Some((0x9A6C_9329_AC4B_C9B5, 64)),
            Algorithm::Sha1 | Algorithm::Sha256 => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Checksum {
    pub algorithm: Algorithm,
    /// Base64. A checksum of the checksums of N parts ends in `-N`.
    pub value: String,
}

pub fn checksum_type(composite: bool) -> ChecksumType {
    ChecksumType::from_static(if composite { ChecksumType::COMPOSITE } else { ChecksumType::FULL_OBJECT })
}

impl Checksum {
    /// The one checksum that the headers state, if any.
    pub fn in_headers(headers: &HeaderMap) -> Result<Option<Checksum>> {
        let mut stated = Algorithm::ALL.into_iter().filter_map(|algorithm| {
            Some(Checksum { algorithm, value: header(headers, algorithm.header())?.to_owned() })
        });
        match (stated.next(), stated.next()) {
            (first, None) => Ok(first),
            _ => Err(refuse!(InvalidRequest, "A request may have only one x-amz-checksum- header.")),
        }
    }

    pub fn is_composite(&self) -> bool {
        self.value.contains('-')
    }

    pub fn add_to(&self, headers: &mut HeaderMap) {
        if let Ok(value) = HeaderValue::from_str(&self.value) {
            headers.insert(self.algorithm.header(), value);
        }
    }

    /// The checksum of an object, from the checksum and size of each part. `None` if a part's is malformed.
    pub fn of_parts(algorithm: Algorithm, composite: bool, parts: &[(&Checksum, u64)]) -> Option<Checksum> {
        let digests = parts.iter().map(|(part, size)| Some((STANDARD.decode(&part.value).ok()?, *size)));
        let digests: Vec<_> = digests.collect::<Option<_>>()?;
        if composite {
            let mut hasher = Hasher::new(algorithm);
            digests.iter().for_each(|(digest, _)| hasher.update(digest));
            return Some(Checksum { algorithm, value: format!("{}-{}", hasher.finish(), parts.len()) });
        }
        let (polynomial, bits) = algorithm.polynomial()?;
        let crc = digests.iter().fold(0, |crc, (digest, size)| {
            let part = digest.iter().fold(0u64, |number, byte| (number << 8) | u64::from(*byte));
            append_zeros(crc, *size, polynomial, bits) ^ part
        });
        Some(Checksum { algorithm, value: STANDARD.encode(&crc.to_be_bytes()[8 - bits / 8..]) })
    }
}

/// Multiplies `crc` by x^(8 * `bytes`) modulo the polynomial. The CRC of A followed by B is this for A, xor that of B.
fn append_zeros(mut crc: u64, mut bytes: u64, polynomial: u64, bits: usize) -> u64 {
    // Reflected: the highest bit is x^0.
    let multiply = |left: u64, mut right: u64| {
        let mut product = 0;
        for bit in (0..bits).rev() {
            product ^= if (left >> bit) & 1 == 1 { right } else { 0 };
            right = (right >> 1) ^ if right & 1 == 1 { polynomial } else { 0 };
        }
        product
    };
    let mut power = 1u64 << (bits - 9);
    while bytes > 0 {
        if bytes & 1 == 1 {
            crc = multiply(crc, power);
        }
        (power, bytes) = (multiply(power, power), bytes >> 1);
    }
    crc
}

enum Hasher {
    Crc32(Crc32),
    Crc32c(Crc32c),
    Crc64Nvme(Crc64Nvme),
    Sha1(Sha1),
    Sha256(Sha256),
}

impl Hasher {
    fn new(algorithm: Algorithm) -> Hasher {
        match algorithm {
            Algorithm::Crc32 => Hasher::Crc32(Crc32::new()),
            Algorithm::Crc32c => Hasher::Crc32c(Crc32c::new()),
            Algorithm::Crc64Nvme => Hasher::Crc64Nvme(Crc64Nvme::new()),
            Algorithm::Sha1 => Hasher::Sha1(Sha1::new()),
            Algorithm::Sha256 => Hasher::Sha256(Sha256::new()),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Hasher::Crc32(hasher) => hasher.update(bytes),
            Hasher::Crc32c(hasher) => hasher.update(bytes),
            Hasher::Crc64Nvme(hasher) => hasher.update(bytes),
            Hasher::Sha1(hasher) => hasher.update(bytes),
            Hasher::Sha256(hasher) => hasher.update(bytes),
        }
    }

    fn finish(self) -> String {
        match self {
            Hasher::Crc32(hasher) => STANDARD.encode(hasher.finalize()),
            Hasher::Crc32c(hasher) => STANDARD.encode(hasher.finalize()),
            Hasher::Crc64Nvme(hasher) => STANDARD.encode(hasher.finalize()),
            Hasher::Sha1(hasher) => STANDARD.encode(hasher.finalize()),
            Hasher::Sha256(hasher) => STANDARD.encode(hasher.finalize()),
        }
    }
}

/// Computes the MD5 of a body, and at most one checksum.
pub struct Digester {
    md5: Md5,
    checksum: Option<(Algorithm, Hasher)>,
}

pub struct Digests {
    pub md5: [u8; 16],
    pub checksum: Option<Checksum>,
}

impl Digester {
    pub fn new(algorithm: Option<Algorithm>) -> Digester {
        Digester { md5: Md5::new(), checksum: algorithm.map(|algorithm| (algorithm, Hasher::new(algorithm))) }
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.md5.update(bytes);
        if let Some((_, hasher)) = &mut self.checksum {
            hasher.update(bytes);
        }
    }

    pub fn finish(self) -> Digests {
        let checksum = self.checksum.map(|(algorithm, hasher)| Checksum { algorithm, value: hasher.finish() });
        Digests { md5: self.md5.finalize().into(), checksum }
    }
}

impl Digests {
    pub fn etag(&self) -> String {
        format!("{:032x}", u128::from_be_bytes(self.md5))
    }
}

/// What the headers of a request claim about its body.
#[derive(Debug)]
pub struct Claims {
    md5: Option<Vec<u8>>,
    checksum: Option<Checksum>,
    /// The checksum follows the body.
    in_trailer: bool,
    pub algorithm: Option<Algorithm>,
}

impl Claims {
    /// `required` is the algorithm of the multipart upload that the body is a part of.
    pub fn parse(headers: &HeaderMap, required: Option<Algorithm>) -> Result<Claims> {
        let md5 = header(headers, "content-md5").map(|text| {
            let md5 = STANDARD.decode(text).ok().filter(|md5| md5.len() == 16);
            md5.ok_or_else(|| refuse!(InvalidDigest, "Content-MD5 is not 16 bytes in base64."))
        });
        let trailer = header(headers, "x-amz-trailer").map(|name| {
            Algorithm::of_header(name).ok_or_else(|| refuse!(NotImplemented, "The trailer {name:?} is not supported."))
        });
        let (md5, trailer, checksum) = (md5.transpose()?, trailer.transpose()?, Checksum::in_headers(headers)?);
        let mut algorithms = vec![required, trailer, checksum.as_ref().map(|checksum| checksum.algorithm)];
        for name in ["x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm"] {
            algorithms.push(header(headers, name).map(Algorithm::parse).transpose()?);
        }
        let mut algorithms = algorithms.into_iter().flatten();
        let algorithm = algorithms.next();
        if let Some((one, other)) = algorithm.zip(algorithms.find(|other| Some(*other) != algorithm)) {
            return Err(refuse!(InvalidRequest, "Expected a {} checksum, but got {}.", one.name(), other.name()));
        }
        Ok(Claims { md5, checksum, in_trailer: trailer.is_some(), algorithm })
    }

    pub fn verify(&self, digests: &Digests, trailers: &HeaderMap) -> Result {
        if self.md5.as_ref().is_some_and(|md5| *md5 != digests.md5) {
            return Err(refuse!(BadDigest, "Content-MD5 does not match the body."));
        }
        let trailing = Checksum::in_headers(trailers)?;
        if self.in_trailer && trailing.is_none() {
            return Err(refuse!(IncompleteBody, "The body lacks the checksum that x-amz-trailer announced."));
        }
        match self.checksum.iter().chain(&trailing).find(|claimed| Some(*claimed) != digests.checksum.as_ref()) {
            Some(claimed) => Err(refuse!(BadDigest, "The {} does not match the body.", claimed.algorithm.name())),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::headers;

    fn digests(algorithm: Algorithm, bytes: &[u8]) -> Digests {
        let mut digester = Digester::new(Some(algorithm));
        digester.update(bytes);
        digester.finish()
    }

    #[test]
    fn the_crcs_of_parts_combine_to_the_crc_of_the_object() {
        let bytes: Vec<u8> = (0..70_000u32).map(|n| (n % 251) as u8).collect();
        for algorithm in [Algorithm::Crc32, Algorithm::Crc32c, Algorithm::Crc64Nvme] {
            let parts = [&bytes[..1], &bytes[1..66_000], &bytes[66_000..], &[]];
            let parts = parts.map(|part| (digests(algorithm, part).checksum.unwrap(), part.len() as u64));
            let parts: Vec<_> = parts.iter().map(|(checksum, size)| (checksum, *size)).collect();
            assert_eq!(Checksum::of_parts(algorithm, false, &parts), digests(algorithm, &bytes).checksum);
        }
    }

    #[test]
    fn every_claim_about_a_body_is_verified() {
        let verify = |head: &[(&str, &str)], trailers: &[(&str, &str)]| {
            let claims = Claims::parse(&headers(head), None);
            let done = claims.and_then(|c| c.verify(&digests(Algorithm::Crc32, b"123456789"), &headers(trailers)));
            done.err().map(|error| error.code().to_owned()).unwrap_or_default()
        };
        let (right, wrong) = (("x-amz-checksum-crc32", "y/Q5Jg=="), ("x-amz-checksum-crc32", "AAAAAA=="));
        let announced = ("x-amz-trailer", "x-amz-checksum-crc32");
        assert_eq!(verify(&[right], &[]) + &verify(&[announced], &[right]), "");
        assert_eq!(verify(&[wrong], &[]), "BadDigest");
        assert_eq!(verify(&[announced], &[wrong]), "BadDigest");
        assert_eq!(verify(&[announced], &[]), "IncompleteBody");
        assert_eq!(verify(&[("content-md5", "1B2M2Y8AsgTpgAmY7PhCfg==")], &[]), "BadDigest");
        assert_eq!(verify(&[("content-md5", "AAAA")], &[]), "InvalidDigest");
        assert_eq!(verify(&[right, ("x-amz-sdk-checksum-algorithm", "SHA1")], &[]), "InvalidRequest");
    }
}
