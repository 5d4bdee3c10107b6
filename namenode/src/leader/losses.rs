//! Which mounts have no pending changes. A new leader assumes that all have some, until they report again.

use std::collections::HashMap;

use dfs_proto::SessionId;
use dfs_proto::msg::mounts::MountState;
use parking_lot::Mutex;

#[derive(Default)]
pub struct Losses {
    /// The number of each session's latest report, and whether the mount is idle.
    states: Mutex<HashMap<SessionId, (u64, bool)>>,
}

impl Losses {
    pub fn note(&self, state: MountState, term: u64) {
        let mut states = self.states.lock();
        let known = states.entry(state.session).or_default();
        if state.number > known.0 {
            *known = (state.number, state.idle_in == Some(term));
        }
    }

    pub fn is_idle(&self, session: SessionId) -> bool {
        self.states.lock().get(&session).is_some_and(|(_, is_idle)| *is_idle)
    }

    pub fn session_ended(&self, session: SessionId) {
        self.states.lock().remove(&session);
    }

    pub fn clear(&self) {
        self.states.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delayed_report_does_not_make_a_mount_idle() {
        let (losses, session) = (Losses::default(), SessionId(1));
        let is_idle_after = |number, idle_in| {
            losses.note(MountState { session, number, idle_in }, 4);
            losses.is_idle(session)
        };
        assert!(!is_idle_after(1, Some(3)), "it was sent to an earlier leader");
        assert!(is_idle_after(2, Some(4)));
        assert!(!is_idle_after(5, None) && !is_idle_after(3, Some(4)));
    }
}
