//! The check behind the fuzz target `hdfs`.

use bytes::Bytes;
use futures::FutureExt;
use prost::Message;
use tokio::io::AsyncReadExt;

use crate::auth::Protection;
use crate::auth::delegation::format::{Identifier, from_url, to_url};
use crate::auth::digest::{Challenge, Cipher, Direction, Response};
use crate::auth::layer::{self, Budget, Framing, Reader};
use crate::auth::rules::Rules;
use crate::auth::secret::Secret;
use crate::checksum::Scheme;
use crate::data::packet::Lengths;
use crate::data::{credentials, read_delimited};
use crate::fs::acl::Entry;
use crate::messages::{Create, DataSasl, Token, WriteBlock};
use crate::path::Path;
use crate::rpc::frame::{self, Body, SaslState};
use crate::web::auth::parse_negotiate;
use crate::web::request::Request;

/// Gives the input to each parser: as an RPC frame, a data transfer request, a packet, a WebHDFS URL, a SASL message,
/// a token and `auth_to_local` rules.
pub fn parsers(input: &[u8]) {
    rpc_frame(input);
    if let Some(Ok(request)) = read_delimited::<WriteBlock>(&mut &input[..]).now_or_never() {
        assert_eq!(WriteBlock::decode(&request.encode_to_vec()[..]).ok(), Some(request));
    }
    packet(input);
    url(&String::from_utf8_lossy(input));
    sasl(input);
    sasl_frames(input);
    tokens(input);
    rules(&String::from_utf8_lossy(input));
}

/// No input passes a handshake or a message's check, and no input lowers the protection.
fn sasl(input: &[u8]) {
    let in_rpc = frame::parse_sasl(input.to_vec(), SaslState::Initiate).ok().and_then(|message| message.token);
    let in_data = DataSasl::decode(input).ok().map(|message| message.payload);
    for bytes in [Some(input.to_vec()), in_rpc, in_data].into_iter().flatten() {
        let Ok(response) = Response::parse(&bytes) else { continue };
        let password = credentials::password(&Secret::new(b"secret"), response.user(), 0).unwrap_or_default();
        assert!(Challenge::new("0", &[Protection::Privacy]).verify(&response, &password).is_err());
    }
    for level in [Protection::Integrity, Protection::Privacy] {
        assert_eq!(Protection::chosen(input, &[level]).unwrap_or(level), level);
    }
    for cipher in [Cipher::None, Cipher::Rc4, Cipher::TripleDes] {
        let session: [u8; 16] = rand::random();
        let new = || Direction::new(&session, "client-to-server", cipher);
        assert!(new().open(input.to_vec()).is_err());
        assert_eq!(new().seal(input).and_then(|sealed| new().open(sealed)).as_deref(), Ok(input));
    }
}

/// A protected stream yields exactly its complete messages, up to the first that is too long.
fn sasl_frames(input: &[u8]) {
    const BYTES_MAX: u32 = 256;
    let (mut rest, mut expected, mut found) = (input, Vec::new(), Vec::new());
    while let Some((len, tail)) = rest.split_first_chunk().filter(|(len, _)| u32::from_be_bytes(**len) <= BYTES_MAX)
        && let Some((message, tail)) = tail.split_at_checked(u32::from_be_bytes(*len) as usize)
    {
        expected.extend_from_slice(message);
        rest = tail;
    }
    let mut reader: Reader = Box::new(std::io::Cursor::new(input.to_vec()));
    layer::protect(&mut reader, Framing::Messages { bytes_max: BYTES_MAX, budget: Budget::default() }, Box::new(Ok));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime starts");
    let is_complete = runtime.block_on(reader.read_to_end(&mut found)).is_ok();
    assert_eq!((found, is_complete), (expected, rest.is_empty()));
}

/// A token that decodes survives a round trip.
fn tokens(input: &[u8]) {
    if let Some(identifier) = Identifier::decode(input) {
        assert_eq!(Identifier::decode(&identifier.encode()), Some(identifier));
    }
    let (text, unsigned) = (String::from_utf8_lossy(input), Token { identifier: input.to_vec(), ..Token::default() });
    assert_eq!(credentials::verify_block_token(&Secret::new(b"secret"), &unsigned, 0), None);
    for token in from_url(&text).into_iter().chain([unsigned]) {
        assert_eq!(from_url(&to_url(&token)), Some(token));
    }
    assert!(parse_negotiate(&text).is_none_or(|ticket| !ticket.is_empty()));
}

/// The first line is a principal. The rules after it give a plain user name or none.
fn rules(text: &str) {
    // The administrator writes the rules, and a long one may take long.
    let Some((principal, rules)) = text.split_once('\n').filter(|_| text.len() <= 256) else { return };
    if let Ok(Ok(user)) = Rules::parse(rules, "R").map(|rules| rules.user_of(principal)) {
        assert!(!user.is_empty() && !user.contains(['/', '@']));
    }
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
            br#"username="1 dfs AQAAAAAAAAAA",nonce="a\"b",qop=auth-conf,cipher=rc4"#.to_vec(),
            b"\x02\x18\x41\x07\x10\x02\x1a\x03a=b".to_vec(),
            Identifier { owner: "etl".into(), end_ms: 1 << 40, ..Identifier::default() }.encode(),
            to_url(&Token { password: vec![1; 130], ..Token::default() }).into_bytes(),
            b"\0\0\0\x02ab\0\0\0\0\0\0\0\x01c".to_vec(),
            b"Negotiate YWJj".to_vec(),
            b"nn/a@R\nRULE:[2:$1@$0](n.@R)s/(.*)@R/$1x/g/L DEFAULT".to_vec(),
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
