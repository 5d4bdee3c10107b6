//! Byte-range tokens, which keep open files coherent between mounts. `CONSISTENCY.md`, section 16.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::tags::tagged;
use crate::{Grant, InodeId};

/// In one request.
pub const CLAIMS_MAX: usize = 1024;
/// How often the leader sends [`ToMount::Alive`] on an idle stream.
pub const ALIVE_INTERVAL: Duration = Duration::from_millis(400);

/// `Write` includes `Read`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Debug)]
pub enum TokenMode {
    Read,
    Write,
}

impl TokenMode {
    pub fn of(writes: bool) -> TokenMode {
        if writes { TokenMode::Write } else { TokenMode::Read }
    }
}

/// The right to use the bytes `start..end` of a file.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub struct Token {
    pub mode: TokenMode,
    pub start: u64,
    pub end: u64,
}

impl Token {
    pub const fn whole(mode: TokenMode) -> Token {
        Token { mode, start: 0, end: u64::MAX }
    }

    pub fn overlaps(self, other: Token) -> bool {
        self.start < other.end && other.start < self.end
    }

    /// Whether two sessions cannot hold both.
    pub fn conflicts_with(self, other: Token) -> bool {
        self.overlaps(other) && self.mode.max(other.mode) == TokenMode::Write
    }

    pub fn includes(self, other: Token) -> bool {
        self.mode >= other.mode && self.start <= other.start && other.end <= self.end
    }
}

/// A whole-file token that a mount may be using without this leader's knowledge.
#[derive(Clone, Serialize, Deserialize, Debug)]
pub struct Claim {
    pub inode: InodeId,
    pub mode: TokenMode,
    /// The proof of the open, if the key is restricted.
    pub grant: Option<Grant>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Debug)]
pub enum FromMount {
    /// The mount has sent all its claims.
    Ready,
    /// Replaces the mount's earlier request for this file.
    Acquire { inode: InodeId, number: u64, token: Token },
    /// Answers `Recall`.
    Released { inode: InodeId, number: u64 },
    /// Answers `Shared` or `Extended`.
    Noted { number: u64 },
}

#[tagged]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ToMount {
    /// Answers `Ready`, after the recalls that the claims have caused.
    Ready = 0,
    Alive = 1,
    /// Answers `Acquire` with a token that includes the requested one.
    Granted {
        inode: InodeId,
        number: u64,
        token: Token,
    } = 2,
    /// The mount must give up whatever conflicts with `wanted`.
    Recall {
        inode: InodeId,
        number: u64,
        wanted: Token,
    } = 3,
    /// An open of this file comes without a token.
    Shared {
        inode: InodeId,
        number: u64,
    } = 4,
    /// Another mount has extended this file. The mount answers when its kernel has the size.
    #[since(10)]
    Extended {
        inode: InodeId,
        number: u64,
    } = 5,
}
