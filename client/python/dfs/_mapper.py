"""The mapping that `get_mapper` returns."""

from collections.abc import Iterable
from contextlib import suppress

from fsspec import FSMap


class Mapper(FSMap):
    """A key is never a pattern, and `clear` keeps the directory with its permissions and quota."""

    def __getitem__(self, key: str) -> bytes:
        try:
            return bytes(self.fs.cat_file(self._key_to_str(key)))
        except self.missing_exceptions as missing:
            raise KeyError(key) from missing

    def getitems(self, keys: Iterable[str], on_error: str = "raise") -> dict[str, bytes | Exception]:
        keys, items = list(keys), {}
        for key, value in zip(keys, self.fs.cat_ranges(list(map(self._key_to_str, keys)), None, None), strict=True):
            item = KeyError(key) if isinstance(value, self.missing_exceptions) else value
            if isinstance(item, bytes) or on_error == "return":
                items[key] = item
            elif on_error == "raise":
                raise item
        return items

    def __delitem__(self, key: str) -> None:
        try:
            self.delitems([key])
        except self.missing_exceptions as missing:
            raise KeyError(key) from missing

    def delitems(self, keys: Iterable[str]) -> None:
        for key in keys:
            self.fs.rm_file(self._key_to_str(key))

    def clear(self) -> None:
        entries = []
        with suppress(FileNotFoundError):
            entries = self.fs.ls(self.root, detail=False)
        self.fs.rm(entries, recursive=True)
