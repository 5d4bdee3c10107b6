//! A caller's identity, and the users for whom it may act.

use std::net::IpAddr;

use super::Kerberos;
use crate::exception::{Class, Result};
use crate::server::Shared;
use crate::users::Identity;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    /// The gateway trusts the name that the client gives.
    Simple,
    Kerberos,
    Token,
}

pub struct Login {
    pub method: Method,
    /// The user whose permissions apply.
    pub user: String,
    /// The user who acts for `user`.
    pub proxy: Option<String>,
}

impl Login {
    pub fn new(method: Method, user: String) -> Login {
        Login { method, user, proxy: None }
    }

    /// Records the user that an authenticated client asks to impersonate. [`Login::identify`] decides whether it may.
    pub fn acting_for(self, kerberos: &Kerberos, name: Option<&str>) -> Result<Login> {
        match name.map(|name| kerberos.rules.shorten(name)).transpose()? {
            Some(user) if user != self.user => Ok(Login { method: self.method, user, proxy: Some(self.user) }),
            _ => Ok(self),
        }
    }

    pub async fn identify(&self, shared: &Shared, client: IpAddr) -> Result<Identity> {
        let (users, user) = (&shared.fs.users, &self.user);
        let Some(Kerberos { settings, .. }) = &shared.fs.config.kerberos else {
            return users.identify(user, self.proxy.as_deref()).await;
        };
        assert_ne!(self.method, Method::Simple, "a port has skipped its authentication");
        let Some(proxy) = &self.proxy else { return users.authenticated(user).await };
        let require =
            |holds: bool, why: &str| match holds {
                true => Ok(()),
                false => Err(Class::Authorization
                    .with(format!("User: {proxy} is not allowed to impersonate {user:.300}; {why}"))),
            };
        require(users.is_proxy_user(proxy), "see --hdfs-proxy-user")?;
        require(self.method == Method::Kerberos, "a proxy user needs a Kerberos ticket")?;
        let networks = listed_for(proxy, &settings.proxy_hosts);
        require(networks.is_empty() || networks.iter().any(|net| net.contains(&client)), "see --hdfs-proxy-host")?;
        let identity = users.authenticated(user).await?;
        require(identity.caller.uid != 0, "the superuser must authenticate itself")?;
        let groups = listed_for(proxy, &settings.proxy_groups);
        let mut is_member = groups.is_empty();
        for group in groups {
            let gid = users.gid(group).await?;
            is_member |= identity.caller.gid == gid || identity.caller.groups.contains(&gid);
        }
        require(is_member, "see --hdfs-proxy-group")?;
        Ok(identity)
    }
}

fn listed_for<'a, T>(proxy: &str, pairs: &'a [(String, T)]) -> Vec<&'a T> {
    pairs.iter().filter(|(name, _)| name == proxy).map(|(_, value)| value).collect()
}
