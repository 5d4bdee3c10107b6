//! Translates between HDFS's names of users and groups and the IDs of dfs, through the gateway's own user database.
//!
//! Only the configured superuser acts as root. Without Kerberos, names that have no ID share one user, whose changes
//! are refused.

pub mod registry;

use std::collections::HashMap;
use std::ffi::CString;
use std::hash::Hash;
use std::time::{Duration, Instant};

use dfs_client::Caller;
use nix::unistd::{Gid, Group, Uid, User, getgrouplist};
use parking_lot::Mutex;

use self::registry::Registry;
use crate::config::Config;
use crate::exception::{Class, Exception, Result};

/// The user and group of root.
const NOBODY: u32 = 65_534;
/// The user and group of unknown names. It owns no files, because its changes are refused.
const UNKNOWN: u32 = 4_294_967_289;
/// How long a change in the user database can go unnoticed.
const CACHE_TIME: Duration = Duration::from_secs(60);
/// Clients choose the names, so a full cache is emptied.
const CACHE_ENTRIES_MAX: usize = 4096;
const NAME_BYTES_MAX: usize = 255;

/// The user of a request.
#[derive(Clone, Debug)]
pub struct Identity {
    pub name: String,
    pub caller: Caller,
}

impl Identity {
    /// All unknown names have one ID, so each could read and change what another has written.
    pub fn require_may_change(&self) -> Result<()> {
        if self.caller.uid != UNKNOWN {
            return Ok(());
        }
        Err(Class::AccessControl.with(format!(
            "Permission denied: the gateway's machine has no user {}, who can therefore only read; create it there, or set \
             --hdfs-id-range",
            self.name
        )))
    }

    /// Adds the user to a refusal, since the cause may be that root was squashed.
    pub fn explain(&self, mut exception: Exception) -> Exception {
        if exception.class == Class::AccessControl {
            let squashed = if self.caller.uid == NOBODY && self.name != "nobody" { " (acting as nobody)" } else { "" };
            exception.message = format!("Permission denied: user={}{squashed}, {}", self.name, exception.message);
        }
        exception
    }
}

pub struct Users {
    superuser: Option<String>,
    proxy_users: Vec<String>,
    registry: Option<Registry>,
    accounts: Cache<String, Option<Caller>>,
    gids: Cache<String, Option<u32>>,
    user_names: Cache<u32, Option<String>>,
    group_names: Cache<u32, Option<String>>,
}

impl Users {
    pub fn new(config: &Config, registry: Option<Registry>) -> Users {
        Users {
            superuser: config.superuser.clone(),
            proxy_users: config.proxy_users.clone(),
            registry,
            accounts: Cache::new(account),
            gids: Cache::new(|name: String| {
                Ok(Group::from_name(&name)?.map(|group| group.gid.as_raw()).or(number(&name)))
            }),
            user_names: Cache::new(|uid| Ok(User::from_uid(Uid::from_raw(uid))?.map(|user| user.name))),
            group_names: Cache::new(|gid| Ok(Group::from_gid(Gid::from_raw(gid))?.map(|group| group.name))),
        }
    }

    /// The user that a client claims to be. `real` is the user who claims to act for `name`.
    pub async fn identify(&self, name: &str, real: Option<&str>) -> Result<Identity> {
        let name = self.short_name(name).await?;
        if let Some(real) = real
            && let real = self.short_name(real).await?
            && real != name
            && !self.is_proxy_user(real)
        {
            let message = format!("User: {real} is not allowed to impersonate {name}; see --hdfs-proxy-user");
            return Err(Class::Authorization.with(message));
        }
        let caller = match self.is_superuser(name) {
            true => Caller::ROOT,
            false => match self.account(name).await? {
                // This name also stands for a client that gives none, and some machines lack its account.
                None if name != "nobody" => Caller::new(UNKNOWN, UNKNOWN, Vec::new()),
                account => squash(account),
            },
        };
        Ok(Identity { name: name.to_owned(), caller })
    }

    /// The user of an authenticated name. Such names must stay apart, so an unknown one does not become `nobody`, and a
    /// number does not become the user with that ID.
    pub async fn authenticated(&self, name: &str) -> Result<Identity> {
        check_name(name)?;
        if self.is_superuser(name) {
            return Ok(Identity { name: name.to_owned(), caller: Caller::ROOT });
        }
        let refuse =
            |advice: &str| Class::AccessControl.with(format!("the gateway's machine has no user {name}; {advice}"));
        let account = self.account(name).await?.ok_or_else(|| refuse("create it there, or set --hdfs-id-range"))?;
        if number(name).is_some() && self.user_names.get(account.uid).await?.as_deref() != Some(name) {
            return Err(refuse("map the principal to a name that is not a number"));
        }
        Ok(Identity { name: name.to_owned(), caller: squash(Some(account)) })
    }

