//! SPNEGO and delegation tokens in WebHDFS. AUTHENTICATION.md, section 6.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderValue, StatusCode};
use serde_json::json;

use super::empty;
use super::operations::{Call, Reply, object};
use super::request::{DELEGATION, Request};
use crate::auth::delegation::format::{from_url, to_url};
use crate::auth::gssapi::Service;
use crate::auth::login::{Login, Method};
use crate::auth::{Kerberos, refusal};
use crate::exception::{Class, Exception, Result};
use crate::messages::Token;
use crate::metrics;
use crate::server::Shared;

pub const NEGOTIATE: &str = "Negotiate";
/// fsspec sends all parts of a file to the address of one redirect.
const REDIRECT_LIFETIME: Duration = Duration::from_secs(3600);

/// Sets `proof` to the header with which the gateway authenticates itself to a SPNEGO client.
pub async fn log_in(
    shared: &Shared,
    request: &Request,
    headers: &HeaderMap,
    proof: &mut Option<HeaderValue>,
) -> Result<Login> {
    let Some(kerberos) = &shared.fs.config.kerberos else {
        let real = request.text("user.name").unwrap_or("nobody");
        let user = request.text("doas").unwrap_or(real).to_owned();
        return Ok(Login { method: Method::Simple, user, proxy: Some(real.to_owned()) });
    };
    let login = match (request.text(DELEGATION), headers.get(AUTHORIZATION)) {
        (Some(token), _) => Box::pin(with_token(shared, token, &request.scope())).await.map_err(for_refetching),
        (None, Some(header)) => with_ticket(kerberos, header, proof).await,
        // This is how every SPNEGO client begins, so it does not count as a failure.
        (None, None) => return Err(refusal("the request needs SPNEGO authentication or a delegation token")),
    };
    metrics::authentication("web", login.as_ref().ok().map(|login| login.method));
    login?.acting_for(kerberos, request.text("doas"))
}

async fn with_token(shared: &Shared, text: &str, scope: &str) -> Result<Login> {
    shared.contact.guard(shared.tokens()?.log_in_for(&parse_token(text)?, scope)).await?
}

/// Hadoop's client replaces its token only after a message of this form.
fn for_refetching(Exception { class, message }: Exception) -> Exception {
    match class {
        Class::InvalidToken => {
            class.with(format!("Failed to obtain user group information: {}: {message}", class.java_name()))
        }
        _ => class.with(message),
    }
}

async fn with_ticket(kerberos: &Kerberos, header: &HeaderValue, proof: &mut Option<HeaderValue>) -> Result<Login> {
    let ticket = header.to_str().ok().and_then(parse_negotiate);
    let ticket = ticket.ok_or_else(|| refusal("the Authorization header must be Negotiate and a token in Base64"))?;
    let accepted = kerberos.acceptor.accept(Service::Http, ticket).await?;
    if !accepted.reply.is_empty() {
        *proof = HeaderValue::try_from(format!("{NEGOTIATE} {}", STANDARD.encode(accepted.reply))).ok();
    }
    Ok(Login::new(Method::Kerberos, kerberos.rules.user_of(&accepted.principal)?))
}

pub fn parse_negotiate(header: &str) -> Option<Vec<u8>> {
    let (_, token) = header.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case(NEGOTIATE))?;
    STANDARD.decode(token.trim()).ok().filter(|token| !token.is_empty())
}

fn parse_token(text: &str) -> Result<Token> {
    from_url(text).ok_or_else(|| Class::InvalidToken.with("the delegation token is malformed"))
}

impl Call<'_> {
    pub(super) async fn issue_token(&self) -> Reply {
        let Ok(tokens) = self.shared.tokens() else { return object(json!({"Token": null})) };
        let given = |name: &str, default: &str| self.request.text(name).unwrap_or(default).to_owned();
        let is_https = self.base_url()?.starts_with("https:");
        let mut token = tokens.issue(self.login, &given("renewer", &self.login.user), Duration::MAX).await?;
        token.kind = given("kind", if is_https { "SWEBHDFS delegation" } else { "WEBHDFS delegation" });
        token.service = given("service", self.host.unwrap_or_default());
        object(json!({"Token": {"urlString": to_url(&token)}}))
    }

    pub(super) async fn renew_token(&self) -> Reply {
        let token = parse_token(self.request.required("token")?)?;
        let expiry_ms = self.shared.tokens()?.renew(self.login, &token).await?;
        object(json!({"long": expiry_ms}))
    }

    pub(super) async fn cancel_token(&self) -> Reply {
        self.shared.tokens()?.cancel(self.login, &parse_token(self.request.required("token")?)?).await?;
        Ok(empty(StatusCode::OK))
    }

    /// What a redirect adds to its query. Clients do not expect a datanode to ask for SPNEGO.
    pub(super) async fn redirect_credential(&self) -> Result<String> {
        let original = match self.login.method {
            Method::Simple => return Ok(String::new()),
            Method::Kerberos => self.shared.tokens()?.issue(self.login, "", REDIRECT_LIFETIME).await?,
            Method::Token => parse_token(self.request.required(DELEGATION)?)?,
        };
        let token = self.shared.tokens()?.for_redirect(original.identifier, &self.request.scope());
        Ok(format!("&{DELEGATION}={}", to_url(&token)))
    }
}
