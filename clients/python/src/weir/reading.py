"""Reads file content, from a local mount if possible and otherwise in concurrent range requests.

1. All bytes of a read, or of an open file, belong to one version.
2. The gateway checks permissions and names that version. The mount only supplies its bytes,
   because it acts as another identity and its names can be a second out of date.
"""

import io
import os
from contextlib import closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from fsspec.spec import AbstractBufferedFile, AbstractFileSystem
from urllib3 import BaseHTTPResponse as Response

from weir.client import Client
from weir.errors import WeirError
from weir.mount_table import find_mount, weir_mounts
from weir.threads import map_concurrently

PART_BYTES = 8 * 2**20
# For less than this, fetching the bytes costs about as much as asking for their version.
MIN_MOUNT_BYTES = 256 * 2**10
_LOOPBACK_HOSTS = ("127.0.0.1", "::1", "localhost")
_MAX_RESTARTS = 4
_ROUTE = "/files/content"


class Reader:
    """Chooses how to read the files of one file system."""

    def __init__(self, client: Client, *, uses_mount: bool, concurrency: int) -> None:
        self.client = client
        self.concurrency = concurrency
        self._seeks_mount = uses_mount
        self._mount: Path | None = None
        # The length of the last read without an end. Neighbouring files are alike.
        self._expected_bytes = MIN_MOUNT_BYTES

    def mount(self) -> Path | None:
        """Returns the cluster's local mount, which is looked up once."""
        if self._seeks_mount:
            if weir_mounts():
                self._mount = find_mount(self.client.request("GET", "/cluster").get("id", ""))
            self._seeks_mount = False
        return self._mount

    def open(self, path: str, will_read: range | None = None) -> Version:
        """Returns the current version of a file. The caller closes it."""
        params = {"path": path}
        hint = _range_header(will_read) if will_read else {}
        response = self.client.send(
            "HEAD", _ROUTE, params=params, headers=hint, accept=range(400, 502)
        )
        if response.status != 200:
            # Only the response to a GET describes the error.
            self.client.send(
                "GET", _ROUTE, params=params, headers={"Range": "bytes=0-0"}, accept=[416]
            )
            response = self.client.send("HEAD", _ROUTE, params=params)
        headers = response.headers
        return Version(self, path, headers["etag"], int(headers["content-length"]))

    def read(self, path: str, start: int | None, end: int | None) -> bytes:
        """Returns `content[start:end]`. Starts again if the file changes during the read."""
        for _ in range(_MAX_RESTARTS):
            try:
                return self._read(path, start or 0, end)
            except WeirError as error:
                if error.code != "Stale":
                    raise
        return self._read(path, start or 0, end)

    def _read(self, path: str, start: int, end: int | None) -> bytes:
        is_suffix = start < 0 and end is None
        is_forward = 0 <= start and (end is None or start < end)
        length = -start if is_suffix else self._expected_bytes if end is None else end - start
        limit = self._direct_bytes()
        if is_suffix and length <= limit:
            response = self._get(path, {"Range": f"bytes={start}"})
            return response.data[start:] if response else b""
        if is_forward and (length < limit or not self.mount()):
            data = self._read_unopened(path, start, end, limit)
        else:
            will_read = range(start, end or start + PART_BYTES) if is_forward else None
            with closing(self.open(path, will_read)) as version:
                data = version.read(*slice(start, end).indices(version.size)[:2])
        if is_forward and end is None:
            self._expected_bytes = len(data)
        return data

    def _direct_bytes(self) -> int:
        """Returns how much to fetch with the request that resolves the path.

        The mount has to resolve it again. That pays sooner if it keeps the bytes off the network.
        """
        is_near = urlsplit(self.client.endpoint).hostname in _LOOPBACK_HOSTS
        return MIN_MOUNT_BYTES if not is_near and self.mount() else PART_BYTES

    def _read_unopened(self, path: str, start: int, end: int | None, length: int) -> bytes:
        """Saves a request by learning the version from the first `length` bytes."""
        middle = start + length if end is None else min(end, start + length)
        first = self._get(path, _range_header(range(start, middle)))
        if first is None:
            return b""
        size = int(first.headers["content-range"].rpartition("/")[2])
        if middle == end or middle >= size:
            return first.data
        with closing(Version(self, path, first.headers["etag"], size)) as version:
            return first.data + version.read(middle, end or size)

    def _get(self, path: str, headers: dict[str, str]) -> Response | None:
        """Returns None if the range is outside the file."""
        params = {"path": path}
        response = self.client.send("GET", _ROUTE, params=params, headers=headers, accept=[416])
        return None if response.status == 416 else response