    /// Shortens a Kerberos principal, `USER[/HOST]@REALM`, unless the gateway knows the whole name.
    async fn short_name<'a>(&self, name: &'a str) -> Result<&'a str> {
        check_name(name)?;
        let Some(short) = name.split(['/', '@']).next().filter(|short| name.contains('@') && !short.is_empty()) else {
            return Ok(name);
        };
        let is_known =
            self.is_superuser(name) || self.is_proxy_user(name) || self.accounts.get(name.to_owned()).await?.is_some();
        Ok(if is_known { name } else { short })
    }

    async fn account(&self, name: &str) -> Result<Option<Caller>> {
        match (self.accounts.get(name.to_owned()).await?, &self.registry) {
            (None, Some(registry)) => {
                let uid = registry.id(name).await?;
                Ok(Some(Caller::new(uid, uid, Vec::new())))
            }
            (account, _) => Ok(account),
        }
    }

    /// The user with this ID and its groups, for work that the gateway does on a user's behalf.
    pub async fn with_id(&self, uid: u32) -> Result<Caller> {
        if uid == 0 {
            return Ok(Caller::ROOT);
        }
        let account = self.account(&self.user_name(uid).await).await?.filter(|account| account.uid == uid);
        Ok(squash(account.or(Some(Caller::new(uid, NOBODY, Vec::new())))))
    }

    /// For an owner or an ACL entry.
    pub async fn uid(&self, name: &str) -> Result<u32> {
        check_name(name)?;
        if self.is_superuser(name) {
            return Ok(0);
        }
        self.account(name).await?.map(|caller| caller.uid).ok_or_else(|| unknown("user", name))
    }

    pub async fn gid(&self, name: &str) -> Result<u32> {
        check_name(name)?;
        // HDFS's name for the administrators' group, which copied files bring along.
        let fallback = (name == "supergroup").then_some(0);
        match (self.gids.get(name.to_owned()).await?.or(fallback), &self.registry) {
            (None, Some(registry)) => Ok(registry.id(name).await?),
            (gid, _) => gid.ok_or_else(|| unknown("group", name)),
        }
    }

    /// Root has the superuser's name, because Hadoop compares the owner of a job's directory with its own user.
    pub async fn user_name(&self, uid: u32) -> String {
        match &self.superuser {
            Some(name) if uid == 0 => name.clone(),
            _ => self.name_in(&self.user_names, uid).await,
        }
    }

    pub async fn group_name(&self, gid: u32) -> String {
        self.name_in(&self.group_names, gid).await
    }

    async fn name_in(&self, database: &Cache<u32, Option<String>>, id: u32) -> String {
        let name = match (database.get(id).await.ok().flatten(), &self.registry) {
            (None, Some(registry)) => registry.name(id).await.ok().flatten(),
            (name, _) => name,
        };
        name.unwrap_or_else(|| id.to_string())
    }

    pub fn is_proxy_user(&self, name: &str) -> bool {
        self.proxy_users.iter().any(|user| user == name)
    }

    fn is_superuser(&self, name: &str) -> bool {
        self.superuser.as_deref() == Some(name)
    }
}

pub fn check_name(name: &str) -> Result<()> {
    if name.is_empty() || name.len() > NAME_BYTES_MAX || name.contains(char::is_control) {
        let message = format!("a user or group name must have 1 to {NAME_BYTES_MAX} bytes and no control characters");
        return Err(Class::IllegalArgument.with(message));
    }
    Ok(())
}

fn unknown(kind: &str, name: &str) -> Exception {
    Class::Io.with(format!(
        "the gateway's machine has no {kind} {name}; create it there, give a numeric ID, or set --hdfs-id-range"
    ))
}

fn number(name: &str) -> Option<u32> {
    name.parse().ok().filter(|id| *id != u32::MAX)
}

