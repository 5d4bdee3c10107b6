//! The client library of dfs, a distributed file system. [`Dfs`] is a connection to a cluster, [`File`] is an open
//! file, and [`FileStream`] adapts a file to tokio's I/O traits. All methods must be called inside a tokio runtime.
//!
//! # Example
//!
//! Start a cluster with `dfs up`, then run `cargo run --release -p dfs-client --example hello dfs-data/cluster.toml`.
//! `examples/copy.rs` streams files into and out of a cluster.
//!
#![doc = concat!("```no_run\n", include_str!("../examples/hello.rs"), "```")]
//!
//! # Writing
//!
//! The client buffers writes in memory and uploads them in the background. [`File`] has a table of the methods that
//! wait for them. Call [`Dfs::shutdown`] before the process exits, or buffered writes can be lost.
//!
//! # Serving other protocols
//!
//! A gateway can serve many users from one [`Dfs`] with the default [`Options`], and keep no state of its own:
//!
//! | Need | Methods |
//! |---|---|
//! | Paths and listings | [`Dfs::resolve_from`], [`Dfs::list_by_name`], [`Dfs::summarize`] |
//! | Atomic uploads | [`Dfs::create_nameless`], [`File::copy_all_from`], [`Dfs::publish`], [`Dfs::concat`] |
//! | Removal | [`Dfs::unlink_if`], [`Dfs::remove_tree`] |
//! | One writer per file | [`Dfs::create_leased`], [`Dfs::open_leased`], [`Dfs::recover_lease`] |
//! | Locality | [`Dfs::locations`] |
//!
//! # Permissions
//!
//! Most methods take a [`Caller`]: the user and groups that the namenode checks permissions for. The cluster
//! authenticates the client's certificate and trusts the client to name the caller, within the restrictions of its key
//! ([`Dfs::scope`]). With a subtree key, paths begin at that subtree ([`Dfs::root`]).
//!
//! # Errors
//!
//! Match on [`Error::kind`], never on the message. `?` converts an [`Error`] to a [`std::io::Error`]. The `Errors`
//! section of a method lists its own errors. In addition, any method that contacts the cluster can return these:
//!
//! | Kind | Cause |
//! |---|---|
//! | `Timeout`, `Unavailable` | The cluster did not answer within [`Options::op_deadline`]. A change may still take effect. |
//! | `SessionExpired` | The client lost contact for longer than its lease. Its locks and uncommitted writes are gone. The next call opens a new session. |
//! | `Forbidden` | The certificate is revoked, belongs to another cluster, or lacks the required role. |
//! | `AccessDenied` | The caller lacks permission, or the inode is outside the key's scope. |
//! | `Stale` | The inode no longer exists. |
//! | `QuotaExceeded` | The call would exceed a directory's quota. A flush fails too if other clients have filled the quota since the write. |
//! | `CrossQuota` | A rename, link, concatenation or publication would leave its metadata group. |
//! | `ReadOnly` | The call would change a snapshot, or the key is read-only. |
//!
//! This crate re-exports every type that its signatures use, so an application needs only `dfs-client` and `tokio`.

#![warn(missing_docs)]

mod api;
mod author;
mod boxed;
mod capacity;
mod chunk;
mod clock;
mod cluster;
mod config;
mod deadline;
mod engine;
mod error;
mod files;
mod flow;
mod heat;
mod inode;
mod metrics;
mod mode;
mod recorder;
mod rights;
mod turn;

pub use api::dfs::Dfs;
pub use api::file::File;
pub use api::leases::{Leased, LeasedFile};
pub use api::locks::Chance;
pub use api::namespace::{Made, MakeOptions};
pub use api::paths::{Walk, WalkEntry};
pub use api::policy::Space;
pub use api::stream::FileStream;
pub use api::trees::RemoveOptions;
pub use config::{ClusterConfig, MountDir, NodeAddr, Options};
pub use engine::kernel_cache::{Mark, TakeBack};
pub use error::{Error, Result, errno};
pub use mode::{Fallocate, OpenMode};

pub use bytes::Bytes;
/// The wire protocol, for limits and for the types nested inside replies.
pub use dfs_proto as proto;
pub use dfs_proto::msg::gateway::{
    Condition, Lease, NamePage, NamedEntry, NewFile, RangeLocation, ReplicaLocation, Resolved, Summary,
};
pub use dfs_proto::msg::meta::{
    DirEntry, DirPage, LockClaim, LockMode, LockOwner, LockRange, LockSpace, NewNode, RenameMode, StatFs,
};
pub use dfs_proto::name::BadName;
pub use dfs_proto::xattr::BadXattr;
pub use dfs_proto::{
    Attr, Caller, ChunkId, ClusterId, ErrorKind, Extent, FileKind, InodeId, Name, NodeId, SessionId, SetAttr, SetTime,
    Timestamp, WireError, XattrKinds, XattrMode, XattrName, XattrValue,
};
pub use dfs_rpc::{Fabric, Host, Network, RpcError, TlsFiles};

