//! Whether this namenode is the leader and is ready to serve.

use dfs_proto::{ErrorKind, WireError};
use parking_lot::Mutex;

/// The term in which this namenode leads with its soft state in place. Being elected is not enough: it must have
/// applied everything that was committed before, and the sessions must have their leases.
#[derive(Default)]
pub struct LeaderTerm(Mutex<Option<u64>>);

impl LeaderTerm {
    pub fn begin(&self, term: u64) {
        *self.0.lock() = Some(term);
    }

    pub fn end(&self) {
        *self.0.lock() = None;
    }

    pub fn term(&self) -> Option<u64> {
        *self.0.lock()
    }

    /// The current term.
    ///
    /// # Errors
    /// `NotLeader`, with the leader if it is known; `Unavailable` while this namenode prepares to lead.
    pub fn require(&self, me: u64, leader: Option<u64>) -> Result<u64, WireError> {
        match (*self.0.lock(), leader) {
            (Some(term), Some(leader)) if leader == me => Ok(term),
            (_, Some(leader)) if leader == me => Err(WireError::new(
                ErrorKind::Unavailable,
                "this namenode was just elected leader and is not ready yet",
            )),
            (_, Some(leader)) => Err(WireError {
                leader: Some(leader),
                ..WireError::new(ErrorKind::NotLeader, format!("namenode {leader} is the leader"))
            }),
            (_, None) => Err(WireError::new(ErrorKind::NotLeader, "there is currently no leader")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_is_ready_answers() {
        let leader_term = LeaderTerm::default();
        let kind = |leader| leader_term.require(1, leader).map_err(|error| error.kind);
        assert_eq!(kind(None), Err(ErrorKind::NotLeader));
        assert_eq!(kind(Some(2)), Err(ErrorKind::NotLeader));
        assert_eq!(kind(Some(1)), Err(ErrorKind::Unavailable));
        leader_term.begin(5);
        assert_eq!(kind(Some(1)), Ok(5));
        // It has lost the leadership and has not noticed yet.
        assert_eq!(kind(Some(2)), Err(ErrorKind::NotLeader));
    }
}
