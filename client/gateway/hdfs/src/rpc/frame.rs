//! Parsing and encoding RPC frames, without I/O.

use bytes::Bytes;
use prost::Message;

use crate::exception::{Class, Exception, Result};
use crate::messages::{ConnectionContext, MethodHeader, RequestHeader, ResponseHeader, Sasl, UserInformation};

const VERSION: u8 = 9;
// Call IDs with a meaning of their own.
const CONTEXT: i32 = -3;
const PING: i32 = -4;
const SASL: i32 = -33;
const KIND_PROTOBUF: u32 = 2;
/// Clients send a UUID of 16 bytes.
const CLIENT_ID_BYTES_MAX: usize = 64;

#[derive(Debug, PartialEq)]
pub enum Body {
    Ping,
    /// The message still has its length in front.
    Sasl(Bytes),
    Context(UserInformation),
    /// The argument still has its length in front.
    Call(MethodHeader, Bytes),
}

/// The discriminants are the values on the wire.
#[derive(Clone, Copy, Debug)]
pub enum SaslState {
    Success = 0,
    Negotiate = 1,
    Initiate = 2,
    Challenge = 3,
    Response = 4,
    Wrap = 5,
}

impl SaslState {
    pub fn with(self, token: Option<Vec<u8>>) -> Sasl {
        Sasl { state: self as u32, token, methods: Vec::new() }
    }
}

/// An error that ends the connection.
#[derive(Debug)]
pub struct Fatal {
    pub exception: Exception,
    detail: u32,
}

impl Fatal {
    pub fn malformed(message: impl Into<String>) -> Fatal {
        Fatal { exception: Class::BadRpc.with(message), detail: 12 }
    }

    pub fn unauthorized(exception: Exception) -> Fatal {
        Fatal { exception, detail: 15 }
    }

    pub fn encode(&self) -> Vec<u8> {
        let request = RequestHeader { call_id: -1, ..RequestHeader::default() };
        encode(&failure(&request, 2, &self.exception, self.detail), None)
    }
}

/// Returns whether the client asks for SASL.
pub fn check_greeting(greeting: [u8; 7]) -> std::result::Result<bool, Fatal> {
    let mismatch = |message: String| Err(Fatal { exception: Class::BadRpc.with(message), detail: 14 });
    match greeting {
        [b'h', b'r', b'p', b'c', VERSION, _, auth] if auth == 0 || auth == SASL as u8 => Ok(auth != 0),
        [b'h', b'r', b'p', b'c', VERSION, ..] => Err(Fatal::malformed("unknown authentication protocol")),
        [b'h', b'r', b'p', b'c', version, ..] => {
            mismatch(format!("Server IPC version {VERSION} cannot communicate with client version {version}"))
        }
        _ => mismatch("this port serves Hadoop RPC (hdfs://); WebHDFS has a port of its own".to_owned()),
    }
}

pub fn parse(mut frame: Bytes) -> std::result::Result<(RequestHeader, Body), Fatal> {
    let header: RequestHeader = take(&mut frame)?;
    if header.client_id.len() > CLIENT_ID_BYTES_MAX {
        return Err(Fatal::malformed("the client ID is too long"));
    }
    let body = match header.call_id {
        PING => Body::Ping,
        SASL => Body::Sasl(frame),
        CONTEXT => Body::Context(take::<ConnectionContext>(&mut frame)?.user),
        id if id < 0 => return Err(Fatal::malformed(format!("unknown call ID {id}"))),
        _ if header.kind != Some(KIND_PROTOBUF) => return Err(Fatal::malformed("only protobuf calls are supported")),
        _ => Body::Call(take(&mut frame)?, frame),
    };
    Ok((header, body))
}

pub fn parse_sasl(frame: Vec<u8>, state: SaslState) -> Result<Sasl> {
    let message = match parse(frame.into()) {
        Ok((_, Body::Sasl(mut message))) => take::<Sasl>(&mut message).ok(),
        _ => None,
    };
    let expected = message.filter(|message| message.state == state as u32);
    expected.ok_or_else(|| Class::Sasl.with(format!("expected the SASL message {state:?}")))
}

pub fn sasl_frame(message: &Sasl) -> Vec<u8> {
    reply(&RequestHeader { call_id: SASL, ..RequestHeader::default() }, &Ok(message.encode_to_vec()))
}

fn take<M: Message + Default>(frame: &mut Bytes) -> std::result::Result<M, Fatal> {
    M::decode_length_delimited(frame).map_err(|error| Fatal::malformed(format!("malformed RPC header: {error}")))
}

/// The frame that answers a call with an encoded message or an exception.
pub fn reply(request: &RequestHeader, result: &Result<Vec<u8>>) -> Vec<u8> {
    match result {
        Ok(message) => encode(&header(request, 0), Some(message)),
        Err(exception) => {
            let detail = match exception.class {
                Class::NoSuchMethod => 2,
                Class::NoSuchProtocol => 3,
                Class::BadRpc => 4,
                _ => 1,
            };
            encode(&failure(request, 1, exception, detail), None)
        }
    }
}

fn header(request: &RequestHeader, status: u32) -> ResponseHeader {
    ResponseHeader {
        call_id: request.call_id as u32,
        status,
        version: VERSION.into(),
        client_id: request.client_id.clone(),
        retry_count: request.retry_count,
        ..ResponseHeader::default()
    }
}

fn failure(request: &RequestHeader, status: u32, exception: &Exception, detail: u32) -> ResponseHeader {
    ResponseHeader {
        class: Some(exception.class.java_name().to_owned()),
        message: Some(exception.message.clone()),
        detail: Some(detail),
        ..header(request, status)
    }
}

fn encode(header: &ResponseHeader, message: Option<&Vec<u8>>) -> Vec<u8> {
    let mut frame = vec![0; 4];
    frame.extend(header.encode_length_delimited_to_vec());
    if let Some(message) = message {
        prost::encode_length_delimiter(message.len(), &mut frame).expect("a vector grows");
        frame.extend_from_slice(message);
    }
    let len = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    frame
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_version_9_is_greeted() {
        assert!(check_greeting(*b"hrpc\x09\x00\x00").is_ok() && check_greeting(*b"hrpc\x09\x00\xdf").is_ok());
        assert!(check_greeting(*b"hrpc\x08\x00\x00").unwrap_err().exception.message.ends_with("client version 8"));
        assert!(check_greeting(*b"GET / H").is_err() && check_greeting(*b"hrpc\x09\x00\x01").is_err());
    }

    #[test]
    fn a_call_id_is_read_in_zigzag_form_and_answered_plain() {
        let (header, body) = parse(Bytes::from_static(b"\x07\x08\x02\x18\x0a\x22\x01c\x03\x0a\x01m\x00")).unwrap();
        let method = MethodHeader { method: "m".into(), protocol: String::new() };
        assert_eq!((header.call_id, body), (5, Body::Call(method, Bytes::from_static(b"\x00"))));
        assert_eq!(reply(&header, &Ok(Vec::new())), b"\x00\x00\x00\x0b\x09\x08\x05\x10\x00\x18\x09\x3a\x01c\x00");
    }

    #[test]
    fn truncated_and_foreign_frames_are_fatal() {
        assert_eq!(parse(Bytes::from_static(b"\x02\x18\x07")).unwrap().1, Body::Ping);
        for frame in [&b""[..], b"\x09\x18", b"\x02\x18\x05", b"\x02\x18\x09", b"\x04\x08\x01\x18\x02\x00"] {
            assert!(parse(Bytes::from_static(frame)).is_err(), "{frame:?}");
        }
    }
}