/// Looks up a name or a numeric ID.
fn account(name: String) -> nix::Result<Option<Caller>> {
    let user = match (User::from_name(&name)?, number(&name)) {
        (None, Some(uid)) => User::from_uid(Uid::from_raw(uid))?,
        (user, _) => user,
    };
    let Some(user) = user else { return Ok(number(&name).map(|uid| Caller::new(uid, NOBODY, Vec::new()))) };
    let groups = getgrouplist(&CString::new(user.name).map_err(|_| nix::Error::EINVAL)?, user.gid)?;
    let groups = groups.into_iter().map(Gid::as_raw).collect();
    Ok(Some(Caller::new(user.uid.as_raw(), user.gid.as_raw(), groups)))
}

/// Takes away user 0 and group 0, under whatever name they were claimed.
fn squash(account: Option<Caller>) -> Caller {
    match account {
        Some(Caller { uid, gid, mut groups, .. }) if uid != 0 => {
            groups.retain(|gid| *gid != 0);
            Caller::new(uid, if gid == 0 { NOBODY } else { gid }, groups)
        }
        _ => Caller::new(NOBODY, NOBODY, Vec::new()),
    }
}

/// Caches a lookup that may block, as one in LDAP does. Failures are not cached.
struct Cache<K, V> {
    look_up: fn(K) -> nix::Result<V>,
    entries: Mutex<HashMap<K, (Instant, V)>>,
}

impl<K: Clone + Eq + Hash + Send + 'static, V: Clone + Send + 'static> Cache<K, V> {
    fn new(look_up: fn(K) -> nix::Result<V>) -> Cache<K, V> {
        Cache { look_up, entries: Mutex::default() }
    }

    async fn get(&self, key: K) -> Result<V> {
        let cached = self.entries.lock().get(&key).cloned();
        if let Some((_, value)) = cached.filter(|(at, _)| at.elapsed() < CACHE_TIME) {
            return Ok(value);
        }
        let (look_up, asked) = (self.look_up, key.clone());
        let found = tokio::task::spawn_blocking(move || look_up(asked)).await.unwrap_or(Err(nix::Error::ECANCELED));
        let value =
            found.map_err(|error| Class::Io.with(format!("cannot read the gateway's user database: {error}")))?;
        let mut entries = self.entries.lock();
        if entries.len() >= CACHE_ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key, (Instant::now(), value.clone()));
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_the_configured_superuser_is_root() {
        let users = Users::new(&Config { superuser: Some("admin".into()), ..Config::default() }, None);
        for name in ["@admin", "4294967295", "no-such-user"] {
            let identity = users.identify(name, None).await.unwrap();
            assert!(identity.caller.uid == UNKNOWN && identity.require_may_change().is_err(), "{name}");
        }
        for name in ["root", "root@EXAMPLE.COM", "0", "00", "+0"] {
            let caller = users.identify(name, None).await.unwrap().caller;
            assert_eq!((caller.uid, caller.gid, caller.groups.len()), (NOBODY, NOBODY, 0), "{name}");
        }
        assert_eq!(users.identify("nobody", None).await.unwrap().caller.uid, NOBODY);
        assert_eq!(users.identify("admin", None).await.unwrap().caller, Caller::ROOT);
        assert_eq!(users.identify("54321", None).await.unwrap().caller.uid, 54_321);
        assert_eq!((users.user_name(0).await, users.user_name(54_321).await), ("admin".into(), "54321".into()));
        assert!(users.identify("a\nb", None).await.is_err() && users.uid("no-such-user").await.is_err());
    }

    #[tokio::test]
    async fn an_authenticated_name_must_be_a_known_name() {
        let users = Users::new(&Config::default(), None);
        assert_eq!(users.authenticated("root").await.unwrap().caller.uid, NOBODY);
        for name in ["1", "+1", "54321", "no-such-user"] {
            assert_eq!(users.authenticated(name).await.unwrap_err().class, Class::AccessControl, "{name}");
        }
    }

    #[test]
    fn group_0_is_squashed_too() {
        let squashed = squash(Some(Caller::new(7, 0, vec![0, 8])));
        assert_eq!(squashed, Caller::new(7, NOBODY, vec![8]));
    }

    #[tokio::test]
    async fn only_listed_users_may_act_for_others() {
        let users = Users::new(&Config { proxy_users: vec!["hive".into()], ..Config::default() }, None);
        assert_eq!(users.identify("54321", Some("hive")).await.unwrap().caller.uid, 54_321);
        assert_eq!(users.identify("54321@EXAMPLE.COM", Some("hive/a@EXAMPLE.COM")).await.unwrap().name, "54321");
        assert!(users.identify("54321", Some("54321")).await.is_ok());
        assert_eq!(users.identify("54321", Some("other")).await.unwrap_err().class, Class::Authorization);
    }
}
