//! Reports lost writes to every descriptor that was open at the time or, if there was none, to the next one opened.
//! Linux has done the same for local files since 4.13.
//!
//! One failed write may go unnoticed: the kernel splits a large `write(2)` into requests, and turns the failure of a
//! later request into a short write. The next write, which starts a new call, therefore fails too. Close and sync
//! report the error regardless of what writes have returned.

use serde::{Deserialize, Serialize};

use crate::error::Error;

/// The failures of one file.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub(crate) struct Failures {
    count: u64,
    last: Option<Error>,
    /// Whether the last failure has been reported.
    #[serde(rename = "told")] // The name in the JSON of a hand-over.
    reported: bool,
}

/// Which failures have been reported to a descriptor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Heard {
    /// The failures reported by writes whose system calls returned the error.
    by_writes: u64,
    by_syncs: u64,
    /// The last write was refused. That ended its system call, with either an error or a short write.
    refused: bool,
}

impl Failures {
    /// `count` failures, of which the last is unreported.
    pub fn repeated(error: Error, count: u64) -> Failures {
        Failures { count, last: Some(error), reported: false }
    }

    pub fn note(&mut self, error: Error) {
        self.count += 1;
        self.last = Some(error);
        self.reported = false;
    }

    /// The initial state of a descriptor that is opened now.
    pub fn heard(&self) -> Heard {
        let count = if self.reported { self.count } else { self.count.saturating_sub(1) };
        Heard { by_writes: count, by_syncs: count, refused: false }
    }

    /// Whether the last failure is unreported.
    pub fn is_unreported(&self) -> bool {
        self.last.is_some() && !self.reported
    }

    /// The number of failures so far, to pass to `since`.
    pub fn count(&self) -> u64 {
        self.count
    }

    /// The last failure, if there have been more than `count`.
    pub fn since(&self, count: u64) -> Option<Error> {
        self.last.clone().filter(|_| self.count > count)
    }

    /// The error that a write must return. Writes repeat it until the program has certainly received it, or a sync has
    /// reported it.
    pub fn report_write(&mut self, heard: &mut Heard) -> Option<Error> {
        let error = self.since(heard.by_writes.max(heard.by_syncs));
        let begins_call = std::mem::replace(&mut heard.refused, error.is_some());
        if error.is_some() && begins_call {
            heard.by_writes = self.count;
            self.reported = true;
        }
        error
    }

    /// The error that a close must return. Closes repeat it until a sync has reported it, because each duplicate of a
    /// descriptor is closed separately, and programs that inherited one rarely check the result.
    pub fn report_close(&mut self, heard: &Heard) -> Option<Error> {
        let error = self.since(heard.by_syncs)?;
        self.reported = true;
        Some(error)
    }

    /// The error that a sync must return. A sync reports each failure once, even if writes and closes have reported it.
    pub fn report_sync(&mut self, heard: &mut Heard) -> Option<Error> {
        let error = self.report_close(heard)?;
        heard.by_syncs = self.count;
        Some(error)
    }
}

#[cfg(test)]
mod tests {
    use dfs_proto::ErrorKind;

    use super::*;

    fn error(text: &str) -> Error {
        Error::new(ErrorKind::Internal, text.to_owned())
    }

    fn text(reported: Option<Error>) -> Option<String> {
        reported.map(|error| error.message)
    }

    #[test]
    fn failures_are_read_from_the_hand_over_state_of_0_6() {
        let json = r#"{"count":1,"last":{"kind":"Private","message":"lost","hint":null},"told":true}"#;
        let failures: Failures = serde_json::from_str(json).unwrap();
        assert!(!failures.is_unreported());
        assert_eq!(serde_json::to_string(&failures).unwrap(), json);
    }

