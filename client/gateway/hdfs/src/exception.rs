//! Errors as Java exceptions. Clients match the exact class names.

use std::fmt::Display;

use dfs_client::api::moved::has_moved;
use dfs_client::proto::refusals::Reason;
use dfs_client::{Error, ErrorKind};

pub type Result<T> = std::result::Result<T, Exception>;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Class {
    FileNotFound,
    AccessControl,
    Authorization,
    /// The caller has not authenticated.
    Sasl,
    InvalidToken,
    FileAlreadyExists,
    ParentNotDirectory,
    NotEmpty,
    InvalidPath,
    IllegalArgument,
    Acl,
    AlreadyBeingCreated,
    LeaseExpired,
    ReadOnlySnapshot,
    Snapshot,
    NotDirectory,
    SpaceQuota,
    NameQuota,
    /// The cluster is full. HDFS has no class for that.
    NoSpace,
    SafeMode,
    Unsupported,
    NoSuchMethod,
    NoSuchProtocol,
    BadRpc,
    EndOfFile,
    /// The client should repeat the request on another gateway. A change may have happened.
    Standby,
    Io,
}

impl Class {
    pub fn java_name(self) -> &'static str {
        match self {
            Class::FileNotFound => "java.io.FileNotFoundException",
            Class::AccessControl => "org.apache.hadoop.security.AccessControlException",
            Class::Authorization => "org.apache.hadoop.security.authorize.AuthorizationException",
            Class::Sasl => "javax.security.sasl.SaslException",
            Class::InvalidToken => "org.apache.hadoop.security.token.SecretManager$InvalidToken",
            Class::FileAlreadyExists => "org.apache.hadoop.fs.FileAlreadyExistsException",
            Class::ParentNotDirectory => "org.apache.hadoop.fs.ParentNotDirectoryException",
            Class::NotEmpty => "org.apache.hadoop.fs.PathIsNotEmptyDirectoryException",
            Class::InvalidPath => "org.apache.hadoop.fs.InvalidPathException",
            Class::IllegalArgument => "org.apache.hadoop.HadoopIllegalArgumentException",
            Class::Acl => "org.apache.hadoop.hdfs.protocol.AclException",
            Class::AlreadyBeingCreated => "org.apache.hadoop.hdfs.protocol.AlreadyBeingCreatedException",
            Class::LeaseExpired => "org.apache.hadoop.hdfs.server.namenode.LeaseExpiredException",
            Class::ReadOnlySnapshot => "org.apache.hadoop.hdfs.protocol.SnapshotAccessControlException",
            Class::Snapshot => "org.apache.hadoop.hdfs.protocol.SnapshotException",
            Class::NotDirectory => "org.apache.hadoop.fs.PathIsNotDirectoryException",
            Class::SpaceQuota => "org.apache.hadoop.hdfs.protocol.DSQuotaExceededException",
            Class::NameQuota => "org.apache.hadoop.hdfs.protocol.NSQuotaExceededException",
            Class::Unsupported => "java.lang.UnsupportedOperationException",
            Class::NoSuchMethod => "org.apache.hadoop.ipc.RpcNoSuchMethodException",
            Class::NoSuchProtocol => "org.apache.hadoop.ipc.RpcNoSuchProtocolException",
            Class::BadRpc => "org.apache.hadoop.ipc.RpcServerException",
            Class::EndOfFile => "java.io.EOFException",
            Class::Standby => "org.apache.hadoop.ipc.StandbyException",
            Class::SafeMode => "org.apache.hadoop.hdfs.server.namenode.SafeModeException",
            Class::Io | Class::NoSpace => "java.io.IOException",
        }
    }

    pub fn with(self, message: impl Into<String>) -> Exception {
        Exception { class: self, message: message.into() }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exception {
    pub class: Class,
    pub message: String,
}

impl Exception {
    /// Some clients look for these words.
    pub fn not_found(path: impl Display) -> Exception {
        Class::FileNotFound.with(format!("File does not exist: {path}"))
    }

    /// For a change that the client must not repeat, because it may have happened.
    pub fn without_failover(self) -> Exception {
        if self.class == Class::Standby { Class::Io.with(self.message) } else { self }
    }

    pub fn unsupported(what: impl Display) -> Exception {
        Class::Unsupported.with(format!("dfs does not support {what}"))
    }
}

impl From<Error> for Exception {
    fn from(error: Error) -> Exception {
        let reason = Reason::of(error.kind, &error.message);
        let class = match error.kind {
            ErrorKind::NotFound | ErrorKind::Stale if !has_moved(&error) => Class::FileNotFound,
            ErrorKind::AccessDenied | ErrorKind::NotPermitted => Class::AccessControl,
            ErrorKind::Exists | ErrorKind::IsADirectory => Class::FileAlreadyExists,
            ErrorKind::NotADirectory => Class::ParentNotDirectory,
            ErrorKind::NotEmpty => Class::NotEmpty,
            ErrorKind::InvalidArgument | ErrorKind::TooBig | ErrorKind::FileTooLarge => Class::IllegalArgument,
            ErrorKind::NameTooLong => Class::InvalidPath,
            ErrorKind::WouldBlock => Class::AlreadyBeingCreated,
            ErrorKind::NoSpace => Class::NoSpace,
            // The cluster refuses this gateway's key, and may accept another's.
            ErrorKind::Forbidden if reason.is_some_and(Reason::refuses_key) => Class::Standby,
            ErrorKind::ReadOnly if reason == Some(Reason::SafeMode) => Class::SafeMode,
            ErrorKind::ReadOnly => Class::ReadOnlySnapshot,
            ErrorKind::QuotaExceeded if reason == Some(Reason::FileQuota) => Class::NameQuota,
            ErrorKind::QuotaExceeded => Class::SpaceQuota,
            ErrorKind::NotSupported => Class::Unsupported,
            ErrorKind::Timeout | ErrorKind::Unavailable | ErrorKind::SessionExpired => Class::Standby,
            _ => Class::Io,
        };
        class.with(error.message)
    }
}

impl From<Exception> for std::io::Error {
    fn from(exception: Exception) -> std::io::Error {
        std::io::Error::other(exception.message)
    }
}

/// Adds the path to an error of the client library.
pub trait At<T> {
    fn at(self, path: impl Display) -> Result<T>;
}

impl<T> At<T> for dfs_client::Result<T> {
    fn at(self, path: impl Display) -> Result<T> {
        self.map_err(|error| match error.kind {
            ErrorKind::NotFound | ErrorKind::Stale if !has_moved(&error) => Exception::not_found(path),
            _ => error.context(path).into(),
        })
    }
}

#[cfg(test)]
mod tests {
    use dfs_client::proto::{NodeId, Role, WireError, refusals};

    use super::*;

    #[test]
    fn the_reason_of_a_refusal_chooses_its_class() {
        let table = [
            (refusals::revoked_key("this client"), Class::Standby),
            (refusals::disabled_key(NodeId(7)), Class::Standby),
            (refusals::other_cluster(), Class::Standby),
            (refusals::wrong_role(Role::Client, "this request"), Class::Standby),
            (refusals::restricted_key(), Class::Io),
            (refusals::safe_mode(), Class::SafeMode),
            (WireError::new(ErrorKind::ReadOnly, "snapshots are read-only"), Class::ReadOnlySnapshot),
            (refusals::file_quota(3), Class::NameQuota),
            (WireError::new(ErrorKind::QuotaExceeded, "disk quota exceeded"), Class::SpaceQuota),
            (refusals::moved(), Class::Io),
        ];
        for (refusal, class) in table {
            let exception = Exception::from(Error::from(refusal).context("/certificate"));
            assert_eq!(exception.class, class, "{}", exception.message);
        }
    }
}
