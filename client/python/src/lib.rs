//! `dfs._native`, the blocking core of the Python package. `dfs/_native.pyi` declares its interface.
//!
//! A forked child must not call into the copy of this library that its parent has used; see `dfs/_process.py`.

// A test executable would have to link libpython. The tests are in Python.
#![cfg(not(test))]

mod batch;
mod client;
mod convert;
mod files;
mod implicit;
mod permissions;
mod remote;
mod runtime;
mod upload;

#[pyo3::pymodule]
mod _native {
    #[pymodule_export]
    use crate::client::{Client, find_cluster};
    #[pymodule_export]
    use crate::files::{AppendHandle, ReadHandle, WriteHandle};
    #[pymodule_export]
    use crate::runtime::set_interrupt_check;
}
