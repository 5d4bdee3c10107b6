//! The request ID, the metrics and the log lines of one call from the kernel.

use std::sync::LazyLock;
use std::time::Instant;

use dfs_metrics::{Counter, Family, Operation, counter, finish};
use dfs_proto::InodeId;
use dfs_rpc::trace::{self, TraceId};
use tracing::{Instrument, Span};

use crate::fs::caller::Requester;
use crate::fs::errno::Errno;
use crate::fs::rates::Charge;
use crate::fs::signals::Kind;

pub static OPERATIONS: Family = Family {
    duration: ("dfs_mount_operation_duration_seconds", "Time to answer a call from the kernel."),
    errors: ("dfs_mount_operation_errors_total", "Calls that failed with EIO, ETIMEDOUT, ENOSPC or ENOMEM."),
};

pub struct Traffic {
    pub read: Counter,
    pub written: Counter,
}

pub static TRAFFIC: LazyLock<Traffic> = LazyLock::new(|| Traffic {
    read: counter("dfs_mount_read_bytes_total", "Bytes that the kernel read from the mount.", &[]),
    written: counter("dfs_mount_written_bytes_total", "Bytes that the kernel wrote to the mount.", &[]),
});

/// The adapter itself sets the kind of an open without truncation, and of a write-back.
pub fn kind_of(name: &str) -> Kind {
    match name {
        "getxattr" => Kind::GetXattr,
        "read" => Kind::Read,
        "fsync" | "fsyncdir" | "syncfs" => Kind::Sync,
        "setlk" => Kind::Lock,
        "flush" => Kind::Close,
        "release" | "releasedir" => Kind::Release,
        "lookup" | "getattr" | "readlink" | "lseek" | "opendir" | "readdir" | "readdirplus" | "statfs" | "access"
        | "listxattr" | "getlk" => Kind::Query,
        _ => Kind::Change,
    }
}

/// Set in the ID of a request that the kernel has resent.
const RESENT: u64 = 1 << 63;

pub struct Call {
    pub operation: &'static Operation,
    pub id: TraceId,
    pub request: fuser::RequestId,
    pub inode: u64,
    /// The directory in which a rename or a link creates a name.
    pub destination: Option<InodeId>,
    pub span: Span,
    pub kind: Kind,
    /// The user and the thread, before squashing.
    pub who: Requester,
    pub charge: Charge,
}

/// A [`Call`] for a request about an inode. Further arguments become fields of its span.
macro_rules! call {
    ($name:literal, $request:expr, $inode:expr $(, $field:ident)*) => {{
        let (id, inode) = (dfs_rpc::trace::TraceId::generate(), $inode.0);
        let span = tracing::debug_span!($name, request_id = %id, pid = $request.pid(), inode $(, $field)*);
        let operation = dfs_metrics::operation!($crate::adapter::call::OPERATIONS, $name);
        let who = $crate::fs::caller::Requester::new($request.uid().unwrap_or(u32::MAX), u32::MAX, $request.pid());
        let (kind, charge) = ($crate::adapter::call::kind_of($name), $crate::fs::rates::Charge::of($name));
        let request = $request.request_id();
        $crate::adapter::call::Call { operation, id, request, inode, destination: None, span, kind, who, charge }
    }};
}
pub(super) use call;

impl Call {
    /// Whether an earlier worker has read this request.
    pub fn is_resent(&self) -> bool {
        self.request.0 & RESENT != 0
    }

    /// Wraps `answer` so that it also records the call, as lasting from now.
    pub fn timed<T, A: FnOnce(Result<T, Errno>)>(&self, answer: A) -> impl FnOnce(Result<T, Errno>) + use<T, A> {
        let (operation, id, inode, began) = (self.operation, self.id, self.inode, Instant::now());
        move |result| {
            let (took, errno) = (began.elapsed(), result.as_ref().err().map(|errno| errno.0));
            answer(result);
            let failed = matches!(errno, Some(libc::EIO | libc::ETIMEDOUT | libc::ENOSPC | libc::ENOMEM));
            finish!(operation, took, failed, request_id = %id, inode, errno);
        }
    }

    /// Runs `work` under the call's ID and span.
    pub fn traced<F: Future>(self, work: F) -> impl Future<Output = F::Output> {
        trace::scope(Some(self.id), work).instrument(self.span)
    }
}
