"""A file opened for writing.

It is spooled locally and uploaded when it is closed, so that another gateway can take over.
"""

import os
from collections.abc import Callable
from tempfile import SpooledTemporaryFile
from typing import IO, Any

from fsspec.spec import AbstractBufferedFile, AbstractFileSystem

_MAX_MEMORY_BYTES = 32 * 2**20


class WriteFile(AbstractBufferedFile):
    """Calls `upload` with its content on commit. An exception in its `with` block discards it."""

    def __init__(
        self,
        fs: AbstractFileSystem,
        path: str,
        mode: str,
        *,
        autocommit: bool,
        upload: Callable[[IO[bytes]], None],
    ) -> None:
        self._upload = upload
        self._spool = SpooledTemporaryFile(_MAX_MEMORY_BYTES)
        self._pid = os.getpid()
        super().__init__(fs, path, mode, autocommit=autocommit)

    def _upload_chunk(self, final: bool = False) -> bool:
        try:
            self._spool.write(self.buffer.getvalue())
            self._spool.flush()
        except BaseException:
            self.discard()
            raise
        if final and self.autocommit:
            self.commit()
        return True

    def commit(self) -> None:
        if not self.forced:
            self.close()
        if not self._spool.closed:
            with self._spool:
                self._upload(self._spool)

    def discard(self) -> None:
        self.closed = True
        self._spool.close()

    def __hash__(self) -> int:
        return id(self)

    def __exit__(self, *exception: Any) -> None:
        if exception[0] is not None:
            self.discard()
        self.close()

    def __del__(self) -> None:
        # A forked child must not publish its parent's half-written file.
        if self._pid == os.getpid():
            self.close()
