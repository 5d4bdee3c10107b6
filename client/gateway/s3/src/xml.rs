//! S3's XML documents, outside the requests that s3s parses.

use bytes::Bytes;
use memchr::memmem;
use quick_xml::events::{BytesText, Event};
use s3s::xml::{Deserialize, Deserializer, SerResult, Serialize, Serializer};

use crate::error::{Error, Result};

pub type Writer<'a> = Serializer<&'a mut Vec<u8>>;

pub fn encode(document: &impl Serialize) -> Result<Vec<u8>> {
    write(|out| document.serialize(out))
}

/// Encodes a response whose root element contains what `content` writes.
pub fn response(root: &str, content: impl FnOnce(&mut Writer<'_>) -> SerResult) -> Result<Vec<u8>> {
    write(|out| {
        out.decl()?;
        out.element_with_ns(root, "http://s3.amazonaws.com/doc/2006-03-01/", content)
    })
}

fn write(content: impl FnOnce(&mut Writer<'_>) -> SerResult) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    content(&mut Serializer::new(&mut bytes)).map_err(|error| refuse!(InternalError, "{error}"))?;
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
            Event::CData(data) => writer.write_event(Event::Text(BytesText::new(&data))),
            event => writer.write_event(event),
        };
        written.map_err(malformed)?;
    }
}

/// Calls `visit` with the name and the raw content of each child of the root.
pub fn for_each_child(xml: &[u8], mut visit: impl FnMut(&str, &[u8]) -> Result) -> Result {
    // The reader's positions do not count a byte order mark.
    let xml = xml.strip_prefix("\u{feff}".as_bytes()).unwrap_or(xml);
    let (mut reader, mut is_inside) = (quick_xml::Reader::from_reader(xml), false);
    reader.config_mut().expand_empty_elements = true;
    loop {
        match reader.read_event().map_err(malformed)? {
            Event::Eof => return Ok(()),
            Event::Start(child) if is_inside => {
                let span = reader.read_to_end(child.name()).map_err(malformed)?;
                let content = xml.get(span.start as usize..span.end as usize).unwrap_or_default();
                visit(child.name().as_ref(), content)?;
            }
            Event::Start(_) => is_inside = true,
            _ => {}
        }
    }
}

fn malformed(error: impl std::fmt::Display) -> Error {
    refuse!(MalformedXML, "The XML is not valid: {error}.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_children_of_the_root_are_visited() {
        let mut seen = Vec::new();
        let xml = "\u{feff}<?xml version='1.0'?><r> <a><a>1</a><c/></a><!-- <x> --><b/></r>";
        let note = |name: &str, content: &[u8]| {
            seen.push(format!("{name}:{}", String::from_utf8_lossy(content)));
            Ok(())
        };
        for_each_child(xml.as_bytes(), note).unwrap();
        assert_eq!(seen, ["a:<a>1</a><c/>", "b:"]);
        assert!(for_each_child(b"<r><a></r>", |_, _| Ok(())).is_err());
    }
}