class Version:
    """One version of a file. Reads raise "Stale" once that version is no longer available."""

    def __init__(self, reader: Reader, path: str, etag: str, size: int) -> None:
        self.path = path
        self.etag = etag
        self.size = size
        self._reader = reader
        self._local: io.FileIO | None = None
        if size >= MIN_MOUNT_BYTES and (mount := reader.mount()):
            with suppress(OSError):
                self._local = io.FileIO(f"{mount}{path}", opener=_open_without_blocking)
                if not self._is_same(self._local):
                    self.close()

    @property
    def is_local(self) -> bool:
        return self._local is not None

    def close(self) -> None:
        local, self._local = self._local, None
        if local:
            # Closing fails on a dead mount, which does not affect the bytes already read.
            with suppress(OSError):
                local.close()

    def read(self, start: int, end: int) -> bytes:
        """Returns the bytes in [start, end), or fewer at the end of the file."""
        end = min(end, self.size)
        if self._local and start < end:
            with suppress(OSError):
                data = os.pread(self._local.fileno(), end - start, start)
                if len(data) == end - start and self._is_same(self._local):
                    return data
        return b"".join(map_concurrently(self._get, _parts(start, end), self._reader.concurrency))

    def read_into(self, buffer: Any, start: int) -> int:
        """Fills a writable, contiguous buffer, and returns the number of bytes read."""
        view = memoryview(buffer).cast("B")[: max(0, self.size - start)]
        if self._local:
            with suppress(OSError):
                count = os.preadv(self._local.fileno(), [view], start)
                if count == len(view) and self._is_same(self._local):
                    return count

        def fill(part: range) -> None:
            view[part.start - start : part.stop - start] = self._get(part)

        map_concurrently(fill, _parts(start, start + len(view)), self._reader.concurrency)
        return len(view)

    def _get(self, part: range) -> bytes:
        headers = _range_header(part) | {"If-Match": self.etag}
        response = self._reader.client.send(
            "GET", _ROUTE, params={"path": self.path}, headers=headers, accept=[404, 412]
        )
        if response.status >= 400:
            raise _stale(self.path)
        if len(response.data) != len(part):
            reason = "the response is not the requested range. Hint: check any HTTP proxy"
            raise WeirError("ProtocolError", f'Cannot read "{self.path}": {reason}')
        return response.data

    def _is_same(self, file: io.FileIO) -> bool:
        """Compares with the ETag (src/api/files.ts)."""
        stat = os.fstat(file.fileno())
        try:
            inode, _, seconds, nanoseconds = (int(n, 36) for n in self.etag.strip('"').split("-"))
        except ValueError:
            return False
        mtime_ms = seconds * 1000 + nanoseconds // 10**6  # libfuse has only milliseconds.
        return (stat.st_ino, stat.st_size, stat.st_mtime_ns // 10**6) == (
            inode,
            self.size,
            mtime_ms,
        )


class ReadFile(AbstractBufferedFile):
    """A file opened for reading. It can be pickled, and then still refers to the same version."""

    def __init__(
        self,
        fs: AbstractFileSystem,
        version: Version,
        *,
        block_size: int | None,
        etag: str | None = None,
        **options: Any,
    ) -> None:
        self._version = version
        if etag not in (None, version.etag):
            version.close()
            raise _stale(version.path)
        # The kernel reads ahead on a mount.
        block_size = block_size or (2**16 if version.is_local else None)
        options.update(size=version.size, etag=version.etag)
        super().__init__(fs, version.path, "rb", block_size, **options)

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._version.read(start, end)

    def readline(self, size: int | None = -1, /) -> bytes:
        # The default copies a whole block for each line.
        line: bytes = self.readuntil(b"\n", 4096)
        if size is not None and 0 <= size < len(line):
            self.seek(size - len(line), os.SEEK_CUR)
            return line[:size]
        return line

    def readinto(self, b: Any) -> int:
        if self.closed or memoryview(b).nbytes < self.blocksize:
            return int(super().readinto(b))
        count = self._version.read_into(b, self.loc)
        self.loc += count
        return count

    def close(self) -> None:
        super().close()
        self._version.close()


def _range_header(part: range) -> dict[str, str]:
    return {"Range": f"bytes={part.start}-{part.stop - 1}"}


def _parts(start: int, end: int) -> list[range]:
    return [range(at, min(at + PART_BYTES, end)) for at in range(start, end, PART_BYTES)]


def _open_without_blocking(path: str, flags: int) -> int:
    # The name may have become a FIFO.
    return os.open(path, flags | os.O_NONBLOCK)


def _stale(path: str) -> WeirError:
    return WeirError("Stale", f'Cannot read "{path}": it has changed since it was opened')