    #[test]
    fn every_descriptor_is_told_once_by_a_sync() {
        let mut failures = Failures::default();
        let (mut first, mut second) = (failures.heard(), failures.heard());
        assert!(failures.report_sync(&mut first).is_none());
        failures.note(error("one"));
        for heard in [&mut first, &mut second] {
            assert_eq!(text(failures.report_sync(heard)).as_deref(), Some("one"));
            assert!(failures.report_sync(heard).is_none() && failures.report_close(heard).is_none());
            assert!(failures.report_write(heard).is_none());
        }
        assert!(failures.report_sync(&mut failures.heard()).is_none(), "opened when it was known");
        failures.note(error("two"));
        failures.note(error("three"));
        assert_eq!(text(failures.report_sync(&mut first)).as_deref(), Some("three"));
        assert!(failures.report_sync(&mut first).is_none());
    }

    #[test]
    fn what_nobody_was_told_the_next_descriptor_is() {
        let mut failures = Failures::default();
        failures.note(error("one"));
        let (mut first, mut second) = (failures.heard(), failures.heard());
        assert!(failures.report_sync(&mut first).is_some() && failures.report_sync(&mut second).is_some());
        assert!(failures.report_sync(&mut failures.heard()).is_none());
    }

    /// Simulates one `write(2)`, which sends its pieces until one is refused. It fails only if the first piece is
    /// refused.
    fn call(
        failures: &mut Failures,
        heard: &mut Heard,
        pieces: usize,
        lost_behind: Option<usize>,
    ) -> Result<usize, Error> {
        for piece in 0..pieces {
            if let Some(error) = failures.report_write(heard) {
                return if piece == 0 { Err(error) } else { Ok(piece) };
            }
            if lost_behind == Some(piece) {
                failures.note(error("lost"));
            }
        }
        Ok(pieces)
    }

    #[test]
    fn wherever_in_a_call_bytes_are_lost_its_program_gets_an_error_from_a_write() {
        const PIECES: usize = 5;
        for lost_behind in 0..PIECES {
            let mut failures = Failures::default();
            let mut heard = failures.heard();
            // Like `write_all`, retries the rest until it is done or a call fails.
            let done = call(&mut failures, &mut heard, PIECES, Some(lost_behind)).unwrap();
            assert_eq!(done, lost_behind + 1);
            assert!(call(&mut failures, &mut heard, PIECES, None).is_err(), "lost behind {lost_behind}");
            let goes_on = (0..2).any(|_| call(&mut failures, &mut heard, PIECES, None).is_ok());
            assert!(goes_on, "refused a third time");
            assert!(failures.report_close(&heard).is_some() && failures.report_sync(&mut heard).is_some());
            assert!(failures.report_close(&heard).is_none());
        }
    }

    #[test]
    fn what_is_lost_again_and_again_is_an_error_of_every_second_call() {
        let mut failures = Failures::default();
        let mut heard = failures.heard();
        let failed = (0..10).filter(|_| call(&mut failures, &mut heard, 4, Some(1)).is_err()).count();
        assert_eq!(failed, 5);
    }

    #[test]
    fn copies_of_a_descriptor_that_are_closed_take_nothing_from_the_others() {
        let mut failures = Failures::default();
        let mut heard = failures.heard();
        failures.note(error("one"));
        assert!(failures.report_close(&heard).is_some() && failures.report_close(&heard).is_some());
        assert!(failures.report_write(&mut heard).is_some());
        assert!(failures.report_sync(&mut heard).is_some());
    }

    #[test]
    fn a_refused_write_that_nobody_may_have_heard_of_leaves_it_to_be_told() {
        let mut failures = Failures::default();
        let mut heard = failures.heard();
        failures.note(error("one"));
        assert!(failures.report_write(&mut heard).is_some());
        assert!(failures.report_write(&mut failures.heard()).is_some(), "opened before the failure was reported");
    }

    #[test]
    fn only_what_came_meanwhile_ends_a_wait() {
        let mut failures = Failures::default();
        failures.note(error("one"));
        let begun = failures.count();
        assert!(failures.since(begun).is_none());
        failures.note(error("two"));
        assert!(failures.since(begun).is_some());
    }
}
