//! S3 errors, and the one table from the cluster's errors to them.

use dfs_client::ErrorKind;
use http::StatusCode;
use s3s::{S3Error, S3ErrorCode};
use tracing::warn;

use crate::call::details;

/// An [`Error`] with one of S3's codes and a formatted message.
macro_rules! refuse {
    ($code:ident, $($message:tt)+) => {
        $crate::error::Error(s3s::S3Error::with_message(s3s::S3ErrorCode::$code, format!($($message)+)))
    };
}

#[derive(Debug)]
pub struct Error(pub S3Error);

pub type Result<T = ()> = std::result::Result<T, Error>;

impl Error {
    const CONTENDED: &str = "Other clients changed the path during the request. Try again.";

    /// An error whose code s3s does not know.
    pub fn custom(status: StatusCode, code: &'static str, message: impl Into<String>) -> Error {
        let mut error = S3Error::with_message(S3ErrorCode::Custom(code.into()), message.into());
        error.set_status_code(status);
        Error(error)
    }

    /// Adds an element to the error's XML.
    pub fn with(mut self, name: &str, value: impl std::fmt::Display) -> Error {
        let mut headers = self.0.headers().cloned().unwrap_or_default();
        details::add(&mut headers, name, &value.to_string());
        self.0.set_headers(headers);
        self
    }

    pub fn code(&self) -> &str {
        self.0.code().as_str()
    }

    pub fn no_such_bucket() -> Error {
        refuse!(NoSuchBucket, "The bucket does not exist.")
    }

    pub fn no_such_key() -> Error {
        refuse!(NoSuchKey, "The key does not exist.")
    }

    pub fn is_a_directory() -> Error {
        let message = "A directory, symlink or special file has this name. Delete it first; `rclone sync` does so with \
                       --delete-before. If S3 lists nothing there, remove it with `dfs rm` or on a mount.";
        Error::custom(StatusCode::CONFLICT, "ExistingObjectIsDirectory", message)
    }

    pub fn parent_is_a_file() -> Error {
        let message = "A file or symlink has the name of a directory in this key. Delete it first; `rclone sync` does so \
                       with --delete-before.";
        Error::custom(StatusCode::CONFLICT, "ObjectParentIsFile", message)
    }

    pub fn directory_with_content() -> Error {
        refuse!(InvalidArgument, "A key that ends in a slash is a directory, and cannot have content.")
    }

    pub fn contended() -> Error {
        refuse!(SlowDown, "{}", Error::CONTENDED)
    }

    pub fn is_contended(&self) -> bool {
        self.0.message() == Some(Error::CONTENDED)
    }
}

impl From<Error> for S3Error {
    fn from(error: Error) -> S3Error {
        error.0
    }
}

impl From<dfs_client::Error> for Error {
    fn from(error: dfs_client::Error) -> Error {
        match error.kind {
            ErrorKind::AccessDenied | ErrorKind::NotPermitted | ErrorKind::ReadOnly => refuse!(AccessDenied, "{error}"),
            ErrorKind::NotFound => Error::no_such_key(),
            ErrorKind::IsADirectory => Error::is_a_directory(),
            ErrorKind::NotADirectory => Error::parent_is_a_file(),
            ErrorKind::NameTooLong => refuse!(KeyTooLongError, "{error}"),
            ErrorKind::FileTooLarge => refuse!(EntityTooLarge, "{error}"),
            ErrorKind::Stale => Error::contended(),
            ErrorKind::TooManyOpen | ErrorKind::NoLocks => refuse!(SlowDown, "{error}"),
            ErrorKind::NoSpace => Error::custom(StatusCode::INSUFFICIENT_STORAGE, "InsufficientStorage", error.message),
            ErrorKind::QuotaExceeded => Error::custom(StatusCode::FORBIDDEN, "QuotaExceeded", error.message),
            ErrorKind::NotLeader
            | ErrorKind::Unavailable
            | ErrorKind::Timeout
            | ErrorKind::TooFewNodes
            | ErrorKind::SessionExpired => {
                warn!(%error, "the cluster did not serve an S3 request");
                refuse!(ServiceUnavailable, "{error}")
            }
            _ => {
                warn!(%error, "an S3 request failed");
                refuse!(InternalError, "{error}")
            }
        }
    }
}

impl From<dfs_client::WireError> for Error {
    fn from(error: dfs_client::WireError) -> Error {
        dfs_client::Error::from(error).into()
    }
}

impl From<tokio::task::JoinError> for Error {
    fn from(error: tokio::task::JoinError) -> Error {
        refuse!(InternalError, "A task of the gateway failed: {error}")
    }
}

/// Whether another client has removed the name or inode that a call was about.
pub fn is_gone(error: &dfs_client::Error) -> bool {
    dfs_client::api::moved::is_removed(error)
}

/// As `is_gone`, or the bucket has moved to another metadata group. The caller looks the path up again.
pub fn is_outdated(error: &dfs_client::Error) -> bool {
    matches!(error.kind, ErrorKind::NotFound | ErrorKind::Stale)
}
