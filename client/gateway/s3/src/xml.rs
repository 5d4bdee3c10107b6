//! S3's XML documents, outside the requests that s3s parses.

use bytes::Bytes;
use memchr::memmem;
use quick_xml::events::{BytesText, Event};
use s3s::xml::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{Error, Result};

pub fn encode(document: &impl Serialize) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    document.serialize(&mut Serializer::new(&mut bytes)).map_err(|error| refuse!(InternalError, "{error}"))?;
    Ok(bytes)
}

pub fn decode<T: for<'xml> Deserialize<'xml>>(bytes: &[u8]) -> Result<T> {
    T::deserialize(&mut Deserializer::new(bytes)).map_err(malformed)
}

/// Rewrites CDATA sections as text. s3s skips them, and would read a shorter key or prefix than the client meant.
pub fn without_cdata(xml: Bytes) -> Result<Bytes> {
    if memmem::find(&xml, b"<![").is_none() {
        return Ok(xml);
    }
    let (mut reader, mut writer) = (quick_xml::Reader::from_reader(&xml[..]), quick_xml::Writer::new(Vec::new()));
    loop {
        let written = match reader.read_event().map_err(malformed)? {
            Event::Eof => return Ok(writer.into_inner().into()),
            Event::CData(data) => writer.write_event(Event::Text(BytesText::new(&data.decode().map_err(malformed)?))),
            event => writer.write_event(event),
        };
        written.map_err(malformed)?;
    }
}

fn malformed(error: impl std::fmt::Display) -> Error {
    refuse!(MalformedXML, "The XML is not valid: {error}.")
}
