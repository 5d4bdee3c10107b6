"""An fsspec file system for dfs, a distributed file system. `dfs.torch` has a PyTorch dataset."""

from ._appender import Appender
from ._filesystem import DfsFileSystem
from ._reader import Reader
from ._writer import TextWriter, Writer

__all__ = ["Appender", "DfsFileSystem", "Reader", "TextWriter", "Writer"]
