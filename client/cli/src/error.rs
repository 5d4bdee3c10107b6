//! The failure of a command: its text for people, its object for `--json`, and its exit code.
//!
//! The kind of an error alone determines the exit code.

use std::path::Path;
use std::{fmt, io};

use dfs_proto::ErrorKind;
use dfs_proto::refusals::Reason;
use serde_json::json;

use crate::text;

/// How a command ended, as scripts see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exit {
    Done,
    /// Also: `test` says no, `fsck` found damage, `status --check` is not OK.
    Failed,
    /// Wrong flags, wrong or missing configuration.
    Usage,
    NotFound,
    Permission,
    /// Safe to try again later.
    Temporary,
    /// Data is damaged, and no good replica is left.
    Corrupt,
    /// A copy had no error, but entries of its source vanished or moved while it ran. rsync has the same code.
    Vanished,
    Interrupted,
    /// The code of a command that `dfs lock` ran, or one that the user chose.
    Code(u8),
}

impl Exit {
    /// The process exit code.
    pub fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::NotFound => 3,
            Exit::Permission => 4,
            Exit::Temporary => 5,
            Exit::Corrupt => 6,
            Exit::Vanished => 24,
            Exit::Interrupted => 130,
            Exit::Code(code) => code,
        }
    }

    /// The exit code for an error of the cluster.
    pub fn of(kind: ErrorKind) -> Exit {
        classify(kind).0
    }
}

/// The exit code of a kind, and its name in JSON. There is no wildcard arm, so each new kind needs a decision here.
fn classify(kind: ErrorKind) -> (Exit, &'static str) {
    match kind {
        ErrorKind::NotFound => (Exit::NotFound, "not_found"),
        ErrorKind::AccessDenied => (Exit::Permission, "access_denied"),
        ErrorKind::NotPermitted => (Exit::Permission, "not_permitted"),
        ErrorKind::Forbidden => (Exit::Permission, "forbidden"),
        ErrorKind::ReadOnly => (Exit::Permission, "read_only"),
        // A retry opens a new session or fetches what is out of date.
        ErrorKind::NotLeader => (Exit::Temporary, "not_leader"),
        ErrorKind::Unavailable => (Exit::Temporary, "unavailable"),
        ErrorKind::TooFewNodes => (Exit::Temporary, "too_few_datanodes"),
        ErrorKind::Timeout => (Exit::Temporary, "timeout"),
        ErrorKind::SessionExpired => (Exit::Temporary, "session_expired"),
        ErrorKind::StaleEpoch => (Exit::Temporary, "stale_epoch"),
        ErrorKind::CapabilityExpired => (Exit::Temporary, "capability_expired"),
        ErrorKind::BadReplica => (Exit::Temporary, "bad_replica"),
        ErrorKind::Delegated => (Exit::Temporary, "private"),
        ErrorKind::WouldBlock => (Exit::Temporary, "would_block"),
        ErrorKind::Corrupt => (Exit::Corrupt, "corrupt"),
        ErrorKind::Exists => (Exit::Failed, "exists"),
        ErrorKind::NotADirectory => (Exit::Failed, "not_a_directory"),
        ErrorKind::IsADirectory => (Exit::Failed, "is_a_directory"),
        ErrorKind::NotEmpty => (Exit::Failed, "not_empty"),
        ErrorKind::InvalidArgument => (Exit::Failed, "invalid_argument"),
        ErrorKind::NameTooLong => (Exit::Failed, "name_too_long"),
        ErrorKind::TooManyLinks => (Exit::Failed, "too_many_links"),
        ErrorKind::TooManySymlinks => (Exit::Failed, "too_many_symlinks"),
        ErrorKind::FileTooLarge => (Exit::Failed, "file_too_large"),
        ErrorKind::Stale => (Exit::Failed, "stale"),
        ErrorKind::NotSupported => (Exit::Failed, "not_supported"),
        ErrorKind::NoSpace => (Exit::Failed, "no_space"),
        ErrorKind::QuotaExceeded => (Exit::Failed, "quota_exceeded"),
        ErrorKind::CrossQuota => (Exit::Failed, "cross_quota"),
        ErrorKind::Malformed => (Exit::Failed, "malformed"),
        ErrorKind::Internal => (Exit::Failed, "internal"),
        ErrorKind::NoAttribute => (Exit::Failed, "no_attribute"),
        ErrorKind::TooBig => (Exit::Failed, "too_big"),
        ErrorKind::Deadlock => (Exit::Failed, "deadlock"),
        ErrorKind::NoLocks => (Exit::Failed, "no_locks"),
        ErrorKind::TooManyOpen => (Exit::Failed, "too_many_open"),
    }
}

