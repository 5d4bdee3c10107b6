//! The check behind the fuzz target `hdfs`.

use bytes::Bytes;
use futures::FutureExt;
use prost::Message;

use crate::checksum::Scheme;
use crate::data::packet::Lengths;
use crate::data::read_delimited;
use crate::fs::acl::Entry;
use crate::messages::{Create, WriteBlock};
use crate::path::Path;
use crate::rpc::frame::{self, Body};
use crate::web::request::Request;

/// Gives the input to each parser: as an RPC frame, a data transfer request, a packet and a WebHDFS URL.
pub fn parsers(input: &[u8]) {
    rpc_frame(input);
    if let Some(Ok(request)) = read_delimited::<WriteBlock>(&mut &input[..]).now_or_never() {
        assert_eq!(WriteBlock::decode(&request.encode_to_vec()[..]).ok(), Some(request));
    }
    packet(input);
    url(&String::from_utf8_lossy(input));
}

/// Every frame gets a reply whose length is right, and a path that is accepted is in its normal form afterwards.
fn rpc_frame(input: &[u8]) {
    let reply = match frame::parse(Bytes::copy_from_slice(input)) {
        Ok((header, Body::Call(_, argument))) => {
            let path = Path::parse(&Create::decode_length_delimited(argument).unwrap_or_default().path);
            if let Ok(path) = &path {
                assert_eq!(Path::parse(&path.to_string()).as_ref(), Ok(path));
            }
            frame::reply(&header, &path.map(|_| Vec::new()))
        }
        Ok(_) => return,
        Err(fatal) => fatal.encode(),
    };
    assert_eq!(reply[..4], (reply.len() as u32 - 4).to_be_bytes());
}

/// The data that is written is an end of the packet's data, whatever its offset.
fn packet(input: &[u8]) {
    let Some((lengths, rest)) = input.split_first_chunk() else { return };
    let Ok(lengths) = Lengths::parse(*lengths) else { return };
    let Some(Ok(packet)) = rest.get(..lengths.rest()).map(|rest| lengths.split(Bytes::copy_from_slice(rest))) else {
        return;
    };
    assert_eq!(packet.data.len(), packet.header.data_len as usize);
    if Scheme::new(2, 512).is_some_and(|scheme| scheme.verify(&packet.data, &packet.sums)) {
        assert_eq!(packet.sums.len(), packet.data.len().div_ceil(512) * 4);
    }
    for received in [0, 513, u64::MAX] {
        assert!(packet.new_data(received).is_none_or(|new| packet.data.ends_with(&new)));
    }
}

/// A redirect is plain ASCII and keeps the meaning of its request.
fn url(text: &str) {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let Ok(first) = Request::parse(&format!("/webhdfs/v1/{path}"), &format!("op=OPEN&{query}")) else { return };
    let target = first.redirected();
    assert!(target.bytes().all(|byte| byte.is_ascii_graphic()));
    let (path, query) = target.split_once('?').expect("a redirect has a query");
    let second = Request::parse(path, query).expect("a redirect is valid");
    assert_eq!(
        (&second.path, second.xattr_value(), second.acl(true)),
        (&first.path, first.xattr_value(), first.acl(true))
    );
    for entry in first.acl(true).unwrap_or_default() {
        assert_eq!(Entry::parse(&entry.to_string(), true), Some(entry));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn samples() -> Vec<Vec<u8>> {
        vec![
            b"\x07\x08\x02\x18\x0a\x22\x01c\x03\x0a\x01m\x06\x0a\x04/a/b".to_vec(),
            WriteBlock::default().encode_length_delimited_to_vec(),
            [crate::data::packet::head(512, 1, b"data"), b"data".to_vec()].concat(),
            b"a%20b/c+d?xattr.value=0x6869&aclspec=default:user:ann:rw-,mask::r--".to_vec(),
        ]
    }

    proptest! {
        #[test]
        fn changed_samples_break_no_parser(
            mut input in prop::sample::select(samples()),
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 0..4),
        ) {
            for (at, byte) in changes {
                *at.get_mut(&mut input) = byte;
            }
            parsers(&input);
        }
    }
}