/// The arguments and results of the administrative methods of [`Dfs`].
pub mod admin {
    pub use dfs_proto::msg::admin::*;
    pub use dfs_proto::msg::backup::*;
    pub use dfs_proto::msg::data::{Manage, ManageReply};
    pub use dfs_proto::msg::group::*;
    pub use dfs_proto::msg::keys::{Expiring, KeyInfo, Renewal, Scope, Users};
    pub use dfs_proto::msg::meta::ReplicaAt;
    pub use dfs_proto::msg::placement::{ChunkPlacement, ClassState, ClassStatus, VolumeLabel};
    pub use dfs_proto::msg::policy::{Coding, Governance, Governed, Policy, Quota, Storage, Usage};
    pub use dfs_proto::msg::stripes::{AcceptedLoss, Share, StripeCounts, StripeInfo, StripeState, StripeStatus};
    pub use dfs_proto::msg::upgrade::{Process, ProcessKind, Program, ProgramCount, UpgradeStatus};
    pub use dfs_proto::release::Release;
    pub use dfs_proto::settings::Setting;
}

/// The arguments and results of [`Dfs::snapshot_directory`], [`Dfs::diff`], [`Dfs::prepare_restore`], [`Dfs::clone_tree`],
/// [`Dfs::changes`] and their related methods.
pub mod history {
    pub use dfs_proto::SnapshotId;
    #[doc(inline)]
    pub use dfs_proto::msg::history::{Change, ChangeAction, Cursor, Retention, Schedule, Snapshot, TreeEntry};

    pub use crate::api::history::diff::{Comparison, DiffKind, Difference};
    pub use crate::api::history::feed::Changes;
    pub use crate::api::history::restore::risks::RestoreRisk;
    pub use crate::api::history::restore::{BEFORE_RESTORE, Restore, Restored};
    pub use crate::api::history::versions::Version;
    pub use crate::files::reserved::CLONE_IN_PROGRESS;
}

/// For the other crates of dfs. Not a stable interface.
#[doc(hidden)]
pub mod internal {
    pub use dfs_meta::internal::AccessAcl;

    pub use crate::api::activity;
    pub use crate::api::added::ask_leader;
    pub use crate::api::check::Check;
    pub use crate::api::clients;
    pub use crate::api::dfs::ready_within;
    pub use crate::api::disk_cache;
    pub use crate::api::fencing::{mutate_in_session, qualified_in_session};
    pub use crate::api::file::content_tag;
    pub use crate::api::full_backup;
    pub use crate::api::groups;
    pub use crate::api::hadoop::{advance_lease, check_tree_removal, resume_call};
    pub use crate::api::history::buckets::trash::TrashTimes;
    pub use crate::api::history::feed::{cursor::TreeCursor, tree::TreeChanges};
    pub use crate::api::history::migration;
    pub use crate::api::history::restore::fill as share_content;
    pub use crate::api::history::undo::former::snapshot_at_former_path;
    pub use crate::api::history::undo::snapshot_of_age;
    pub use crate::api::history::{
        available_snapshots, blame, declare_mount, mirror, moving, protection, rename_snapshot, subtree_trash,
    };
    pub use crate::api::junctions;
    pub use crate::api::kernel_cache::{only_permissions, only_subdirectory};
    pub use crate::api::keys::{key_groups, mapped_caller, reload_scope};
    pub use crate::api::leases::sync_leased;
    pub use crate::api::listing::list_keys;
    pub use crate::api::locks::{await_reclaim, lock_delegation, lock_in_turn, sync_changes};
    pub use crate::api::losses::{
        abandon_pending, expired_certificate, keep_pending, loss_summary, lost_changes, replay_kept, serve_mount,
        take_sync_error, watch_for_kept,
    };
    pub use crate::api::marked;
    pub use crate::api::namespace::make_for;
    pub use crate::api::owners;
    pub use crate::api::policy::{free_quota, snapshot_bytes};
    pub use crate::api::publish::{publish_locked, publish_over, publish_qualified, unlink_unversioned};
    pub use crate::api::rates;
    pub use crate::api::reachability;
    pub use crate::api::restart;
    pub use crate::api::rotation;
    pub use crate::api::temporary;
    pub use crate::api::time::ClusterTime;
    pub use crate::api::tokens;
    pub use crate::api::upgrade::state_version;
    pub use crate::api::urls;
    pub use crate::author::for_author;
    pub use crate::capacity::capacity;
    pub use crate::cluster::hadoop::{HadoopCall, Sent};
    pub use crate::config::discovery;
    pub use crate::engine::locks::reclaim::LockOwners;
    pub use crate::engine::loss::MountInfo;
    pub use dfs_meta::internal::is_secret_xattr;
    pub use dfs_meta::internal::{
        BLOCK_TOKEN_KEY, DISABLED_S3_KEY_PREFIX, NO_TRASH_XATTR, QuotaRedirect, S3_GUEST_ID, S3_KEY_PREFIX,
        ended_rights,
    };

    /// The rules that all front ends follow when they copy and replace files.
    pub mod files {
        pub use crate::files::{acl, entries, grants, keep, record, replace, reserved, version_names};
    }
}
