//! The declaration of a row: its table, and how the parts of its key become bytes.

use dfs_proto::msg::junctions::JunctionId;
use dfs_proto::{ChunkId, InodeId, NodeId, SessionId, SnapshotId};

/// Implements `Row` for a type, and gives it a function `key` that joins the listed [`KeyPart`]s without separators.
/// A documentation comment before the type's name documents that function. A final `added_fields = N` sets
/// `Row::ADDED_FIELDS`.
macro_rules! row {
    (
        $(#[$doc:meta])* $row:ident in $table:ident, key($($argument:tt: $type:ty),*) = [$($part:expr),+]
        $(, added_fields = $added:literal)?
    ) => {
        impl $crate::state::rows::Row for $row {
            const TABLE: $crate::state::view::Table = $crate::state::view::Table::$table;
            $(const ADDED_FIELDS: usize = $added;)?
        }

        impl $row {
            $(#[$doc])*
            pub fn key($($argument: $type),*) -> $crate::state::rows::Key<$row> {
                use $crate::state::rows::declare::KeyPart;
                $crate::state::rows::Key::new([$(KeyPart::encode($part).as_ref()),+].concat())
            }
        }
    };
}
pub(super) use row;

/// A part of a key. Numbers are big-endian, so that keys sort as their numbers do.
pub(super) trait KeyPart {
    fn encode(self) -> impl AsRef<[u8]>;
}

impl KeyPart for u8 {
    fn encode(self) -> impl AsRef<[u8]> {
        [self]
    }
}

impl KeyPart for u64 {
    fn encode(self) -> impl AsRef<[u8]> {
        self.to_be_bytes()
    }
}

impl<T: AsRef<[u8]> + ?Sized> KeyPart for &T {
    fn encode(self) -> impl AsRef<[u8]> {
        self
    }
}

macro_rules! id_parts {
    ($($id:ty),+) => {$(
        impl KeyPart for $id {
            fn encode(self) -> impl AsRef<[u8]> {
                self.0.encode()
            }
        }
    )+};
}
id_parts!(ChunkId, InodeId, JunctionId, NodeId, SessionId, SnapshotId);
