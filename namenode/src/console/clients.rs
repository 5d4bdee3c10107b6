//! What the console shows about clients besides their sessions: names, users, and the mounts that were cut off.

use std::sync::Arc;

use dfs_console::{CutOff, Users};
use dfs_meta::machine::history::mounts::is_mount;
use dfs_meta::state::rows;
use dfs_proto::{NodeId, SessionId, WireError};
use nix::unistd::{Uid, User};
use parking_lot::Mutex;

use crate::namenode::Namenode;
use crate::server::rates;

/// The console collects them every second, and its log holds no more than this.
const CUT_OFFS_MAX: usize = 1000;

/// The mounts whose sessions this namenode has ended, until the console has logged them.
#[derive(Default)]
pub struct CutOffs(Mutex<Vec<CutOff>>);

impl CutOffs {
    pub fn add(&self, mount: Option<CutOff>) {
        let mut list = self.0.lock();
        list.extend(mount);
        list.truncate(CUT_OFFS_MAX);
    }

    pub fn take(&self) -> Vec<CutOff> {
        std::mem::take(&mut *self.0.lock())
    }
}

/// Call it before the session ends. `None` unless it is a mount's.
pub fn describe_mount(namenode: &Namenode, session: SessionId) -> Option<CutOff> {
    let row = namenode.read(|view| if is_mount(view, session)? { rows::session(view, session) } else { Ok(None) });
    Some(CutOff { session, description: row.ok()??.description })
}

pub async fn users(namenode: &Arc<Namenode>, keys: Vec<NodeId>) -> Result<Users, WireError> {
    let mut users = Users::new(rates::users(namenode, true).await?);
    let named = namenode.read_long(move |view| {
        for key in keys {
            users.key_names.extend(rows::key_info(view, key)?.map(|info| (key, info.name)));
        }
        let name = |uid| Some((uid, User::from_uid(Uid::from_raw(uid)).ok()??.name));
        users.names = users.active.iter().filter_map(|user| name(user.uid)).collect();
        Ok(users)
    });
    named.await
}