/// Why a command failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub exit: Exit,
    /// Snake case, for `--json`.
    kind: &'static str,
    message: String,
    /// How many bytes `at` has put in front of the message.
    subject_len: usize,
    causes: Vec<String>,
    hint: Option<String>,
    /// The cluster's own kind, where the error came from there.
    wire: Option<ErrorKind>,
    /// The failure has already been printed, or has no message, so only the exit code remains.
    silent: bool,
}

pub type Result<T = ()> = std::result::Result<T, Failure>;

impl Failure {
    /// A failure of a kind that the cluster does not have.
    pub fn new(exit: Exit, kind: &'static str, message: impl Into<String>) -> Failure {
        Failure {
            exit,
            kind,
            message: message.into(),
            subject_len: 0,
            causes: Vec::new(),
            hint: None,
            wire: None,
            silent: false,
        }
    }

    /// A general failure, for which no other constructor fits.
    pub fn failed(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Failed, "failed", message)
    }

    /// The command line or the configuration is wrong.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Usage, "usage", message)
    }

    /// A failure that a later attempt may not have.
    pub fn temporary(message: impl Into<String>) -> Failure {
        Failure::new(Exit::Temporary, "unavailable", message)
    }

    /// An error with one of the cluster's kinds.
    pub fn of(kind: ErrorKind, message: impl Into<String>) -> Failure {
        let (exit, name) = classify(kind);
        let failure = Failure::new(exit, name, message);
        Failure { hint: hint_for(kind, &failure.message), wire: Some(kind), ..failure }
    }

    /// A local file or socket failed; `what` names it.
    pub fn io(what: impl fmt::Display, error: &io::Error) -> Failure {
        let (exit, kind) = match error.kind() {
            io::ErrorKind::NotFound => (Exit::NotFound, "not_found"),
            io::ErrorKind::PermissionDenied => (Exit::Permission, "access_denied"),
            io::ErrorKind::AlreadyExists => (Exit::Failed, "exists"),
            _ => (Exit::Failed, "io"),
        };
        let mut failure = Failure::new(exit, kind, format!("{what}: {}", reason(error)));
        if error.kind() == io::ErrorKind::QuotaExceeded {
            (failure.wire, failure.subject_len) = (Some(ErrorKind::QuotaExceeded), failure.message.len());
        }
        failure
    }

    /// As `io`, for a path of this machine.
    pub fn local(path: &Path, error: &io::Error) -> Failure {
        Failure::io(path.display(), error)
    }

    /// A failure to write to stdout. A reader that has closed the pipe (`| head`) is not a failure.
    pub fn stdout(error: &io::Error) -> Failure {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Failure::silent(Exit::Done),
            _ => Failure::io("standard output", error),
        }
    }

    /// Ends the command with this code, and prints no further message.
    pub fn silent(exit: Exit) -> Failure {
        Failure { silent: true, ..Failure::new(exit, "silent", "") }
    }

    pub fn interrupted() -> Failure {
        Failure { silent: true, ..Failure::new(Exit::Interrupted, "interrupted", "interrupted") }
    }

    /// Prefixes the message with its subject, unless the message already names it.
    pub fn at(mut self, what: impl fmt::Display) -> Failure {
        let what = format!("{what}: ");
        if !self.silent && !self.message.starts_with(&what) {
            self.message.insert_str(0, &what);
            self.subject_len += what.len();
        }
        self
    }

    pub fn cause(mut self, cause: impl Into<String>) -> Failure {
        self.causes.push(cause.into());
        self
    }

    pub fn hint(mut self, hint: impl Into<String>) -> Failure {
        self.hint = Some(hint.into());
        self
    }

    /// Rewrites the part of the message that came from the cluster.
    pub fn map_cluster_text(mut self, rewrite: impl FnOnce(&str) -> String) -> Failure {
        if self.wire.is_some() {
            let rewritten = rewrite(&self.message[self.subject_len..]);
            self.message.replace_range(self.subject_len.., &rewritten);
        }
        self
    }

    pub fn kind(&self) -> &'static str {
        self.kind
    }

    pub fn wire_kind(&self) -> Option<ErrorKind> {
        self.wire
    }

    /// Whether the path is in a tree that has just moved to another metadata group.
    pub fn has_moved(&self) -> bool {
        self.wire.and_then(|kind| Reason::of(kind, &self.message)) == Some(Reason::Moved)
    }

    pub fn causes(&self) -> impl Iterator<Item = &str> {
        self.causes.iter().map(String::as_str)
    }

    pub fn message(&self) -> &str {
        &self.message
    }

    /// `error:`, `cause:` and `hint:` lines, or one JSON object in one line; empty if silent.
    pub fn render(&self, json: bool) -> String {
        if json && !self.silent {
            let object = json!({
                "schema": 1,
                "kind": self.kind,
                "message": self.message,
                "causes": self.causes,
                "hint": self.hint,
                "retry": self.exit == Exit::Temporary,
            });
            return format!("{object}\n");
        }
        self.text(None)
    }

    /// The lines for people, escaped and wrapped to `columns`; empty if silent.
    pub fn text(&self, columns: Option<usize>) -> String {
        if self.silent {
            return String::new();
        }
        let mut lines = vec![text::wrap("error: ", &text::escape(&self.message), columns)];
        lines.extend(self.causes.iter().map(|cause| text::block("cause: ", cause.trim_end(), columns)));
        lines.extend(self.hint.iter().map(|hint| {
            // A hint that is only a command has no backticks to protect it.
            text::block("hint: ", hint, columns.filter(|_| !hint.starts_with("dfs ")))
        }));
        lines.join("\n") + "\n"
    }
}

