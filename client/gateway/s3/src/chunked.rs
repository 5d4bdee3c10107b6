//! Bounds the memory that an `aws-chunked` body takes.
//!
//! s3s holds a whole chunk in memory, and some clients send a whole object as one chunk. This filter runs before s3s. It
//! splits unsigned chunks. A signed chunk cannot be split, so the filter refuses a large one.

use bytes::{Bytes, BytesMut};

pub const SIGNED_CHUNK_MAX: u64 = 2 << 20;
/// A size in hexadecimal and a signature need about 100 bytes.
const LINE_MAX: usize = 256;

#[derive(Clone, Copy)]
enum State {
    /// In the line that starts a chunk.
    Size,
    /// In a chunk's data, of which this much is still to come.
    Data(u64),
    /// In the line end after a chunk's data.
    End,
    /// After the last chunk. s3s limits the trailers itself.
    Trailers,
}

pub struct Rechunker {
    signed: bool,
    state: State,
    line: Vec<u8>,
}

impl Rechunker {
    pub fn new(signed: bool) -> Rechunker {
        Rechunker { signed, state: State::Size, line: Vec::new() }
    }

    /// Takes the next bytes of the body, and returns those that s3s gets in their place.
    pub fn push(&mut self, mut input: &[u8]) -> Result<Bytes, &'static str> {
        let mut output = BytesMut::with_capacity(input.len() + 64);
        while !input.is_empty() {
            let len = match self.state {
                State::Size | State::End => {
                    input.iter().position(|byte| *byte == b'\n').map_or(input.len(), |at| at + 1)
                }
                State::Data(left) => left.min(input.len() as u64) as usize,
                State::Trailers => input.len(),
            };
            let (piece, rest) = input.split_at(len);
            input = rest;
            match self.state {
                State::Size | State::End => self.push_line(piece, &mut output)?,
                State::Data(left) => {
                    if self.signed {
                        output.extend_from_slice(piece);
                    } else {
                        let size = format!("{len:x}\r\n");
                        [size.as_bytes(), piece, b"\r\n"].iter().for_each(|bytes| output.extend_from_slice(bytes));
                    }
                    self.state = if left == len as u64 { State::End } else { State::Data(left - len as u64) };
                }
                State::Trailers => output.extend_from_slice(piece),
            }
        }
        Ok(output.freeze())
    }

    /// Checks that the body has had its last chunk.
    pub fn finish(&self) -> Result<(), &'static str> {
        if matches!(self.state, State::Trailers) { Ok(()) } else { Err("the body ends before its last chunk") }
    }

    fn push_line(&mut self, piece: &[u8], output: &mut BytesMut) -> Result<(), &'static str> {
        if self.line.len() + piece.len() > LINE_MAX {
            return Err("a chunk header is too long");
        }
        self.line.extend_from_slice(piece);
        if !self.line.ends_with(b"\n") {
            return Ok(());
        }
        let text = self.line.strip_suffix(b"\r\n").ok_or("a line does not end in CR LF")?;
        self.state = match self.state {
            State::End if text.is_empty() => State::Size,
            State::End => return Err("a chunk is longer than its header says"),
            _ => match parse_size(text).ok_or("a chunk's size is not a hexadecimal number")? {
                0 => State::Trailers,
                size if self.signed && size > SIGNED_CHUNK_MAX => return Err("a signed chunk is larger than 2 MiB"),
                size => State::Data(size),
            },
        };
        // s3s reads at most eight digits, so a longer size could make it see other chunks than this filter does.
        if self.signed && text.iter().take_while(|byte| **byte != b';').count() > 8 {
            return Err("a chunk's size has more than eight digits");
        }
        if self.signed {
            output.extend_from_slice(&self.line);
        } else if matches!(self.state, State::Trailers) {
            output.extend_from_slice(b"0\r\n");
        }
        self.line.clear();
        Ok(())
    }
}

fn parse_size(line: &[u8]) -> Option<u64> {
    let digits = line.split(|byte| *byte == b';').next().filter(|digits| digits.iter().all(u8::is_ascii_hexdigit))?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsigned_chunk_is_passed_on_before_it_ends() {
        let mut filter = Rechunker::new(false);
        assert_eq!(filter.push(b"140000000\r\nabc").unwrap(), "3\r\nabc\r\n");
        assert!(filter.finish().is_err());
        let mut filter = Rechunker::new(false);
        let output = [&b"5\r"[..], b"\nab", b"cde\r\n0\r\nname:value\r\n\r\n"].map(|input| filter.push(input).unwrap());
        assert_eq!(output.concat(), b"2\r\nab\r\n3\r\ncde\r\n0\r\nname:value\r\n\r\n");
        filter.finish().unwrap();
    }

    #[test]
    fn signed_chunks_are_unchanged_unless_they_are_too_large() {
        let body = "2;chunk-signature=a\r\nab\r\n0;chunk-signature=b\r\n\r\n";
        assert_eq!(Rechunker::new(true).push(body.as_bytes()).unwrap(), body);
        assert!(Rechunker::new(true).push(b"200001;chunk-signature=a\r\n").is_err());
    }

    #[test]
    fn malformed_framing_is_refused() {
        for body in ["x\r\n", "\r\n", "+1\r\n", "1\n", "1\r\nab\r\n", &"1".repeat(300), "fffffffffffffffff\r\n"] {
            assert!(Rechunker::new(false).push(body.as_bytes()).is_err(), "{body:?}");
        }
    }
}
