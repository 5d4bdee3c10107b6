//! Lists the delegations that the client returns before a hand-over.

use dfs_proto::InodeId;

use super::State;
use crate::recorder::Recorder;

impl State {
    pub fn recorder(&self) -> &Recorder {
        &self.queue.recorder
    }

    pub(super) fn record_created(&mut self, directory: InodeId) {
        let Some(tree) = &self.tree else { return };
        // At least half of them have left the copy then.
        if self.created.len() > 2 * tree.len() {
            self.created.retain(|directory| tree.is_directory(*directory));
        }
        self.created.insert(directory);
    }

    /// The directories in the copy, and what has left it but is not returned yet.
    pub fn delegations(&self) -> Vec<InodeId> {
        let is_held = |directory: &&InodeId| self.tree.as_ref().is_some_and(|tree| tree.is_directory(**directory));
        let held = self.created.iter().chain(self.granted.keys()).filter(is_held);
        held.chain(self.unshared.keys()).copied().chain(self.stray_links()).collect()
    }
}