/// The hint for a missing program, with its packages on Debian or Ubuntu and on RHEL.
pub fn install_hint(apt: &str, dnf: &str) -> String {
    format!("install it with `sudo apt install {apt}` or `sudo dnf install {dnf}`")
}

/// The hint for an error of this kind, if the remedy is not obvious from the message.
fn hint_for(kind: ErrorKind, message: &str) -> Option<String> {
    let hint = match kind {
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::NotLeader | ErrorKind::TooFewNodes => {
            "check `dfs status`, and the UDP ports with `dfs doctor`; then try again"
        }
        ErrorKind::Corrupt => "`dfs fsck --files` lists the damaged files",
        ErrorKind::Forbidden => match Reason::of(kind, message) {
            Some(Reason::RevokedKey) => "ask an administrator for a new key: `dfs cluster key NAME`",
            Some(Reason::ExpiredKey) => {
                "ask an administrator to run `dfs cluster renew`, with the key's name if it was created with --expires"
            }
            Some(Reason::DisabledKey) => return None,
            _ => "this needs an administrator's key: pass its cluster file with `--cluster FILE`",
        },
        ErrorKind::NoSpace => "`dfs status` shows which disks are full, and `dfs df -h` the free space",
        ErrorKind::QuotaExceeded => {
            "`dfs quota get DIR` shows the limits and the usage; for a user or group, use `dfs quota report DIR`"
        }
        ErrorKind::CrossQuota => "copy the file instead",
        _ => return None,
    };
    Some(hint.to_owned())
}

/// The system's words for an error, without "(os error N)".
fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or(&text);
    let mut chars = text.chars();
    chars.next().into_iter().flat_map(char::to_lowercase).chain(chars).collect()
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

impl std::error::Error for Failure {}

/// Collects the failures of a command with several operands. Each is printed when it happens, and the command
/// continues. It exits with the code that the failures have in common, or else with 1.
#[derive(Default)]
pub struct Tally {
    exit: Option<Exit>,
}

