//! How a file is opened, and how a range of it is allocated.

/// What a handle may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct OpenMode {
    /// The handle may read.
    pub read: bool,
    /// The handle may write.
    pub write: bool,
    /// `O_APPEND`: every write goes to the end of the file, atomically across clients.
    pub append: bool,
    /// `O_NOATIME`: reads do not update the access time.
    pub no_atime: bool,
}

impl OpenMode {
    const NOTHING: OpenMode = OpenMode { read: false, write: false, append: false, no_atime: false };
    /// Like `O_RDONLY`.
    pub const READ: OpenMode = OpenMode { read: true, ..OpenMode::NOTHING };
    /// Like `O_WRONLY`.
    pub const WRITE: OpenMode = OpenMode { write: true, ..OpenMode::NOTHING };
    /// Like `O_RDWR`.
    pub const READ_WRITE: OpenMode = OpenMode { read: true, write: true, ..OpenMode::NOTHING };
    /// Like `O_WRONLY | O_APPEND`.
    pub const APPEND: OpenMode = OpenMode { write: true, append: true, ..OpenMode::NOTHING };

    /// The access that it asks for: 4 to read, 2 to write.
    pub(crate) fn mask(self) -> u8 {
        4 * u8::from(self.read) + 2 * u8::from(self.write)
    }
}

/// What [`File::fallocate`](crate::File::fallocate) does to a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fallocate {
    /// Discards the data in the range, which then reads as zeros.
    pub zero: bool,
    /// Does not extend the file to the end of the range.
    pub keep_size: bool,
}
