//! The leader's soft state, such as which datanodes are live, which orders are queued and which copies are in flight.
//!
//! None of it is replicated. A new leader rebuilds it from the rows and from heartbeats.

mod board;
mod check_ins;
mod compaction_hints;
mod encodings;
mod exports;
mod first_cookies;
mod gatherings;
mod identities;
mod inquiries;
mod journals;
mod lock_waits;
mod losses;
mod nodes;
mod opens;
mod orders;
mod pace;
mod pause;
mod peer_reads;
mod placer;
mod rates;
mod reachability;
mod recalls;
mod reign;
mod reports;
mod savings;
mod sessions;
mod snapshots;
mod space;
mod term;
mod tokens;
mod watches;

use std::time::Duration;

pub use board::{Board, CopyInFlight};
pub use check_ins::CheckIns;
pub use compaction_hints::{CompactionHints, Hinted};
pub use encodings::{Encodings, Progress, Task};
pub use exports::{Exports, page as export_page};
pub use gatherings::{Gatherings, Next};
pub use identities::{Admission, Claimant, Identities, Refusals};
pub use inquiries::Inquiries;
pub use journals::{JournalAnswer, Journals, Told};
pub use lock_waits::{LockWaits, RENEWAL, Verdict};
pub use losses::Losses;
pub use nodes::{Nodes, Patience};
pub use opens::{Knowledge, Leaving, Opens, Removing};
pub use orders::Orders;
pub use pause::{PAUSE_MAX, Paused, WritePause};
pub use placer::{ClassAnswer, Placer, class_space};
pub use recalls::{Recall, Recalls, SESSION_WAIT, name_holder, recall_all};
pub use reign::Reign;
pub use reports::Reports;
pub use sessions::Sessions;
pub use snapshots::{Snapshots, Taking};
pub use space::{Allocating, Capacity, Space, writable_bytes};
pub use term::TermState;
pub use tokens::{Access, Purpose, Tokens};
pub use watches::{Changed, Lease, Shown, Watches};

/// How long the leader may take to answer a request; longer than a proposal's own deadline.
pub const ANSWER_DEADLINE: Duration = Duration::from_secs(60);