impl Tally {
    pub fn add(&mut self, exit: Exit) {
        self.exit = Some(if self.exit.is_none_or(|seen| seen == exit) { exit } else { Exit::Failed });
    }

    pub fn end(self) -> Result {
        self.exit.map_or(Ok(()), |exit| Err(Failure::silent(exit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_codes_are_those_of_the_table() {
        let table = [
            (Exit::Done, 0),
            (Exit::Failed, 1),
            (Exit::Usage, 2),
            (Exit::NotFound, 3),
            (Exit::Permission, 4),
            (Exit::Temporary, 5),
            (Exit::Corrupt, 6),
            (Exit::Vanished, 24),
            (Exit::Interrupted, 130),
        ];
        for (exit, code) in table {
            assert_eq!(exit.code(), code);
        }
    }

    #[test]
    fn kinds_that_may_be_retried_say_so_by_their_exit_code() {
        for kind in [ErrorKind::NotLeader, ErrorKind::Unavailable, ErrorKind::Timeout] {
            assert!(kind.retryable());
            assert_eq!(Exit::of(kind), Exit::Temporary, "{kind:?}");
        }
        assert_eq!(Exit::of(ErrorKind::NotFound), Exit::NotFound);
        assert_eq!(Exit::of(ErrorKind::NotPermitted), Exit::Permission);
        assert_eq!(Exit::of(ErrorKind::Corrupt), Exit::Corrupt);
        assert_eq!(Exit::of(ErrorKind::Exists), Exit::Failed);
    }

    #[test]
    fn an_error_is_what_then_causes_then_a_hint() {
        let failure = Failure::of(ErrorKind::Timeout, "no answer in 30 s").at("/a").cause("nn1: refused");
        assert_eq!(
            failure.render(false),
            "error: /a: no answer in 30 s\ncause: nn1: refused\n\
             hint: check `dfs status`, and the UDP ports with `dfs doctor`; then try again\n"
        );
        let object: serde_json::Value = serde_json::from_str(&failure.render(true)).unwrap();
        assert_eq!(object["kind"], "timeout");
        assert_eq!(object["retry"], true);
        assert_eq!(object["schema"], 1);
    }

    #[test]
    fn what_it_was_about_is_named_once() {
        assert_eq!(Failure::failed("broken").at("/a").at("/a").message(), "/a: broken");
        assert_eq!(Failure::failed("broken").at("/a").at("/b").message(), "/b: /a: broken");
    }

    #[test]
    fn user_text_cannot_forge_a_line_or_control_the_terminal() {
        let name = "a\x1b[2J\nerror: b";
        let text = Failure::failed("x").at(name).cause(name).hint(name).render(false);
        assert!(!text.contains('\x1b'), "{text}");
        assert_eq!(text.lines().filter(|line| line.starts_with("error: ")).count(), 1, "{text}");
    }

    #[test]
    fn a_revoked_key_gets_its_own_hint() {
        assert!(Failure::of(ErrorKind::Forbidden, "this certificate was revoked").render(false).contains("a new key"));
    }

    #[test]
    fn a_closed_pipe_is_no_failure() {
        let failure = Failure::stdout(&io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure.exit, Exit::Done);
        assert_eq!(failure.render(false), "");
    }

    #[test]
    fn io_errors_carry_no_number() {
        let failure = Failure::io("x", &io::Error::from_raw_os_error(2));
        assert_eq!(failure.message(), "x: no such file or directory");
        assert_eq!(failure.exit, Exit::NotFound);
    }

    #[test]
    fn operands_that_fail_differently_end_in_plain_failure() {
        let mut same = Tally::default();
        same.add(Exit::NotFound);
        same.add(Exit::NotFound);
        assert_eq!(same.end().unwrap_err().exit, Exit::NotFound);
        let mut mixed = Tally::default();
        mixed.add(Exit::NotFound);
        mixed.add(Exit::Permission);
        assert_eq!(mixed.end().unwrap_err().exit, Exit::Failed);
        assert!(Tally::default().end().is_ok());
    }
}
