//! The crate's error type, and its conversion to `errno` and `io::Error`.
//!
//! An error's kind alone determines its `errno`. Its message is for people, and can change between versions.

use std::io;

use dfs_proto::name::BadName;
use dfs_proto::xattr::BadXattr;
use dfs_proto::{ErrorKind, WireError};
use dfs_rpc::RpcError;

/// The result of this crate's methods.
pub type Result<T> = std::result::Result<T, Error>;

/// An error of the client or the cluster. It converts to [`io::Error`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
#[error("{message}")]
pub struct Error {
    /// The class of the error. It alone determines the `errno` of a mount and the exit code of a command.
    pub kind: ErrorKind,
    /// What happened, for people to read. The wording can change between versions.
    pub message: String,
    hint: Option<String>,
}

impl Error {
    /// Creates an error without a hint.
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Error {
        Error { kind, message: message.into(), hint: None }
    }

    /// Adds advice for the user.
    pub fn with_hint(mut self, hint: impl Into<String>) -> Error {
        self.hint = Some(hint.into());
        self
    }

    /// What the user can try, if the client knows a remedy.
    pub fn hint(&self) -> Option<&str> {
        self.hint.as_deref()
    }

    /// Prefixes the message with `what`, such as a path.
    pub fn context(mut self, what: impl std::fmt::Display) -> Error {
        self.message = format!("{what}: {}", self.message);
        self
    }

    /// The `errno` value that a mount returns for this error.
    pub fn errno(&self) -> i32 {
        errno(self.kind)
    }
}

/// The `errno` value for a kind of error. Mounts and the conversion to [`io::Error`] both use this table.
pub fn errno(kind: ErrorKind) -> i32 {
    match kind {
        ErrorKind::NotFound => libc::ENOENT,
        ErrorKind::Exists => libc::EEXIST,
        ErrorKind::NotADirectory => libc::ENOTDIR,
        ErrorKind::IsADirectory => libc::EISDIR,
        ErrorKind::NotEmpty => libc::ENOTEMPTY,
        ErrorKind::AccessDenied => libc::EACCES,
        ErrorKind::NotPermitted => libc::EPERM,
        ErrorKind::InvalidArgument => libc::EINVAL,
        ErrorKind::NameTooLong => libc::ENAMETOOLONG,
        ErrorKind::TooManyLinks => libc::EMLINK,
        ErrorKind::TooManySymlinks => libc::ELOOP,
        ErrorKind::FileTooLarge => libc::EFBIG,
        ErrorKind::Stale => libc::ESTALE,
        ErrorKind::NotSupported => libc::EOPNOTSUPP,
        ErrorKind::NoSpace => libc::ENOSPC,
        ErrorKind::QuotaExceeded => libc::EDQUOT,
        ErrorKind::CrossQuota => libc::EXDEV,
        ErrorKind::NoAttribute => libc::ENODATA,
        ErrorKind::TooBig => libc::E2BIG,
        ErrorKind::ReadOnly => libc::EROFS,

        // The client has retried these until its deadline.
        ErrorKind::NotLeader
        | ErrorKind::Unavailable
        | ErrorKind::Timeout
        | ErrorKind::Delegated
        | ErrorKind::TooFewNodes => libc::ETIMEDOUT,

        // The client renews or replaces what these name; if one gets here, that has failed.
        ErrorKind::SessionExpired | ErrorKind::StaleEpoch | ErrorKind::CapabilityExpired => libc::EIO,

        // The client's certificate does not allow it, for any caller.
        ErrorKind::Forbidden => libc::EACCES,

        // Lost or damaged data is an error, never zeros.
        ErrorKind::BadReplica | ErrorKind::Corrupt => libc::EIO,

        ErrorKind::Malformed | ErrorKind::Internal => libc::EIO,

        ErrorKind::WouldBlock => libc::EAGAIN,
        ErrorKind::Deadlock => libc::EDEADLK,
        ErrorKind::NoLocks => libc::ENOLCK,
        ErrorKind::TooManyOpen => libc::ENFILE,
    }
}

/// The result has the [`io::ErrorKind`] of [`Error::errno`], except that damaged data is `InvalidData` and any other `EIO`
/// is `Other`. It keeps the message, so its `raw_os_error` is `None`; [`io::Error::downcast`] returns the original.
impl From<Error> for io::Error {
    fn from(error: Error) -> io::Error {
        let kind = match (error.kind, error.errno()) {
            (ErrorKind::Corrupt | ErrorKind::BadReplica, _) => io::ErrorKind::InvalidData,
            (_, libc::EIO) => io::ErrorKind::Other,
            (_, errno) => io::Error::from_raw_os_error(errno).kind(),
        };
        io::Error::new(kind, error)
    }
}

impl From<WireError> for Error {
    fn from(error: WireError) -> Error {
        Error::new(error.kind, error.message)
    }
}

impl From<RpcError> for Error {
    fn from(error: RpcError) -> Error {
        match error {
            RpcError::Refused(error) => error.into(),
            RpcError::Tls(_) => Error::new(error.kind(), error.to_string())
                .with_hint("check the [tls] section of cluster.toml and that the files belong to this cluster"),
            other => Error::new(other.kind(), other.to_string()),
        }
    }
}

