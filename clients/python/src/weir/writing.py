"""A file opened for writing.

It is spooled locally and uploaded when it is closed, so that another gateway can take over.
"""

import dis
import inspect
import io
import os
import sys
import traceback
from collections.abc import Callable
from tempfile import SpooledTemporaryFile
from typing import IO, Any

from fsspec.spec import AbstractBufferedFile, AbstractFileSystem

_MAX_MEMORY_BYTES = 32 * 2**20
# On a Python without this instruction, the import fails, so that no failed write gets published.
_WITH_EXCEPT_START = dis.opmap["WITH_EXCEPT_START"]


class WriteFile(AbstractBufferedFile):
    """Calls `upload` with its content on commit. A `with` block that fails discards it."""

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
        self._failing_at_open = _failing_blocks()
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

    def close(self) -> None:
        if not self.closed and _failing_blocks() - self._failing_at_open:
            self.discard()
        super().close()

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


class CompressedFile(io.BufferedIOBase):
    """Closes `file` after its compressor.

    fsspec leaves that to the garbage collector, which would hide a failed upload.
    """

    def __init__(self, compressor: IO[bytes], file: WriteFile) -> None:
        self._compressor = compressor
        self._file = file
        self._pid = os.getpid()

    def writable(self) -> bool:
        return True

    def write(self, data: Any) -> int:
        return self._compressor.write(data)

    def tell(self) -> int:
        return self._compressor.tell()

    def close(self) -> None:
        if not self.closed and self._pid == os.getpid():
            super().close()
            with self._file:
                self._compressor.close()


def _failing_blocks() -> set[int]:
    """Returns the ids of the calling frames in which an exception is leaving a `with` block.

    Wrappers such as `TextIOWrapper` and `fsspec.open` call `close` without passing the exception
    on. `sys.exception` alone would also match a deliberate `close` in an `except` clause.
    """
    if sys.exception() is None:
        return set()
    return {
        id(frame)
        for frame, _ in traceback.walk_stack(inspect.currentframe())
        if frame.f_code.co_code[frame.f_lasti] == _WITH_EXCEPT_START
    }
