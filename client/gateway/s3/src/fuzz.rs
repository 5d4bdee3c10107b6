//! The check behind the fuzz target `s3`.

use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};

use crate::admission::{features, signature};
use crate::checksum::Claims;
use crate::chunked::Rechunker;
use crate::object_key::ObjectKey;
use crate::query::Query;

/// Gives the input to each of the gateway's own parsers: as a chunked body, as a key, and as a URI followed by headers.
pub fn request(input: &[u8]) {
    let mut filter = Rechunker::new(true);
    let signed: Result<Vec<_>, _> = input.chunks(7).map(|piece| filter.push(piece)).collect();
    if let (Ok(pieces), Ok(())) = (signed, filter.finish()) {
        assert_eq!(pieces.concat(), input, "a signed body must pass unchanged");
    }
    if let Ok(once) = Rechunker::new(false).push(input) {
        assert_eq!(Rechunker::new(false).push(&once).as_ref(), Ok(&once), "the output must be a valid body");
    }

    let text = String::from_utf8_lossy(input);
    if let Ok(key) = ObjectKey::parse(&text) {
        let names: Vec<_> = key.names.iter().map(|name| name.as_bytes()).collect();
        assert!(!names.contains(&&b".."[..]));
        assert_eq!(names.join(&b'/'), text.strip_suffix('/').unwrap_or(&text).as_bytes());
    }

    let mut lines = text.lines();
    let Some(uri) = lines.next().and_then(|line| line.parse::<Uri>().ok()) else { return };
    let header = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.parse::<HeaderName>().ok()?, value.parse::<HeaderValue>().ok()?))
    };
    let (headers, query) = (lines.filter_map(header).take(200).collect::<HeaderMap>(), Query::of(&uri));
    let _ = signature::check(&query, &headers, &["us-east-1"], 0);
    let _ = features::check("PutObject", &Method::PUT, &query, &headers);
    let _ = Claims::parse(&headers, None);
}

#[test]
fn damaged_requests_do_not_break_the_parsers() {
    let samples: [&[u8]; 3] = [
        b"3;chunk-signature=a\r\nabc\r\n0\r\nx:y\r\n\r\n",
        b"a/../b//c/",
        b"/b/k?X-Amz-Expires=1\nauthorization:AWS4-HMAC-SHA256 Credential=a/b/c/s3/d,SignedHeaders=host,Signature=e",
    ];
    for sample in samples {
        for at in 0..sample.len() {
            request(&sample[..at]);
            for byte in *b"\0\n\r/;,=f\xff" {
                request(&[&sample[..at], &[byte], &sample[at + 1..]].concat());
            }
        }
    }
}
