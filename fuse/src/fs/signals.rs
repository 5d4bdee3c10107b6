//! Decides whether a signal ends a waiting call. `SEMANTICS.md`, "Signals".
//!
//! The mount polls the caller's status, because `FUSE_INTERRUPT` is not enough. It does not name the signal, and comes only
//! for the first one. The kernel sends none for an `O_DIRECT` request, or for the closes of a process that is exiting. The mount
//! relies on it only for the threads that it cannot see.

use std::time::Duration;

use super::thread_files::STATUS;

/// No call ends sooner. On a healthy mount, a killed process has therefore finished its last call when it exits.
pub const KILLED_WAIT: Duration = Duration::from_secs(1);

/// Longer than an election, because few programs expect `EINTR` from a file system.
const HANDLED_WAIT: Duration = Duration::from_secs(5);

/// Longer than a lease, for which a close may have to wait in a healthy cluster.
const EXITING_WAIT: Duration = Duration::from_secs(20);

/// For a thread that `/proc` does not show. Its signal may be a harmless one, so the call waits as long as on a `soft` mount.
pub const UNSEEN_WAIT: Duration = Duration::from_secs(30);

const KILL: u64 = bit(libc::SIGKILL);

/// The signals that ask a program to end. Programs handle the others during their normal work.
const REQUESTS_TO_END: u64 = bit(libc::SIGINT) | bit(libc::SIGQUIT) | bit(libc::SIGTERM);

/// The signals whose default action does not end the process.
const NOT_FATAL: u64 = bit(libc::SIGCHLD)
    | bit(libc::SIGCONT)
    | bit(libc::SIGURG)
    | bit(libc::SIGWINCH)
    | bit(libc::SIGSTOP)
    | bit(libc::SIGTSTP)
    | bit(libc::SIGTTIN)
    | bit(libc::SIGTTOU);

const fn bit(signal: i32) -> u64 {
    1 << (signal - 1)
}

/// The calls that signals treat alike.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// A call without an effect, other than a read.
    Query,
    /// As `Query`. The `dfs` command asks for the state of the mount itself with it.
    GetXattr,
    /// An error can reach the program as SIGBUS.
    Read,
    Change,
    Sync,
    Lock,
    Close,
    Release,
    /// A write of the pages of a shared mapping.
    WriteBack,
}

impl Kind {
    /// Whether the kernel makes the call on behalf of a thread.
    pub fn has_caller(self) -> bool {
        !matches!(self, Kind::Release | Kind::WriteBack)
    }
}

/// What signals have done to a thread.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fate {
    Continues,
    /// A handler or a debugger will get one of `REQUESTS_TO_END`.
    AskedToEnd,
    /// It closes its files for the last time. The kernel discards all further signals, so the mount cannot see a SIGKILL.
    Exiting,
    /// It will never see the result of its call.
    Killed,
}

impl Fate {
    /// `Continues` if `/proc` does not show the thread. This must not read `stat`, which waits while the process is in `execve`.
    pub fn of(thread: u32) -> Fate {
        STATUS.read(thread).ok().and_then(|status| Fate::parse(&status)).unwrap_or(Fate::Continues)
    }

    fn parse(status: &str) -> Option<Fate> {
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        let set = |name: &str| u64::from_str_radix(field(name)?, 16).ok();
        // A fatal signal stays in the shared set while the process exits.
        let pending = (set("SigPnd:")? | set("ShdPnd:")?) & !set("SigBlk:")? & !set("SigIgn:")?;
        // A debugger can suppress any other signal.
        let fatal = if field("TracerPid:")? == "0" { !set("SigCgt:")? & !NOT_FATAL } else { KILL };
        Some(if pending & fatal != 0 {
            Fate::Killed
        } else if field("FDSize:")? == "0" {
            Fate::Exiting
        } else if pending & REQUESTS_TO_END != 0 {
            Fate::AskedToEnd
        } else {
            Fate::Continues
        })
    }

