//! The calls for delegation tokens and data encryption keys. An empty reply tells the client that it needs none.

use std::time::Duration;

use super::{Call, Reply, empty, reply, wrapped};
use crate::auth::now_ms;
use crate::data::credentials::encryption_key;
use crate::messages::{Number, Text, TokenRequest};

impl Call<'_> {
    pub(super) async fn issue_token(&self) -> Reply {
        let Ok(tokens) = self.shared.tokens() else { return empty() };
        wrapped([tokens.issue(self.login, &self.argument::<Text>()?.text, Duration::MAX).await?])
    }

    pub(super) async fn renew_token(&self) -> Reply {
        let TokenRequest { token } = self.argument()?;
        reply(Number { value: self.shared.tokens()?.renew(self.login, &token).await? })
    }

    pub(super) async fn cancel_token(&self) -> Reply {
        let TokenRequest { token } = self.argument()?;
        self.shared.tokens()?.cancel(self.login, &token).await?;
        empty()
    }

    pub(super) fn encryption_key(&self) -> Reply {
        let kerberos = self.shared.fs.config.kerberos.as_ref().filter(|kerberos| kerberos.encrypts_data());
        wrapped(kerberos.map(|kerberos| encryption_key(&kerberos.secret, now_ms())))
    }
}
