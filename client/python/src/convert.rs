//! The client's errors, attributes and data as Python objects.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use dfs_client::{Attr, Bytes, Error, FileKind, Timestamp, XattrKinds};
use pyo3::exceptions::PyOSError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

/// Python chooses the subclass by the `errno`.
pub fn os_error(error: &Error, path: &[u8]) -> PyErr {
    let message = error.hint().map_or_else(|| error.to_string(), |hint| format!("{error} ({hint})"));
    PyOSError::new_err((error.errno(), message, OsStr::from_bytes(path).to_owned()))
}

/// The fields of fsspec's `info`, except for the name.
pub fn info<'py>(py: Python<'py>, attr: &Attr) -> PyResult<Bound<'py, PyDict>> {
    let seconds = |time: Timestamp| time.secs as f64 + f64::from(time.nanos) / 1e9;
    let kind = match attr.kind {
        FileKind::File => "file",
        FileKind::Directory => "directory",
        FileKind::Symlink => "link",
        _ => "other",
    };
    let info = PyDict::new(py);
    // The entries of a large listing share their keys.
    macro_rules! set {
        ($($key:literal: $value:expr,)*) => { $(info.set_item(pyo3::intern!(py, $key), $value)?;)* };
    }
    set! {
        "type": kind,
        "size": if attr.kind == FileKind::File { attr.size_bytes } else { 0 },
        "islink": attr.kind == FileKind::Symlink,
        "mode": attr.mode,
        "acl": attr.xattrs.contains(XattrKinds::ACCESS_ACL),
        "uid": attr.uid,
        "gid": attr.gid,
        "ino": attr.inode.0,
        "version": attr.version,
        "mtime": seconds(attr.mtime),
        "created": seconds(attr.crtime),
    }
    Ok(info)
}

pub fn joined(py: Python<'_>, pieces: Vec<Bytes>) -> PyResult<Bound<'_, PyBytes>> {
    if let [piece] = &pieces[..] {
        return Ok(PyBytes::new(py, piece));
    }
    PyBytes::new_with(py, pieces.iter().map(Bytes::len).sum(), |mut buffer| {
        Ok(pieces.into_iter().try_for_each(|piece| std::io::Write::write_all(&mut buffer, &piece))?)
    })
}
