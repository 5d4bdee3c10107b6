//! One-time tokens and the sessions that they open.
//!
//! Both expire, and both live only in the memory of one namenode, which keeps their hashes and not the secrets
//! themselves.

use std::collections::VecDeque;
use std::time::Duration;

use dfs_proto::NodeId;
use tokio::time::Instant;

pub const TOKEN_LIFETIME: Duration = Duration::from_secs(300);
const SESSION_LIFETIME: Duration = Duration::from_secs(12 * 3600);
/// The most tokens, and the most sessions. A further one replaces the oldest.
const SECRETS_MAX: usize = 256;

struct Secret {
    /// Compared in constant time.
    hash: blake3::Hash,
    expires: Instant,
    /// The administrator's certificate.
    holder: NodeId,
}

#[derive(Default)]
struct Secrets(VecDeque<Secret>);

impl Secrets {
    fn issue(&mut self, holder: NodeId, expires: Instant) -> String {
        let text = format!("{:032x}", rand::random::<u128>());
        if self.0.len() == SECRETS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(Secret { hash: blake3::hash(text.as_bytes()), expires, holder });
        text
    }

    fn find(&self, text: &str, now: Instant) -> Option<usize> {
        let hash = blake3::hash(text.as_bytes());
        self.0.iter().position(|secret| secret.hash == hash && now < secret.expires)
    }

    fn take(&mut self, text: &str, now: Instant) -> Option<NodeId> {
        let index = self.find(text, now)?;
        self.0.remove(index).map(|secret| secret.holder)
    }
}

#[derive(Default)]
pub struct Logins {
    tokens: Secrets,
    sessions: Secrets,
}

impl Logins {
    pub fn token(&mut self, holder: NodeId, now: Instant) -> String {
        self.tokens.issue(holder, now + TOKEN_LIFETIME)
    }

    /// Uses up a token and returns the key of a new session.
    pub fn log_in(&mut self, token: &str, now: Instant) -> Option<String> {
        let holder = self.tokens.take(token, now)?;
        Some(self.sessions.issue(holder, now + SESSION_LIFETIME))
    }

    pub fn log_out(&mut self, session: &str, now: Instant) {
        self.sessions.take(session, now);
    }

    /// The certificate with which the session was opened.
    pub fn holder(&self, session: &str, now: Instant) -> Option<NodeId> {
        self.sessions.find(session, now).map(|index| self.sessions.0[index].holder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_works_once_and_tokens_and_sessions_expire() {
        let (mut logins, now, admin) = (Logins::default(), Instant::now(), NodeId(1000));
        let token = logins.token(admin, now);
        assert_eq!(logins.holder(&token, now), None, "a token is not a session key");
        assert_eq!(logins.log_in(&token, now + TOKEN_LIFETIME), None);
        let session = logins.log_in(&token, now).unwrap();
        assert_eq!((logins.log_in(&token, now), logins.log_in(&session, now)), (None, None));
        assert_eq!((logins.holder(&session, now), logins.holder("", now)), (Some(admin), None));
        assert_eq!(logins.holder(&session, now + SESSION_LIFETIME), None);
        logins.log_out(&session, now);
        assert_eq!(logins.holder(&session, now), None);

        let tokens: Vec<_> = (0..=SECRETS_MAX).map(|_| logins.token(admin, now)).collect();
        assert!(logins.log_in(&tokens[0], now).is_none() && logins.log_in(&tokens[1], now).is_some());
    }
}
