//! Turns a backup file into an unencrypted one while it is read, for a namenode that does not have the key.

use std::collections::VecDeque;
use std::io::{self, Read};

use super::file::{Reader, Writer};

/// Reads as a file of format 1. The faults of the original are I/O errors that convert back to `BackupError`.
pub struct Plain<R> {
    /// `None` after the end mark.
    reader: Option<Reader<R>>,
    writer: Writer<VecDeque<u8>>,
}

impl<R: Read> Plain<R> {
    pub fn new(reader: Reader<R>) -> io::Result<Plain<R>> {
        let writer = Writer::new(VecDeque::new(), &reader.manifest, reader.state_version)?;
        Ok(Plain { reader: Some(reader), writer })
    }
}

impl<R: Read> Read for Plain<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.writer.out.is_empty()
            && let Some(reader) = &mut self.reader
        {
            let page = reader.next_page().map_err(io::Error::other)?;
            self.writer.block(page.as_deref().unwrap_or_default())?;
            if page.is_none() {
                self.reader = None;
            }
        }
        self.writer.out.read(buffer)
    }
}
