//! How a file is opened, and how a range of it is allocated.

/// What a handle may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OpenMode {
    pub read: bool,
    pub write: bool,
    /// O_APPEND: every write goes to the end of the file as it is when it is committed, across mounts.
    pub append: bool,
    /// O_NOATIME: reading leaves the file's atime alone.
    pub no_atime: bool,
}

impl OpenMode {
    const NOTHING: OpenMode = OpenMode { read: false, write: false, append: false, no_atime: false };
    pub const READ: OpenMode = OpenMode { read: true, ..OpenMode::NOTHING };
    pub const WRITE: OpenMode = OpenMode { write: true, ..OpenMode::NOTHING };
    pub const READ_WRITE: OpenMode = OpenMode { read: true, write: true, ..OpenMode::NOTHING };
    pub const APPEND: OpenMode = OpenMode { write: true, append: true, ..OpenMode::NOTHING };

    /// The access that it asks for: 4 to read, 2 to write.
    pub(crate) fn mask(self) -> u8 {
        4 * u8::from(self.read) + 2 * u8::from(self.write)
    }
}

/// What becomes of a range of a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Fallocate {
    /// Its bytes go: it reads as zeros.
    pub zero: bool,
    /// The file does not grow to the end of the range.
    pub keep_size: bool,
}
