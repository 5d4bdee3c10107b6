//! The handshake of the RPC port with Kerberos. AUTHENTICATION.md, section 4.

use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use tokio::io::AsyncReadExt;

use super::FRAME_BYTES_MAX;
use super::frame::{SaslState, parse_sasl, sasl_frame};
use crate::auth::digest::{Challenge, Response, Verified};
use crate::auth::gssapi::{Accepted, Service};
use crate::auth::layer::{self, Framing, Reader, Transform, Writer};
use crate::auth::login::{Login, Method};
use crate::auth::secret::Purpose;
use crate::auth::{Kerberos, Protection, refusal};
use crate::exception::{Class, Result};
use crate::messages::{Sasl, SaslMethod, Token};
use crate::server::Shared;

/// The client asks the KDC within the handshake, and the gateway may wait 30 s for a leader.
const DEADLINE: Duration = Duration::from_secs(45);
/// Holds a ticket of Active Directory, which lists the user's groups.
const MESSAGE_BYTES_MAX: u32 = 64 << 10;
const WRAPPED_BYTES_MAX: u32 = FRAME_BYTES_MAX + 1024;
const DIGEST_REALM: &str = "default";

pub struct Handshake<'a> {
    pub shared: &'a Shared,
    pub kerberos: &'a Kerberos,
    pub reader: &'a mut Reader,
    pub writer: &'a mut Writer,
}

impl Handshake<'_> {
    /// On success, the reader and the writer have the protection that the client chose.
    pub async fn run(mut self, wants_sasl: bool) -> Result<Login> {
        if !wants_sasl {
            // Some clients look for these words.
            return Err(Class::AccessControl.with("SIMPLE authentication is not enabled.  Available:[TOKEN, KERBEROS]"));
        }
        tokio::time::timeout(DEADLINE, self.negotiate()).await.map_err(|_| refusal("the SASL handshake timed out"))?
    }

    async fn negotiate(&mut self) -> Result<Login> {
        self.receive(SaslState::Negotiate).await?;
        let challenge = Challenge::new(DIGEST_REALM, &self.kerberos.settings.rpc_protection);
        let offer = |names: [&str; 4], challenge| {
            let [method, mechanism, service, host] = names.map(str::to_owned);
            SaslMethod { method, mechanism, service, host, challenge }
        };
        let methods = vec![
            offer(["TOKEN", "DIGEST-MD5", "", DIGEST_REALM], Some(challenge.encode())),
            offer(["KERBEROS", "GSSAPI", &self.kerberos.service, &self.kerberos.host], None),
        ];
        self.send(Sasl { methods, ..SaslState::Negotiate.with(None) }).await?;
        let Sasl { token, methods, .. } = self.receive(SaslState::Initiate).await?;
        match &methods[..] {
            [chosen] if chosen.method == "TOKEN" => self.with_token(challenge, token.unwrap_or_default()).await,
            [chosen] if chosen.method == "KERBEROS" => self.with_ticket(token.unwrap_or_default()).await,
            _ => Err(Class::AccessControl.with("the client must choose either TOKEN or KERBEROS")),
        }
    }

    async fn with_token(&mut self, challenge: Challenge, response: Vec<u8>) -> Result<Login> {
        let response = Response::parse(&response)?;
        let identifier = STANDARD.decode(response.user()).map_err(|_| refusal("the user name is not a token"))?;
        let password = self.kerberos.secret.password(Purpose::Delegation, &identifier);
        let verified = challenge.verify(&response, &password).map_err(|cause| Class::InvalidToken.with(cause.message));
        let Verified { reply, level, mut incoming, mut outgoing } = verified?;
        let (shared, token) = (self.shared, Token { identifier, password, ..Token::default() });
        let login = shared.contact.guard(shared.tokens()?.log_in(&token)).await??;
        self.send(SaslState::Success.with(Some(reply))).await?;
        self.protect(level, Box::new(move |bytes| incoming.open(bytes)), Box::new(move |bytes| outgoing.seal(&bytes)));
        Ok(login)
    }

    async fn with_ticket(&mut self, ticket: Vec<u8>) -> Result<Login> {
        let Kerberos { acceptor, rules, settings, .. } = self.kerberos;
        let Accepted { mut context, principal, reply } = acceptor.accept(Service::Rpc, ticket).await?;
        if !reply.is_empty() {
            self.challenge(reply).await?;
        }
        // The levels as bits, and 64 KiB as the size at which the client should cut its messages.
        let offer = [settings.rpc_protection.iter().fold(0, |bits, level| bits | *level as u8), 1, 0, 0];
        let choice = self.challenge(context.seal(&offer, false)?).await?;
        let level = Protection::chosen(&context.open(choice, false)?, &settings.rpc_protection)?;
        let user = rules.user_of(&principal)?;
        self.send(SaslState::Success.with(None)).await?;
        let (opener, encrypts) = (Arc::new(Mutex::new(context)), level == Protection::Privacy);
        let sealer = opener.clone();
        let open = Box::new(move |bytes| opener.lock().open(bytes, encrypts));
        self.protect(level, open, Box::new(move |bytes| sealer.lock().seal(&bytes, encrypts)));
        Ok(Login::new(Method::Kerberos, user))
    }

    fn protect(&mut self, level: Protection, mut open: Transform, mut seal: Transform) {
        if level == Protection::Authentication {
            return;
        }
        let framing = Framing::Messages { bytes_max: WRAPPED_BYTES_MAX, budget: self.kerberos.budget.clone() };
        let unwrap = move |frame| open(parse_sasl(frame, SaslState::Wrap)?.token.unwrap_or_default());
        layer::protect(self.reader, framing, Box::new(unwrap));
        self.writer.protect(Box::new(move |frame| Ok(sasl_frame(&SaslState::Wrap.with(Some(seal(frame)?))))));
    }

    async fn challenge(&mut self, token: Vec<u8>) -> Result<Vec<u8>> {
        self.send(SaslState::Challenge.with(Some(token))).await?;
        Ok(self.receive(SaslState::Response).await?.token.unwrap_or_default())
    }

    async fn receive(&mut self, state: SaslState) -> Result<Sasl> {
        let mut frame = vec![0; layer::read_len(self.reader, MESSAGE_BYTES_MAX).await.map_err(refusal)? as usize];
        self.reader.read_exact(&mut frame).await.map_err(refusal)?;
        parse_sasl(frame, state)
    }

    async fn send(&mut self, message: Sasl) -> Result<()> {
        self.writer.send(&sasl_frame(&message)[..]).await.map_err(refusal)
    }
}
