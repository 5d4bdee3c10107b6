//! Items for the other crates of dfs. They are outside the compatibility promise, and can change in any release.

use std::fs::OpenOptions;
use std::io::Write;

use parking_lot::Mutex;

pub use crate::address::is_numeric_host;
pub use crate::endpoint::{data_client, data_server, is_trusted};
pub use crate::fair_queue::{FairQueue, Permit};
pub use crate::file_lock::FileLock;
pub use crate::hedges::HedgeBudget;
pub use crate::home::{identity_of, reassign};
pub use crate::memory::{DeletionGuard, Simulated, admit_only_replies, data_handshakes, limit_rate, messages};
pub use crate::parallelism::parallelism;
pub use crate::pool::close_unused;
pub use crate::stream::delivery::deliver;
pub use crate::task_time::log_task_time;
pub use crate::tls::expired;
pub use crate::virtual_time::{Cost, set_virtual_clock_offset};

/// Tasks that continue on the thread that wakes them.
pub mod inline {
    pub use crate::inline::{blocking, start, task};
}

/// Periodic timers that expire together.
pub mod ticks {
    pub use crate::ticks::{aligned, until_next};
}

/// Rotation of the certificate authority.
pub mod rotation {
    pub use crate::pki::rotation::{Rotation, reissue, validity};
    pub use crate::tls::updates::{apply, check_bundle, check_in, generations, reload, was_issued};
}

/// The keys and the connection of `dfs join`.
pub mod joining {
    pub use crate::pinned::{Acceptor, Channel, RootsHash};
    pub use crate::pki::joining::{certified_key, certify, certify_again, new_key, public_key};
}

/// The keys of nodes after a restore.
pub mod node_keys {
    pub use crate::node_keys::{admit_only, certified_ms, is_refusal};
}

/// Refusing to connect to revoked nodes.
pub mod revoked_nodes {
    pub use crate::pool::{require_unrevoked, set_revoked, until_revoked};
}

/// The addresses of nodes in other networks.
pub mod other_addresses {
    pub use crate::other_addresses::{KEY, learn, load_own, of, parse};
}

/// Copies of a running node.
pub mod duplicates {
    pub use crate::duplicates::{PATIENCE, Response, ask_at, mark, require_unmarked};
}

/// Replacing a small file durably.
pub mod small_file {
    pub use crate::small_file::{Owner, replace, replace_shared};
}

/// Reading a file that a person has saved.
pub mod text_file {
    pub use crate::text_file::{read, read_from};
}

/// Encryption at rest.
pub mod encryption {
    pub use crate::encryption::{
        Encryption, EncryptionError, LOCKED, Prepared, contents, is_encrypted, is_locked, protection,
    };
}

/// A process has one certificate and one list of namenodes, so further messages only repeat these.
const UNSAVED_MAX: usize = 8;

static UNSAVED: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// Records that the process could not save something that its next start needs. A command has no log, so it prints these
/// messages before it exits.
pub fn note_unsaved(message: String) {
    let mut unsaved = UNSAVED.lock();
    if unsaved.len() < UNSAVED_MAX && !unsaved.contains(&message) {
        unsaved.push(message);
    }
}

/// The messages of [`note_unsaved`].
pub fn unsaved() -> Vec<String> {
    UNSAVED.lock().clone()
}

/// Names the file in which `cargo xtask test` collects the tests that could not run.
pub const SKIPPED_TESTS_VARIABLE: &str = "DFS_TEST_SKIPPED";

/// Records that the calling test cannot run on this machine. Rust's test harness would report it as passed. A unit test
/// that calls this also needs `#[ignore = "REASON"]`, so that plain `cargo test` leaves it out.
///
/// # Panics
/// If no test runner counts skipped tests, so that the test fails instead.
pub fn skip_test(reason: &str) {
    let Some(path) = std::env::var_os(SKIPPED_TESTS_VARIABLE) else { panic!("this test cannot run: {reason}") };
    let line = format!("{}: {reason}\n", std::thread::current().name().unwrap_or("a test"));
    let file = OpenOptions::new().append(true).create(true).open(path);
    file.and_then(|mut file| file.write_all(line.as_bytes())).expect("the list of skipped tests is writable");
}