impl From<BadName> for Error {
    fn from(error: BadName) -> Error {
        let kind = match error {
            BadName::TooLong => ErrorKind::NameTooLong,
            BadName::NotAllowed => ErrorKind::InvalidArgument,
        };
        Error::new(kind, error.to_string())
    }
}

impl From<BadXattr> for Error {
    fn from(error: BadXattr) -> Error {
        let kind = match error {
            BadXattr::Name => ErrorKind::InvalidArgument,
            BadXattr::Value => ErrorKind::TooBig,
        };
        Error::new(kind, error.to_string())
    }
}

/// Turns the errors that a caller expects into `None`.
pub trait Tolerate<T> {
    /// Returns `None` for an error of one of these kinds, and passes any other error on.
    fn tolerate(self, kinds: &[ErrorKind]) -> Result<Option<T>>;
}

impl<T> Tolerate<T> for Result<T> {
    fn tolerate(self, kinds: &[ErrorKind]) -> Result<Option<T>> {
        match self {
            Err(error) if kinds.contains(&error.kind) => Ok(None),
            result => result.map(Some),
        }
    }
}

/// The namenode's reply has the wrong type for the request `to`.
pub fn unexpected_answer(to: &str) -> Error {
    Error::new(ErrorKind::Malformed, format!("the namenode sent an unexpected reply to {to}"))
}

/// Returns `Ok(value)` if `reply` matches the pattern, and otherwise the error of [`unexpected_answer`] for the request `to`.
#[macro_export]
macro_rules! expect_reply {
    ($reply:expr, $pattern:pat $(if $guard:expr)? => $value:expr, $to:expr) => {
        match $reply {
            $pattern $(if $guard)? => Ok($value),
            _ => Err($crate::error::unexpected_answer($to)),
        }
    };
}
pub use expect_reply;

/// Returns `next`, the cursor in the reply to the request `to` for the page at `from`. `None` ends the list.
///
/// Refuses a cursor that does not advance, because the caller would ask for the same pages for ever. Do not use this for a
/// feed, whose cursor repeats while nothing changes.
pub(crate) fn next_cursor<C: PartialOrd>(from: C, next: Option<C>, to: &str) -> Result<Option<C>> {
    if next.as_ref().is_none_or(|next| *next > from) { Ok(next) } else { Err(unexpected_answer(to)) }
}

/// Collects a whole list, beginning at the cursor `from`. `page` sends the request `to` for one page, and returns its items
/// and the next cursor.
pub(crate) async fn all_pages<C: PartialOrd + Copy, T, F: Future<Output = Result<(Vec<T>, Option<C>)>>>(
    from: C,
    to: &str,
    page: impl Fn(C) -> F,
) -> Result<Vec<T>> {
    let (mut all, mut position) = (Vec::new(), Some(from));
    while let Some(from) = position {
        let (items, next) = page(from).await?;
        all.extend(items);
        position = next_cursor(from, next, to)?;
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_must_advance_or_end_the_list() {
        assert_eq!(next_cursor(5, Some(6), "List"), Ok(Some(6)));
        assert_eq!(next_cursor(5, None, "List"), Ok(None));
        assert_eq!(next_cursor((1, 9), Some((2, 0)), "List"), Ok(Some((2, 0))));
        for next in [5, 4] {
            assert_eq!(next_cursor(5, Some(next), "List"), Err(unexpected_answer("List")));
        }
    }

    #[test]
    fn an_io_error_has_the_matching_kind_and_keeps_the_original() {
        for (kind, number, io_kind) in [
            (ErrorKind::NotFound, libc::ENOENT, io::ErrorKind::NotFound),
            (ErrorKind::Exists, libc::EEXIST, io::ErrorKind::AlreadyExists),
            (ErrorKind::NotEmpty, libc::ENOTEMPTY, io::ErrorKind::DirectoryNotEmpty),
            (ErrorKind::AccessDenied, libc::EACCES, io::ErrorKind::PermissionDenied),
            (ErrorKind::NoSpace, libc::ENOSPC, io::ErrorKind::StorageFull),
            (ErrorKind::QuotaExceeded, libc::EDQUOT, io::ErrorKind::QuotaExceeded),
            (ErrorKind::CrossQuota, libc::EXDEV, io::ErrorKind::CrossesDevices),
            (ErrorKind::ReadOnly, libc::EROFS, io::ErrorKind::ReadOnlyFilesystem),
            (ErrorKind::Unavailable, libc::ETIMEDOUT, io::ErrorKind::TimedOut),
            (ErrorKind::Corrupt, libc::EIO, io::ErrorKind::InvalidData),
            (ErrorKind::SessionExpired, libc::EIO, io::ErrorKind::Other),
        ] {
            let error = Error::new(kind, "the cause").with_hint("the remedy");
            let converted = io::Error::from(error.clone());
            assert_eq!((error.errno(), converted.kind()), (number, io_kind));
            assert_eq!(converted.to_string(), "the cause");
            assert_eq!(converted.downcast::<Error>().unwrap(), error);
        }
    }
}
