//! Moves the subtree keys of a removed directory to the one that a restore creates for it. See CONSISTENCY.md, section 14.2.

use std::collections::BTreeMap;

use dfs_proto::msg::history::present;
use dfs_proto::msg::keys::{KeyInfo, RESTRICTED_IDS};
use dfs_proto::{InodeId, NodeId};
use serde::{Deserialize, Serialize};

use crate::machine::scope::ancestors::is_foreign;
use crate::machine::tx::Tx;
use crate::machine::{junctions, links};
use crate::state::rows::{self, Content, FIRST_COOKIE, FormerSubtreesRow, KeyRow};
use crate::state::view::{Fault, View};

/// Bounds a key's row. A key forgets its oldest directory after this many restores.
const FORMER_MAX: usize = 1024;

/// The keys whose directory is removed, by each directory that they have had.
pub struct OrphanedKeys(BTreeMap<InodeId, Vec<NodeId>>);

impl OrphanedKeys {
    pub fn find(view: &dyn View) -> Result<OrphanedKeys, Fault> {
        let (mut found, revoked) = (BTreeMap::<_, Vec<_>>::new(), rows::revoked(view)?);
        for key in rows::key_infos(view, NodeId(RESTRICTED_IDS.start), usize::MAX)? {
            if revoked.binary_search(&key.id).is_err() {
                for directory in lost_subtrees(view, &key)?.unwrap_or_default() {
                    found.entry(directory).or_default().push(key.id);
                }
            }
        }
        Ok(OrphanedKeys(found))
    }

    /// Whether a move has taken keys of `source` to another group, from which a restore cannot return them.
    pub fn have_moved(view: &dyn View, source: InodeId) -> Result<bool, Fault> {
        let Some(copy) = rows::migration::copy_of(view, present(source))? else { return Ok(false) };
        let (keys, revoked) = (rows::key_infos(view, NodeId(RESTRICTED_IDS.start), usize::MAX)?, rows::revoked(view)?);
        Ok(keys.iter().any(|key| key.scope.subtree == Some(copy) && revoked.binary_search(&key.id).is_err()))
    }

    /// `source` is a directory in a snapshot. `None` if it has no such keys.
    pub fn command(&self, source: InodeId, target: InodeId) -> Option<RestoreKeys> {
        self.0.get(&present(source)).map(|keys| RestoreKeys { keys: keys.clone(), target })
    }
}

/// All directories that a key has had, oldest first, if the last one is removed.
fn lost_subtrees(view: &dyn View, key: &KeyInfo) -> Result<Option<Vec<InodeId>>, Fault> {
    let Some(subtree) = key.scope.subtree else { return Ok(None) };
    if links::complete_from(view)?.is_none()
        || (links::path(view, subtree)?.is_some() && !junctions::is_removed(view, subtree)?)
        || is_foreign(view, subtree)?
    {
        return Ok(None);
    }
    let FormerSubtreesRow(former) = rows::get(view, &FormerSubtreesRow::key(key.id))?.unwrap_or_default();
    Ok(Some([former, vec![subtree]].concat()))
}

/// The leader proposes it only for an administrator's key, as it does the creation of a key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct RestoreKeys {
    keys: Vec<NodeId>,
    target: InodeId,
}

impl RestoreKeys {
    /// A directory that has had entries may be another tenant's, whose snapshots and trash the keys must not reach.
    pub fn is_target_unused(&self, view: &dyn View) -> Result<bool, Fault> {
        let content = rows::inode(view, self.target)?.map(|row| row.content);
        Ok(matches!(content, Some(Content::Directory { next_cookie: FIRST_COOKIE, delegated_to: None, .. })))
    }

    pub(crate) fn apply(&self, tx: &mut Tx<'_>) -> Result<(), Fault> {
        if !self.is_target_unused(tx.view())? {
            return Ok(());
        }
        for id in &self.keys {
            let Some(mut key) = rows::key_info(tx.view(), *id)? else { continue };
            let Some(mut former) = lost_subtrees(tx.view(), &key)? else { continue };
            former.drain(..former.len().saturating_sub(FORMER_MAX));
            key.scope.subtree = Some(self.target);
            tx.put(FormerSubtreesRow::key(*id), &FormerSubtreesRow(former))?;
            tx.put(KeyRow::key(*id), &KeyRow(key))?;
        }
        Ok(())
    }
}
