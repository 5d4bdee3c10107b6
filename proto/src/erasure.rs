//! Erasure coding schemes: the numbers of data and parity chunks in a stripe. The code itself is in `erasure/code.rs`.
//!
//! Decoding does not validate a scheme, so the receiver of a message calls `Scheme::is_valid`.

mod code;

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub use code::{BLOCK, Code, CodeError, Combination};

/// A Reed-Solomon code across `data` chunks with `parity` parity chunks, written `6+3`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug)]
pub struct Scheme {
    pub data: u8,
    pub parity: u8,
}

impl Scheme {
    pub const DATA: RangeInclusive<u8> = 2..=16;
    pub const PARITY: RangeInclusive<u8> = 1..=4;

    /// Whether both numbers are within their limits. The receiver of a message checks this.
    pub fn is_valid(self) -> bool {
        Self::DATA.contains(&self.data) && Self::PARITY.contains(&self.parity)
    }

    /// The number of chunks in a full stripe.
    pub fn width(self) -> usize {
        usize::from(self.data) + usize::from(self.parity)
    }
}

impl fmt::Display for Scheme {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}+{}", self.data, self.parity)
    }
}

impl FromStr for Scheme {
    type Err = String;

    fn from_str(text: &str) -> Result<Scheme, String> {
        let parse =
            |(data, parity): (&str, &str)| Some(Scheme { data: data.parse().ok()?, parity: parity.parse().ok()? });
        let scheme = text.split_once('+').and_then(parse).filter(|scheme| scheme.is_valid());
        scheme.ok_or_else(|| "expected K+M, such as 6+3, with 2 to 16 data chunks and 1 to 4 parity chunks".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_schemes_within_the_limits_parse() {
        for text in ["2+1", "6+3", "16+4"] {
            assert_eq!(text.parse::<Scheme>().unwrap().to_string(), text);
        }
        for text in ["", "6", "1+1", "17+1", "6+0", "6+5", "6+3+1", "300+1"] {
            assert!(text.parse::<Scheme>().is_err(), "{text}");
        }
    }
}
