//! The Python classes of open files. A file closes when Python drops its object.

use dfs_client::{Bytes, Error, ErrorKind, File};
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict};

use crate::runtime::{Owned, wait};
use crate::upload::Upload;
use crate::{batch, convert};

#[pyclass(frozen, module = "dfs._native")]
pub struct ReadHandle {
    pub file: Owned<File>,
    pub path: Vec<u8>,
}

#[pymethods]
impl ReadHandle {
    fn info<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyDict>> {
        convert::info(py, &self.file.get()?.attr())
    }

    fn read<'py>(&self, py: Python<'py>, start: i64, end: Option<i64>) -> PyResult<Bound<'py, PyBytes>> {
        let file = self.file.get()?;
        convert::joined(py, wait(py, &self.path, async move { batch::read(&file, (Some(start), end)).await })?)
    }
}

#[pyclass(frozen, module = "dfs._native")]
pub struct WriteHandle {
    pub upload: Owned<Upload>,
    pub path: Vec<u8>,
}

#[pymethods]
impl WriteHandle {
    fn write(&self, py: Python<'_>, offset: u64, data: &[u8]) -> PyResult<()> {
        let (file, data) = (self.upload.get()?.file, Bytes::copy_from_slice(data));
        wait(py, &self.path, async move { file.write(offset, data).await })
    }

    fn copy_from(&self, py: Python<'_>, source: &ReadHandle) -> PyResult<()> {
        let (Upload { remote, file, .. }, source) = (self.upload.get()?, source.file.get()?);
        wait(py, &self.path, async move {
            let size = source.attr().size_bytes;
            if file.copy_all_from(&remote.caller, &source, 0, 0, size).await? < size {
                return Err(Error::new(ErrorKind::Stale, "the source was truncated during the copy"));
            }
            Ok(())
        })
    }

    fn flush(&self, py: Python<'_>) -> PyResult<()> {
        let file = self.upload.get()?.file;
        wait(py, &self.path, async move { file.flush().await })
    }

    fn publish(&self, py: Python<'_>) -> PyResult<()> {
        wait(py, &self.path, self.upload.get()?.publish())
    }
}

#[pyclass(frozen, module = "dfs._native")]
pub struct AppendHandle {
    pub file: Owned<File>,
    pub path: Vec<u8>,
}

#[pymethods]
impl AppendHandle {
    fn size(&self) -> PyResult<u64> {
        Ok(self.file.get()?.attr().size_bytes)
    }

    /// Returns the offset of the data, which is durable by then.
    fn append(&self, py: Python<'_>, data: &[u8]) -> PyResult<u64> {
        let (file, data) = (self.file.get()?, Bytes::copy_from_slice(data));
        wait(py, &self.path, async move { file.append(data).await })
    }
}
