//! Attribute names and values as `getfattr` prints them and `setfattr` reads them.

use base64::engine::general_purpose::{GeneralPurpose, PAD};
use base64::{Engine, alphabet};

const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, PAD.with_decode_allow_trailing_bits(true));

#[derive(clap::ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum Encoding {
    Text,
    Hex,
    Base64,
}

/// Writes the bytes in `octal` as `\ooo`, and puts a backslash before those in `backslashed`.
pub fn escape(text: &[u8], octal: &[u8], backslashed: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(text.len());
    for byte in text {
        match byte {
            _ if octal.contains(byte) => escaped.extend(format!("\\{byte:03o}").bytes()),
            _ if backslashed.contains(byte) => escaped.extend([b'\\', *byte]),
            _ => escaped.push(*byte),
        }
    }
    escaped
}

/// Reverses `escape`. Any other backslash stands for itself.
pub fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((&first, tail)) = text.split_first() {
        let digits = tail.iter().take(3).take_while(|byte| matches!(byte, b'0'..=b'7')).count();
        let (byte, used) = match (first, tail.first()) {
            (b'\\', Some(next @ (b'\\' | b'"'))) => (*next, 1),
            (b'\\', _) if digits > 0 => {
                (tail[..digits].iter().fold(0_u8, |sum, digit| sum << 3 | (digit - b'0')), digits)
            }
            _ => (first, 0),
        };
        bytes.push(byte);
        text = &tail[used..];
    }
    bytes
}

/// Without an encoding, a value is text if at most an eighth of it is unprintable. Text loses one final NUL.
pub fn encode(value: &[u8], encoding: Option<Encoding>) -> Vec<u8> {
    let text = value.strip_suffix(b"\0").unwrap_or(value);
    let unprintable = text.iter().filter(|byte| !matches!(byte, b' '..=b'~')).count();
    match encoding.unwrap_or(if unprintable * 8 <= text.len() { Encoding::Text } else { Encoding::Base64 }) {
        Encoding::Text => [&b"\""[..], &escape(text, b"\0\n\r", b"\\\""), b"\""].concat(),
        Encoding::Hex => {
            b"0x".iter().copied().chain(value.iter().flat_map(|b| format!("{b:02x}").into_bytes())).collect()
        }
        Encoding::Base64 => format!("0s{}", BASE64.encode(value)).into_bytes(),
    }
}

/// `None` if the digits after `0x` or `0s` are not valid.
pub fn decode(typed: &[u8]) -> Option<Vec<u8>> {
    let compact = |digits: &[u8]| digits.iter().copied().filter(|b| !b.is_ascii_whitespace()).collect::<Vec<_>>();
    match typed {
        [b'0', b'x' | b'X', digits @ ..] => {
            let digit = |byte: &u8| char::from(*byte).to_digit(16);
            compact(digits)
                .chunks(2)
                .map(|pair| u8::try_from(digit(&pair[0])? << 4 | digit(pair.get(1)?)?).ok())
                .collect()
        }
        [b'0', b's' | b'S', digits @ ..] => {
            // Any group of four digits may be padded, not only the last.
            let groups: Option<Vec<_>> = compact(digits).chunks(4).map(|group| BASE64.decode(group).ok()).collect();
            Some(groups?.concat())
        }
        [b'"', text @ .., b'"'] | text => Some(unescape(text)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_encoding_is_read_back() {
        let bytes: Vec<u8> = (0..=255).collect();
        for encoding in [None, Some(Encoding::Text), Some(Encoding::Hex), Some(Encoding::Base64)] {
            for value in [&bytes[..0], &bytes[..2], &bytes[..3], &bytes[..], b"0x\\012\""] {
                assert_eq!(decode(&encode(value, encoding)).as_deref(), Some(value), "{encoding:?}");
            }
        }
    }

    #[test]
    fn base64_may_have_spaces_inner_padding_and_unused_bits() {
        assert_eq!(decode(b"0sQR== Q kM="), Some(b"ABC".to_vec()));
    }

    #[test]
    fn invalid_digits_are_refused() {
        for typed in ["0x1", "0xfg", "0sQQ", "0s====", "0sQ!=="] {
            assert_eq!(decode(typed.as_bytes()), None, "{typed}");
        }
    }
}
