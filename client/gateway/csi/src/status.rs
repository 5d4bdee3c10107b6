//! Errors as gRPC reports them.

use dfs_client::ErrorKind;
use dfs_client::api::moved::has_moved;
use tonic::{Code, Status};

pub type Result<T = ()> = std::result::Result<T, Status>;

/// Kubernetes takes `Unavailable` to mean that the call may have taken effect, and cleans up after it.
pub fn of_cluster(error: dfs_client::Error) -> Status {
    let code = match error.kind {
        ErrorKind::Stale if has_moved(&error) => Code::Unavailable,
        ErrorKind::NotFound | ErrorKind::Stale => Code::NotFound,
        ErrorKind::InvalidArgument | ErrorKind::NameTooLong => Code::InvalidArgument,
        ErrorKind::AccessDenied | ErrorKind::NotPermitted | ErrorKind::Forbidden => Code::PermissionDenied,
        ErrorKind::NoSpace | ErrorKind::QuotaExceeded | ErrorKind::TooBig => Code::ResourceExhausted,
        ErrorKind::NotSupported | ErrorKind::ReadOnly | ErrorKind::CrossQuota => Code::FailedPrecondition,
        ErrorKind::Exists => Code::Aborted,
        // Another metadata group is silent.
        ErrorKind::WouldBlock => Code::Unavailable,
        kind if kind.retryable() || kind == ErrorKind::SessionExpired => Code::Unavailable,
        _ => Code::Internal,
    };
    Status::new(code, error.message)
}

pub fn missing(field: &str) -> Status {
    Status::invalid_argument(format!("the request has no {field}"))
}

pub fn unless_missing<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(status) if status.code() == Code::NotFound => Ok(None),
        result => result.map(Some),
    }
}
