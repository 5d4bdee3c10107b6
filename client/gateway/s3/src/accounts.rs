//! Keeps the groups of an access key in step with its user's account on this machine.

use std::ffi::CString;
use std::time::Duration;

use dfs_client::{Caller, Error, ErrorKind, Result};
use nix::errno::Errno;
use nix::unistd::{Gid, Uid, User, getgrouplist};
use serde::{Deserialize, Serialize};

/// The user database can be a directory server that does not answer.
const DEADLINE: Duration = Duration::from_secs(10);

/// Where the stored groups came from.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GroupSource {
    /// A list with the account's primary group is taken for the account's. It can lose groups, but gains none.
    #[default]
    Unknown,
    /// The administrator has named them.
    Fixed,
    /// The account `name` on the machine `host`. The flags say which groups the administrator has not named.
    Account { name: String, host: String, primary: bool, supplementary: bool },
}

struct Account {
    name: String,
    gid: u32,
    groups: Vec<u32>,
}

impl GroupSource {
    /// For a new key that follows its user's primary group, supplementary groups, or both.
    pub async fn of_user(uid: u32, primary: bool, supplementary: bool) -> Result<GroupSource> {
        Ok(match account(uid).await?.filter(|_| primary || supplementary) {
            Some(Account { name, .. }) => GroupSource::Account { name, host: host_name(), primary, supplementary },
            None => GroupSource::Fixed,
        })
    }

    /// The stored caller with the groups that it has now.
    pub async fn refresh(&self, stored: Caller) -> Result<Caller> {
        match self {
            GroupSource::Fixed => Ok(stored),
            GroupSource::Unknown if stored.groups.is_empty() => Ok(stored),
            _ => Ok(self.apply(account(stored.uid).await?, &host_name(), stored)),
        }
    }

    fn apply(&self, account: Option<Account>, this_host: &str, mut caller: Caller) -> Caller {
        const NO_GROUP: u32 = 65_534;
        let GroupSource::Account { name, host, primary, supplementary } = self else {
            if let Some(account) = account.filter(|account| caller.groups.contains(&account.gid)) {
                caller.groups.retain(|gid| account.groups.contains(gid));
            }
            return caller;
        };
        let (gid, groups) = match account.filter(|account| account.name == *name) {
            Some(account) => (account.gid, account.groups),
            None if host == this_host => (NO_GROUP, Vec::new()),
            // This machine may never have had the account, as in a container.
            None => return caller,
        };
        Caller::new(
            caller.uid,
            if *primary { gid } else { caller.gid },
            if *supplementary { groups } else { caller.groups },
        )
    }
}

fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

async fn account(uid: u32) -> Result<Option<Account>> {
    let found = match tokio::time::timeout(DEADLINE, tokio::task::spawn_blocking(move || look_up(uid))).await {
        Ok(found) => found.unwrap_or(Err(Errno::ECANCELED)),
        Err(_) => Err(Errno::ETIMEDOUT),
    };
    found.map_err(|error| {
        Error::new(ErrorKind::Unavailable, format!("cannot look up the groups of user {uid}: {error}"))
    })
}

fn look_up(uid: u32) -> nix::Result<Option<Account>> {
    let user = match User::from_uid(Uid::from_raw(uid)) {
        Ok(Some(user)) => user,
        Ok(None) | Err(Errno::ENOENT) => return Ok(None),
        Err(error) => return Err(error),
    };
    let groups = getgrouplist(&CString::new(user.name.as_str()).map_err(|_| Errno::EINVAL)?, user.gid)?;
    Ok(Some(Account { name: user.name, gid: user.gid.as_raw(), groups: groups.into_iter().map(Gid::as_raw).collect() }))
}
