//! Issuing, checking, renewing and cancelling delegation tokens. AUTHENTICATION.md, section 3.

pub mod format;
pub mod records;

use std::time::Duration;

use dfs_client::{Dfs, InodeId};
use tracing::debug;

use self::format::Identifier;
use super::login::{Login, Method};
use super::secret::{Purpose, WRONG_PASSWORD};
use super::{Kerberos, now_ms};
use crate::exception::{Class, Result};
use crate::messages::Token;
use crate::users::check_name;

/// The kind of a token that is valid for one WebHDFS request.
const REDIRECT: &str = "redirect";

pub struct Tokens<'a> {
    pub kerberos: &'a Kerberos,
    pub dfs: &'a Dfs,
}

impl Tokens<'_> {
    /// `renewer` may be empty. `limit` can shorten the configured lifetime.
    pub async fn issue(&self, login: &Login, renewer: &str, limit: Duration) -> Result<Token> {
        require_ticket(login, "issued")?;
        let Kerberos { settings, rules, secret, .. } = self.kerberos;
        let renewer = Some(renewer).filter(|name| !name.is_empty()).map(|name| rules.shorten(name)).transpose()?;
        renewer.as_deref().map(check_name).transpose()?;
        let fields = Identifier {
            owner: login.user.clone(),
            renewer: renewer.unwrap_or_default(),
            proxy: login.proxy.clone().unwrap_or_default(),
            issued_ms: now_ms(),
            end_ms: now_ms() + settings.token_lifetime.min(limit).as_millis() as u64,
            sequence: (rand::random::<u32>() >> 1).into(),
            secret_id: secret.id().into(),
        };
        let identifier = fields.encode();
        self.extend(&fields, Box::pin(records::create(self.dfs, &identifier)).await?).await?;
        debug!(token = ?fields, "issued a delegation token");
        let password = secret.password(Purpose::Delegation, &identifier);
        Ok(Token { identifier, password, kind: "HDFS_DELEGATION_TOKEN".to_owned(), service: String::new() })
    }

    pub async fn log_in(&self, token: &Token) -> Result<Login> {
        let fields = self.genuine(token)?;
        self.current_record(token, &fields).await?;
        Ok(Login::new(Method::Token, fields.owner))
    }

    /// A token that is valid only for the requests with this scope, and only as long as the token with `identifier`.
    pub fn for_redirect(&self, identifier: Vec<u8>, scope: &str) -> Token {
        let password = self.kerberos.secret.password(Purpose::Redirect, &[&identifier, scope.as_bytes()].concat());
        Token { identifier, password, kind: REDIRECT.to_owned(), service: String::new() }
    }

    /// Like [`Tokens::log_in`], but also accepts the token of a redirect with this scope.
    pub async fn log_in_for(&self, token: &Token, scope: &str) -> Result<Login> {
        if token.kind != REDIRECT {
            return self.log_in(token).await;
        }
        let signed = [&token.identifier, scope.as_bytes()].concat();
        let is_signed = self.kerberos.secret.verify(Purpose::Redirect, &signed, &token.password);
        let fields = Identifier::decode(&token.identifier).filter(|_| is_signed).ok_or_else(|| {
            Class::InvalidToken.with(
                "the redirect was made for another path, operation or parameters, or the gateways differ in --hdfs-secret",
            )
        })?;
        self.current_record(token, &fields).await?;
        Ok(Login::new(Method::Token, fields.owner))
    }

    /// Returns the new expiry.
    pub async fn renew(&self, login: &Login, token: &Token) -> Result<u64> {
        require_ticket(login, "renewed")?;
        let fields = self.genuine(token)?;
        if login.user != fields.renewer {
            return Err(Class::AccessControl.with(format!("only its renewer may renew {fields}")));
        }
        self.extend(&fields, self.current_record(token, &fields).await?).await
    }

    pub async fn cancel(&self, login: &Login, token: &Token) -> Result<()> {
        let fields = self.genuine(token)?;
        if login.user != fields.owner && login.user != fields.renewer {
            return Err(Class::AccessControl.with(format!("only its owner or its renewer may cancel {fields}")));
        }
        Ok(Box::pin(records::remove(self.dfs, &token.identifier)).await?)
    }

    fn genuine(&self, token: &Token) -> Result<Identifier> {
        let is_signed = self.kerberos.secret.verify(Purpose::Delegation, &token.identifier, &token.password);
        let fields = Identifier::decode(&token.identifier).filter(|_| is_signed);
        fields.ok_or_else(|| Class::InvalidToken.with(WRONG_PASSWORD))
    }

    async fn current_record(&self, token: &Token, fields: &Identifier) -> Result<InodeId> {
        match Box::pin(records::find(self.dfs, &token.identifier)).await? {
            Some(record) if now_ms() < record.expiry_ms.min(fields.end_ms) => Ok(record.inode),
            Some(_) => Err(Class::InvalidToken.with(format!("{fields} has expired"))),
            None => Err(Class::InvalidToken.with(format!("{fields} was cancelled, or expired earlier"))),
        }
    }

    async fn extend(&self, fields: &Identifier, record: InodeId) -> Result<u64> {
        let expiry_ms = fields.end_ms.min(now_ms() + self.kerberos.settings.token_renewal.as_millis() as u64);
        let extended = Box::pin(records::set_expiry(self.dfs, record, expiry_ms)).await?;
        extended.then_some(expiry_ms).ok_or_else(|| Class::InvalidToken.with(format!("{fields} was cancelled")))
    }
}

/// A token could otherwise prolong its own access for ever.
fn require_ticket(login: &Login, verb: &str) -> Result<()> {
    if login.method != Method::Kerberos {
        return Err(
            Class::AccessControl.with(format!("a delegation token is {verb} only with Kerberos authentication"))
        );
    }
    Ok(())
}
