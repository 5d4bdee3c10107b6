"""A PyTorch dataset of files."""

import errno
import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from torch.utils.data import Dataset

from ._filesystem import DfsFileSystem
from ._paths import StrPath, error, normalize

__all__ = ["FileDataset"]


class FileDataset(Dataset[Any]):
    """One sample for each file. A `DataLoader` reads the files of a batch concurrently, with one call.

    `files` is a directory, a glob pattern or a list of paths. A sample is `transform(path, content)`, or by default
    the content as bytes.
    """

    def __init__(
        self,
        files: StrPath | Iterable[StrPath],
        transform: Callable[[str, bytes], Any] | None = None,
        fs: DfsFileSystem | None = None,
    ) -> None:
        self.fs, self.transform = fs or DfsFileSystem(), transform
        if isinstance(files, str | os.PathLike):
            found = (self.fs.find if self.fs.isdir(files) else self.fs.glob)(files, detail=True)
            self.paths: list[str] = [path for path, info in found.items() if info["type"] == "file"]
            if not self.paths:
                raise error(errno.ENOENT, files, "found no files")
        else:
            self.paths = [normalize(path) for path in files]

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, index: int) -> Any:
        read = self._read if self._overrides("__getitem__") else self.__getitems__
        return read([index])[0]

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        # A `DataLoader` prefers this method, and so would bypass the `__getitem__` of a subclass.
        if self._overrides("__getitem__") and not self._overrides("__getitems__"):
            return [self[index] for index in indices]
        return self._read(indices)

    def _overrides(self, method: str) -> bool:
        return getattr(type(self), method) is not getattr(FileDataset, method)

    def _read(self, indices: Sequence[int]) -> list[Any]:
        paths = [self.paths[index] for index in indices]
        contents = self.fs.cat_ranges(paths, None, None, on_error="raise")
        if self.transform is None:
            return contents
        return [self.transform(path, content) for path, content in zip(paths, contents, strict=True)]
