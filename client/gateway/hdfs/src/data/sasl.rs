//! The handshake of the data port with Kerberos. AUTHENTICATION.md, section 5.

use std::io;

use ctr::cipher::{KeyIvInit, StreamCipher};
use prost::Message;
use tokio::io::AsyncReadExt;

use super::{Connection, Failure, Status, credentials, read_delimited};
use crate::auth::digest::{Challenge, Direction, Response, Verified};
use crate::auth::layer::{self, Framing, Transform};
use crate::auth::{Kerberos, Protection, now_ms, refusal};
use crate::exception::{Class, Result};
use crate::messages::{CipherOption, DataSasl};

const MAGIC: [u8; 4] = 0xdead_beef_u32.to_be_bytes();
const DIGEST_REALM: &str = "0";
const STATUS_UNKNOWN_KEY: u32 = 1;
const STATUS_ERROR: u32 = 2;
const SUITE_AES_CTR: u32 = 2;
/// Java wraps a whole packet, whatever the handshake allows.
const INCOMING_BYTES_MAX: u32 = 17 << 20;
/// With its padding and trailer, a message fits the default buffer of RFC 2831.
const OUTGOING_BYTES_MAX: usize = (64 << 10) - 24;

impl Connection {
    /// `head` is the start of the connection. On success, the connection has the protection that the client chose.
    pub(super) async fn authenticate(
        &mut self,
        kerberos: &Kerberos,
        head: [u8; 3],
    ) -> std::result::Result<(), Failure> {
        if head != MAGIC[..3] || self.reader.read_u8().await? != MAGIC[3] {
            let message = "the data port requires SASL; set dfs.data.transfer.protection on the client";
            return Err(Failure::Refused(Status::Error, Class::AccessControl.with(message)));
        }
        Ok(self.negotiate(kerberos).await?)
    }

    async fn negotiate(&mut self, kerberos: &Kerberos) -> io::Result<()> {
        read_delimited::<DataSasl>(&mut self.reader).await?;
        let challenge = Challenge::new(DIGEST_REALM, &kerberos.settings.data_protection);
        self.send_sasl(DataSasl { payload: challenge.encode(), ..DataSasl::default() }).await?;
        let request: DataSasl = read_delimited(&mut self.reader).await?;
        let response = Response::parse(&request.payload)?;
        let verified = match credentials::password(&kerberos.secret, response.user(), now_ms()) {
            Some(password) => challenge.verify(&response, &password),
            None => Err(refusal("the block token or encryption key is invalid or has expired")),
        };
        let Verified { reply, level, mut incoming, mut outgoing } = match verified {
            Ok(verified) => verified,
            Err(exception) => {
                // The client then asks for a new key or token.
                let status = credentials::key_nonce(response.user()).map_or(STATUS_ERROR, |_| STATUS_UNKNOWN_KEY);
                let message = Some(exception.message.clone());
                self.send_sasl(DataSasl { status, message, is_bad_token: Some(true), ..DataSasl::default() }).await?;
                return Err(exception.into());
            }
        };
        let mut success = DataSasl { payload: reply, ..DataSasl::default() };
        let (framing, open, seal): (_, Transform, Transform) = match level {
            Protection::Authentication => return self.send_sasl(success).await,
            Protection::Privacy if request.ciphers.iter().any(|cipher| cipher.suite == SUITE_AES_CTR) => {
                let ((open, in_key, in_iv), (seal, out_key, out_iv)) = (aes(&mut outgoing)?, aes(&mut outgoing)?);
                success.ciphers.push(CipherOption { suite: SUITE_AES_CTR, in_key, in_iv, out_key, out_iv });
                (Framing::Stream, open, seal)
            }
            _ => (
                Framing::Messages { bytes_max: INCOMING_BYTES_MAX, budget: kerberos.budget.clone() },
                Box::new(move |message| incoming.open(message)),
                Box::new(move |bytes| messages(&mut outgoing, &bytes)),
            ),
        };
        self.send_sasl(success).await?;
        layer::protect(&mut self.reader, framing, open);
        self.writer.protect(seal);
        Ok(())
    }

    async fn send_sasl(&mut self, message: DataSasl) -> io::Result<()> {
        self.writer.send(&message.encode_length_delimited_to_vec()[..]).await
    }
}

/// A new cipher for one direction, its key as a message for the client, and its initial counter.
fn aes(outgoing: &mut Direction) -> Result<(Transform, Vec<u8>, Vec<u8>)> {
    let (key, counter): ([u8; 16], [u8; 16]) = rand::random();
    let mut cipher = ctr::Ctr128BE::<aes::Aes128Enc>::new(&key.into(), &counter.into());
    let apply: Transform = Box::new(move |mut bytes| {
        cipher.apply_keystream(&mut bytes);
        Ok(bytes)
    });
    Ok((apply, outgoing.seal(&key)?, counter.to_vec()))
}

fn messages(outgoing: &mut Direction, bytes: &[u8]) -> Result<Vec<u8>> {
    let mut wire = Vec::new();
    for part in bytes.chunks(OUTGOING_BYTES_MAX) {
        let sealed = outgoing.seal(part)?;
        wire.extend_from_slice(&(sealed.len() as u32).to_be_bytes());
        wire.extend_from_slice(&sealed);
    }
    Ok(wire)
}