    /// How long a call of this thread waits before it fails with `EINTR`. `None` if it keeps waiting.
    pub fn patience(self, kind: Kind) -> Option<Duration> {
        match (self, kind) {
            (Fate::Killed, _) => Some(KILLED_WAIT),
            (Fate::AskedToEnd, Kind::Query | Kind::GetXattr) => Some(HANDLED_WAIT),
            (Fate::Exiting, Kind::Close) => Some(EXITING_WAIT),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use libc::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGKILL, SIGQUIT, SIGTERM, SIGTSTP, SIGURG};

    use super::*;

    /// The fate of an ordinary thread, with these fields replaced.
    fn fate(changed: &[(&str, u64)]) -> Fate {
        let usual = ["TracerPid", "SigPnd", "ShdPnd", "SigBlk", "SigIgn", "SigCgt"].map(|name| (name, 0));
        let fields = changed.iter().copied().chain(usual).chain([("FDSize", 64)]);
        let lines: Vec<_> = fields.map(|(name, value)| format!("{name}:\t{value:x}")).collect();
        Fate::parse(&lines.join("\n")).unwrap()
    }

    #[test]
    fn a_thread_is_killed_only_by_a_signal_that_certainly_ends_it() {
        assert_eq!(fate(&[("SigPnd", KILL), ("TracerPid", 7)]), Fate::Killed);
        for signal in [SIGKILL, SIGINT, SIGQUIT, SIGALRM, 64] {
            assert_eq!(fate(&[("ShdPnd", bit(signal))]), Fate::Killed);
        }
        for signal in [SIGCHLD, SIGURG, SIGTSTP] {
            assert_eq!(fate(&[("ShdPnd", bit(signal))]), Fate::Continues);
        }
        for set in ["SigBlk", "SigIgn"] {
            assert_eq!(fate(&[("ShdPnd", bit(SIGTERM)), (set, bit(SIGTERM))]), Fate::Continues);
        }
        assert_eq!(fate(&[("ShdPnd", bit(SIGINT)), ("TracerPid", 7)]), Fate::AskedToEnd);
    }

    #[test]
    fn a_handled_signal_counts_only_if_it_asks_the_program_to_end() {
        let handled = |signal| fate(&[("ShdPnd", bit(signal)), ("SigCgt", bit(signal))]);
        assert_eq!([SIGINT, SIGTERM, SIGQUIT].map(handled), [Fate::AskedToEnd; 3]);
        assert_eq!([SIGALRM, SIGCHLD, SIGURG, SIGHUP].map(handled), [Fate::Continues; 4]);
    }

    #[test]
    fn an_exiting_thread_is_killed_if_its_signal_is_still_pending() {
        assert_eq!(fate(&[("FDSize", 0)]), Fate::Exiting);
        assert_eq!(fate(&[("FDSize", 0), ("ShdPnd", bit(SIGTERM))]), Fate::Killed);
    }

    #[test]
    fn a_running_thread_and_an_invisible_one_continue() {
        assert_eq!(Fate::parse(&STATUS.read(std::process::id()).unwrap()), Some(Fate::Continues));
        assert_eq!([0, u32::MAX].map(Fate::of), [Fate::Continues; 2]);
    }

    #[test]
    fn a_program_sees_eintr_only_from_a_query() {
        let kinds = [Kind::Query, Kind::GetXattr, Kind::Read, Kind::Change, Kind::Sync, Kind::Lock, Kind::Close];
        let ended = |fate: Fate| kinds.into_iter().filter(|kind| fate.patience(*kind).is_some()).collect::<Vec<_>>();
        assert_eq!(ended(Fate::Killed), kinds);
        assert_eq!(ended(Fate::AskedToEnd), [Kind::Query, Kind::GetXattr]);
        assert_eq!(ended(Fate::Exiting), [Kind::Close]);
        assert!(ended(Fate::Continues).is_empty());
    }
}
