"""The state of one process: its copy of the extension module, and its connections.

A forked child inherits the extension's global state without the threads that were using it. That state includes locks,
half-initialised values and queues that point into those threads, some of them inside dependencies such as tokio and
parking_lot. The child therefore loads another copy of the extension, which has its own globals.
"""

import atexit
import importlib.machinery
import importlib.util
import multiprocessing.util
import os
import shutil
import tempfile
import threading
from collections.abc import Callable
from contextlib import suppress
from types import ModuleType
from typing import Protocol
from weakref import WeakSet

from . import _native


class _File(Protocol):
    def _stop_buffering(self) -> bool: ...


class _State:
    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.extension: ModuleType | None = None
        self.has_finalizer = False
        self.clients: dict[tuple[str, float], _native.Client] = {}
        self.files: WeakSet[_File] = WeakSet()


# By process ID, because C code can fork without running Python's handlers.
_states: dict[int, _State] = {}
# The copies of the extension that this process and its ancestors have used.
_extensions: list[ModuleType] = []


def find_cluster(named: str | os.PathLike[str] | None) -> str:
    """The absolute path of the cluster file."""
    return str(_extension().find_cluster(named))


def client(cluster: str, timeout: float) -> _native.Client:
    """The connection that all threads of this process share."""
    state, key = _state(), (cluster, timeout)
    # A worker unpickles its arguments before `multiprocessing` accepts finalizers.
    if not state.has_finalizer and multiprocessing.parent_process():
        state.has_finalizer = True
        multiprocessing.util.Finalize(None, _disconnect_worker, exitpriority=-100)
    if found := state.clients.get(key):
        return found
    with state.lock:
        if key not in state.clients:
            description = f"Python on {os.uname().nodename}, process {os.getpid()}"
            state.clients[key] = _extension().Client(cluster, round(timeout * 1000), description)
        return state.clients[key]


def set_interrupt_check(check: Callable[[], None]) -> None:
    """Makes this thread's waits for the cluster end if `check` raises an exception."""
    _extension().set_interrupt_check(check)


def flush_at_exit(file: _File) -> None:
    """Python does not finalize every open file."""
    with _state().lock:
        _state().files.add(file)


def umask() -> int:
    with suppress(OSError), open("/proc/self/status", "rb") as status:
        for line in status:
            if line.startswith(b"Umask:"):
                return int(line.split()[1], 8)
    # Some sandboxes lack that line. A file that another thread creates in this moment is private.
    with _state().lock:
        mask = os.umask(0o077)
        os.umask(mask)
    return mask


def _state() -> _State:
    process = os.getpid()
    return _states.get(process) or _states.setdefault(process, _State())


def _extension() -> ModuleType:
    state = _state()
    with state.lock:
        if state.extension is None:
            extension = _load_copy() if _extensions else _native
            _extensions.append(extension)
            state.extension = extension
        return state.extension


def _load_copy() -> ModuleType:
    with suppress(AttributeError, OSError, ImportError), open(os.memfd_create("dfs"), "rb") as memory:
        # The loader recognises a library by its path, and an ancestor may have used the same descriptor.
        return _load_at(f"/proc/self/fd/{'./' * len(_extensions)}{memory.fileno()}")
    # Some sandboxes forbid executable memory files, and some builds of Python lack them.
    with tempfile.NamedTemporaryFile(prefix="dfs-", suffix=".so") as file:
        return _load_at(file.name)


def _load_at(path: str) -> ModuleType:
    shutil.copyfile(_native.__file__, path)
    loader = importlib.machinery.ExtensionFileLoader(_native.__name__, path)
    module = importlib.util.module_from_spec(importlib.machinery.ModuleSpec(loader.name, loader, origin=path))
    loader.exec_module(module)
    return module


@atexit.register
def _disconnect() -> None:
    with _state().lock:
        files, clients = list(_state().files), _state().clients
    # Later exit handlers, and wrappers with buffers, can still write to these. Their sessions expire by themselves.
    still_open = [file for file in files if file._stop_buffering()]
    while clients and not still_open:
        clients.popitem()[1].close()


def _disconnect_worker() -> None:
    """A worker of `multiprocessing` skips `atexit`, and runs this before it waits for its threads."""
    if all(thread.daemon or thread is threading.current_thread() for thread in threading.enumerate()):
        _disconnect()


# A descendant can get the ID of an ancestor that has ended.
os.register_at_fork(after_in_child=_states.clear)
