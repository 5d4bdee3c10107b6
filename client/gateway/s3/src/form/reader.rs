//! Reads a `multipart/form-data` body: the fields into memory, and then the file as a stream.

use std::collections::BTreeMap;

use bytes::{Buf, Bytes, BytesMut};
use futures::StreamExt;
use memchr::memmem;
use s3s::Body;

use crate::error::{Error, Result};
use crate::transfer::body_error;

/// S3's limit for everything before the file. The gateway reads this much before it knows the user.
const FIELDS_BYTES_MAX: usize = 20 << 10;
/// The limit of RFC 2046.
const BOUNDARY_MAX: usize = 70;

/// The fields by their names, in lower case.
pub type Fields = BTreeMap<String, String>;

pub struct Reader {
    body: Body,
    buffer: BytesMut,
    delimiter: Vec<u8>,
    /// What is left of [`FIELDS_BYTES_MAX`].
    allowed: usize,
}

fn malformed(cause: &str) -> Error {
    refuse!(MalformedPOSTRequest, "The form is malformed: {cause}.")
}

impl Reader {
    pub fn new(content_type: &str, body: Body) -> Result<Reader> {
        let boundary = parameter(content_type, "boundary").filter(|text| (1..=BOUNDARY_MAX).contains(&text.len()));
        let delimiter = format!("\r\n--{}", boundary.ok_or_else(|| malformed("it has no valid boundary"))?).into();
        // The first boundary need not follow a line end.
        Ok(Reader { body, buffer: BytesMut::from("\r\n"), delimiter, allowed: FIELDS_BYTES_MAX })
    }

    /// Returns the fields before the one called `file`, and the name of the file.
    pub async fn fields(&mut self) -> Result<(Fields, String)> {
        let (mut fields, delimiter) = (Fields::new(), self.delimiter.clone());
        self.text_until(&delimiter).await?;
        loop {
            let head = self.text_until(b"\r\n\r\n").await?;
            let mut headers = head.lines().filter_map(|line| line.split_once(':'));
            let (_, disposition) =
                headers.find(|(name, _)| name.eq_ignore_ascii_case("content-disposition")).unwrap_or_default();
            let name =
                parameter(disposition, "name").ok_or_else(|| malformed("a field has no name"))?.to_ascii_lowercase();
            if name == "file" {
                let path = parameter(disposition, "filename").unwrap_or_default();
                return Ok((fields, path.rsplit(['/', '\\']).next().unwrap_or_default().to_owned()));
            }
            if fields.insert(name, self.text_until(&delimiter).await?).is_some() {
                return Err(malformed("a field is repeated"));
            }
        }
    }

    /// The next bytes of the file, or `None` at its end. S3 ignores the fields after it.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        loop {
            match memmem::find(&self.buffer, &self.delimiter) {
                Some(0) => return Ok(None),
                Some(len) => return Ok(Some(self.buffer.split_to(len).freeze())),
                // The end of the buffer may be the start of the delimiter.
                None if self.buffer.len() > self.delimiter.len() => {
                    return Ok(Some(self.buffer.split_to(self.buffer.len() - self.delimiter.len()).freeze()));
                }
                None => self.fill().await?,
            }
        }
    }

    async fn text_until(&mut self, end: &[u8]) -> Result<String> {
        loop {
            if let Some(len) = memmem::find(&self.buffer[..self.buffer.len().min(self.allowed)], end) {
                let text = String::from_utf8(self.buffer[..len].to_vec());
                self.buffer.advance(len + end.len());
                self.allowed -= len + end.len();
                return text.map_err(|_| malformed("a field is not UTF-8"));
            }
            if self.buffer.len() >= self.allowed {
                return Err(refuse!(
                    MaxPostPreDataLengthExceededError,
                    "The fields before the file are larger than 20 KiB."
                ));
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Result {
        let frame = self.body.next().await.ok_or_else(|| malformed("it has no complete field called `file`"))?;
        self.buffer.extend_from_slice(&frame.map_err(body_error)?);
        Ok(())
    }
}

/// A parameter of a header such as `form-data; name="a;b"`. Browsers escape a quote as `%22`, never with a backslash.
fn parameter<'a>(header: &'a str, wanted: &str) -> Option<&'a str> {
    let mut is_quoted = false;
    let is_separator = |character: char| {
        is_quoted ^= character == '"';
        character == ';' && !is_quoted
    };
    let mut pairs = header.split(is_separator).filter_map(|pair| pair.trim().split_once('='));
    pairs.find(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.trim_matches('"'))
}
