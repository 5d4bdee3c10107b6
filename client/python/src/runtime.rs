//! Runs the client's futures for Python threads.

use std::cell::RefCell;
use std::sync::OnceLock;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use dfs_client::Result;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use tokio::runtime::{Builder, Handle, Runtime};

use crate::convert::os_error;

/// A training job has many worker processes, and each has its own threads.
const THREADS_MAX: usize = 4;

/// The longest delay between Ctrl-C and `KeyboardInterrupt`.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

thread_local! {
    static INTERRUPT_CHECK: RefCell<Option<Py<PyAny>>> = const { RefCell::new(None) };
}

/// Makes this thread's waits call `check`, and end if it raises an exception. Signals reach only the main thread.
#[pyfunction]
pub fn set_interrupt_check(check: Py<PyAny>) {
    INTERRUPT_CHECK.set(Some(check));
}

fn check_interrupts(py: Python<'_>) -> PyResult<()> {
    py.check_signals()?;
    let check = INTERRUPT_CHECK.with_borrow(|check| check.as_ref().map(|check| check.clone_ref(py)));
    check.map_or(Ok(()), |check| check.call0(py).map(drop))
}

/// Waits for `work` without the interpreter lock, and cancels it if a signal handler or the thread's check raises an
/// exception. An error becomes an `OSError` for `path`.
pub fn wait<T: Send + 'static>(
    py: Python<'_>,
    path: &[u8],
    work: impl Future<Output = Result<T>> + Send + 'static,
) -> PyResult<T> {
    let (done, mut result) = mpsc::sync_channel(1);
    let task = spawn(Box::pin(async move { drop(done.send(work.await)) }))?;
    loop {
        let result = &mut result;
        match py.detach(move || result.recv_timeout(SIGNAL_INTERVAL)) {
            Ok(result) => return result.map_err(|error| os_error(&error, path)),
            Err(RecvTimeoutError::Timeout) => check_interrupts(py).inspect_err(|_| task.abort())?,
            Err(RecvTimeoutError::Disconnected) => return Err(PyRuntimeError::new_err("the dfs client panicked")),
        }
    }
}

fn spawn(work: futures::future::BoxFuture<'static, ()>) -> PyResult<tokio::task::JoinHandle<()>> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime.spawn(work));
    }
    let threads = std::thread::available_parallelism().map_or(1, usize::from).min(THREADS_MAX);
    let runtime = Builder::new_multi_thread().worker_threads(threads).thread_name("dfs").enable_all().build()?;
    Ok(RUNTIME.get_or_init(|| runtime).spawn(work))
}

/// A value of the client that a Python object owns. Its destructor runs in the runtime's context, which it needs to
/// release files. A forked child leaks it, because its locks and its session belong to the parent.
pub struct Owned<T> {
    value: Option<T>,
    process: u32,
    runtime: Handle,
}

impl<T: Clone> Owned<T> {
    /// Must be called in a task of the runtime.
    pub fn new(value: T) -> Owned<T> {
        Owned { value: Some(value), process: std::process::id(), runtime: Handle::current() }
    }

    pub fn get(&self) -> PyResult<T> {
        let value = self.value.as_ref().filter(|_| self.process == std::process::id());
        value.cloned().ok_or_else(|| PyRuntimeError::new_err("this dfs object belongs to the parent process"))
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        if self.process == std::process::id() {
            let _context = self.runtime.enter();
            self.value = None;
        } else {
            std::mem::forget(self.value.take());
        }
    }
}
