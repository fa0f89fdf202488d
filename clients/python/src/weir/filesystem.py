"""The fsspec file system for `weir://` paths.

fsspec's defaults treat every error as a missing file. Here an outage or a denied request is always
raised, so that it never looks like an empty or incomplete data set.
"""

import os
import posixpath
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, suppress
from datetime import UTC, datetime
from functools import partial
from glob import has_magic
from pathlib import Path
from stat import S_ISGID
from time import time
from typing import IO, Any, Literal
from uuid import uuid4

from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.spec import AbstractFileSystem
from fsspec.utils import isfilelike, stringify_path

from weir.batches import Range, prefetch, read_ranges
from weir.client import Client
from weir.discovery import environment_with
from weir.errors import WeirError
from weir.job_files import JobFileSystem
from weir.reading import PART_BYTES, Reader, ReadFile
from weir.writing import CompressedFile, WriteFile

Info = dict[str, Any]
WriteType = Literal["MUST_CACHE", "ASYNC_THROUGH", "CACHE_THROUGH", "THROUGH"]

_MISSING = (FileNotFoundError, NotADirectoryError)
_PAGE_ENTRIES = 5000
_OPEN_MODES = {"overwrite": "wb", "create": "xb"}
_FSSPEC_OPTIONS = {"asynchronous", "auto_mkdir", "listings_expiry_time", "use_listings_cache"}


class _DiscoveryInputs:
    """Part of the key of fsspec's instance cache, so that a changed token or cluster applies."""

    def __repr__(self) -> str:
        return repr((os.getcwd(), environment_with()))


class WeirFileSystem(AbstractFileSystem):
    """Weir's namespace. "weir://a/b", "weir:///a/b" and "/a/b" are the same path.

    Files are replaced atomically, and missing parents are created. Listings are not cached.
    Methods raise `WeirError`. See `Client` for the connection arguments, pickling and forking.
    Inside a job, the result is a `JobFileSystem`, unless `endpoint` or `config` is given.

    Args:
        mount: Read large files from this machine's FUSE mount of the cluster, if there is one.
        concurrency: The number of batches, or parts of a file, that one call transfers at a time.
        write_type: When written files reach the UFS. Default: the path's policy.
        write_replicas: The number of workers that hold a file until then.
    """

    protocol = "weir"
    root_marker = "/"
    blocksize = 4 * PART_BYTES
    _discovery_inputs = _DiscoveryInputs()
    _extra_tokenize_attributes: Any = ("_discovery_inputs",)

    def __new__(cls, endpoint: Any = None, *args: Any, **options: Any) -> Any:
        if "WEIR_JOB_FILES" in os.environ and not (endpoint or options.get("config")):
            return JobFileSystem()
        return super().__new__(cls)

    def __init__(
        self,
        endpoint: str | Sequence[str] | None = None,
        token: str | None = None,
        *,
        ca_file: str | os.PathLike[str] | None = None,
        config: str | os.PathLike[str] | None = None,
        timeout: float = 300,
        retry_timeout: float = 30,
        mount: bool = True,
        concurrency: int = 8,
        write_type: WriteType | None = None,
        write_replicas: int | None = None,
        **options: Any,
    ) -> None:
        # fsspec would ignore a misspelled argument, and the data would go to another cluster.
        for name in options.keys() - _FSSPEC_OPTIONS:
            raise TypeError(f"WeirFileSystem() got an unexpected keyword argument {name!r}")
        super().__init__(**options)
        timeouts = {"timeout": timeout, "retry_timeout": retry_timeout}
        self.client = Client(endpoint, token, ca_file=ca_file, config=config, **timeouts)
        self.concurrency = concurrency
        self._reader = Reader(self.client, uses_mount=mount, concurrency=concurrency)
        self._write_params = {"writeType": write_type, "writeReplicas": write_replicas}

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        names = stringify_path(path).removeprefix("weir:/").split("/")
        return "/" + "/".join(name for name in names if name not in ("", "."))

    def _call(self, method: str, route: str, path: str, **params: object) -> Any:
        params["path"] = self._strip_protocol(path)
        return self.client.request(method, route, params=params)

    def local_path(self, path: str) -> Path | None:
        """Returns the path on this machine's mount, for memory maps and other programs."""
        mount = self._reader.mount()
        return mount / self._strip_protocol(path)[1:] if mount else None

    def locations(self, path: str) -> dict[str, Any]:
        """Returns the workers that cache each block of a file, as `GET /files/locations` does."""
        return dict(self._call("GET", "/files/locations", path))

    def info(self, path: str, **kwargs: Any) -> Info:
        return _info_of(self._call("GET", "/files/stat", path, follow=True))

    def _type(self, path: str) -> str | None:
        try:
            return str(self.info(path)["type"])
        except _MISSING:
            return None

    def exists(self, path: str, **kwargs: Any) -> bool:
        return self._type(path) is not None

    def isfile(self, path: str) -> bool:
        return self._type(path) == "file"

    def isdir(self, path: str) -> bool:
        return self._type(path) == "directory"

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ls(self, path: str, detail: bool = True, **kwargs: Any) -> list[Any]:
        entries: list[Info] = []
        names_only = kwargs.get("_names_only", not detail)
        query: dict[str, object] = {"limit": _PAGE_ENTRIES, "namesOnly": names_only}
        try:
            while True:
                page = self._call("GET", "/files/list", path, **query)
                entries += map(_info_of, page["entries"])
                if "next" not in page:
                    break
                query["after"] = page["next"]
        except NotADirectoryError:
            entries = [self.info(path)]
        return [self._resolved(entry) if detail else entry["name"] for entry in entries]

    def _resolved(self, entry: Info) -> Info:
        """Shows a link to a file as that file. Links to directories could form a cycle."""
        if entry["islink"]:
            with suppress(*_MISSING, PermissionError):
                if (target := self.info(entry["name"]))["type"] == "file":
                    return {**target, "islink": True}
        return entry

    def walk(
        self,
        path: str,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: Any = None,
        **kwargs: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        # fsspec passes `kwargs` on to subdirectories, but not `on_error`.
        on_error = kwargs.setdefault("_on_error", on_error or _raise_unless_missing)
        yield from super().walk(path, maxdepth, topdown, on_error, **kwargs)

    def mkdir(self, path: str, create_parents: bool = True, **kwargs: Any) -> None:
        if create_parents:
            self.makedirs(self._parent(path), exist_ok=True)
        self.client.request("POST", "/files/mkdir", json={"path": self._strip_protocol(path)})

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        if not exist_ok:
            return self.mkdir(path)
        body = {"path": self._strip_protocol(path), "parents": True}
        self.client.request("POST", "/files/mkdir", json=body, idempotent=True)

    def rmdir(self, path: str) -> None:
        if self._call("GET", "/files/stat", path)["kind"] != "directory":
            raise WeirError("NotDirectory", f'Cannot remove "{path}": it is not a directory')
        self.rm_file(path)

    def rm_file(self, path: str) -> None:
        self._call("DELETE", "/files", path)

    def rm(
        self, path: str | list[str], recursive: bool = False, maxdepth: int | None = None
    ) -> None:
        if path == []:
            return
        if recursive and maxdepth is not None:
            super().rm(path, recursive, maxdepth)
            return
        for each in reversed(self.expand_path(path, maxdepth=maxdepth)):
            self._call("DELETE", "/files", each, recursive=recursive)

    def mv(
        self,
        path1: str | list[str],
        path2: str | list[str],
        recursive: bool = False,
        maxdepth: int | None = None,
        **kwargs: Any,
    ) -> None:
        """Moves files and whole directories like mv(1), atomically within one UFS mount."""
        if maxdepth is not None:
            raise ValueError("Cannot move part of a directory: maxdepth is not supported")
        if isinstance(path2, list):
            sources, targets = path1 if isinstance(path1, list) else [path1], path2
        else:
            sources, targets = self.expand_path(path1), [self._strip_protocol(path2)]
            if sources == targets:
                return
            is_many = isinstance(path1, list) or has_magic(str(path1))
            if is_many or str(path2).endswith("/") or self.isdir(path2):
                targets = [f"{path2}/{posixpath.basename(source)}" for source in sources]
        if len(set(targets)) != len(sources):
            raise ValueError(f"Cannot move {path1!r}: each source needs a target of its own")
        for source, target in zip(sources, targets, strict=True):
            self._move(self._strip_protocol(source), self._strip_protocol(target))

    def _move(self, source: str, target: str) -> None:
        entry = self._call("GET", "/files/stat", source)
        self.makedirs(self._parent(target), exist_ok=True)
        try:
            self.client.request("POST", "/files/rename", json={"from": source, "to": target})
        except WeirError as error:
            can_copy = entry["kind"] in ("file", "directory") and not entry["mountPoint"]
            if error.code != "CrossMount" or not can_copy or target.startswith(f"{source}/"):
                raise
            self._move_by_copy(entry, source, target)

    def _move_by_copy(self, entry: dict[str, Any], source: str, target: str) -> None:
        """Gives the copy the source's mode only together with its group, if that matters."""
        mode = _plain_mode(entry)
        # In another group, a user can move from either class to the other.
        first_mode = mode & 0o1700 | (mode >> 3 & mode & 0o7) * 0o11
        copy = target
        if entry["kind"] == "directory":
            mode |= int(entry["mode"], 8) & S_ISGID
            first_mode |= 0o700
            body = {"path": target, "mode": f"{first_mode:04o}"}
            self.client.request("POST", "/files/mkdir", json=body)
            for child in self.ls(source, detail=False):
                self._move(child, f"{target}/{posixpath.basename(child)}")
        else:
            if self.isfile(target):
                # An upload over that file would keep its rights.
                copy = posixpath.join(self._parent(target), f".moved-{uuid4().hex}")
            # The source leaves its UFS, so the copy must be in the other one first.
            self._copy(source, copy, mode=f"{first_mode:04o}", writeType="CACHE_THROUGH")
        if mode != first_mode:
            params, changes = {"path": copy}, {"gid": entry["gid"], "mode": f"{mode:04o}"}
            with suppress(PermissionError):
                self.client.request("PATCH", "/files/attributes", params=params, json=changes)
        if copy != target:
            self.client.request("POST", "/files/rename", json={"from": copy, "to": target})
        self.rm_file(source)

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        entry = self._call("GET", "/files/stat", path1, follow=True)
        mode = _mode_of_copy(_plain_mode(entry))
        if entry["kind"] == "directory":
            self._make_directory_copy(path2, mode)
        else:
            self._copy(path1, path2, mode=f"{mode:04o}")

    def _make_directory_copy(self, path: str, mode: int) -> None:
        body = {"path": self._strip_protocol(path), "parents": True, "mode": f"{mode | 0o700:04o}"}
        self.client.request("POST", "/files/mkdir", json=body, idempotent=True)

    def _copy(self, source: str, target: str, **params: object) -> None:
        with self.open(source, cache_type="none") as file:
            with self.open(target, "wb", params=params) as copy:
                shutil.copyfileobj(file, copy, self.blocksize)

    def touch(self, path: str, truncate: bool = True, **kwargs: Any) -> None:
        try:
            self.pipe_file(path, b"", mode="overwrite" if truncate else "create")
        except FileExistsError:
            params, body = {"path": self._strip_protocol(path)}, {"mtimeMs": time() * 1000}
            self.client.request("PATCH", "/files/attributes", params=params, json=body)

    def open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: dict[str, Any] | None = None,
        compression: str | None = None,
        **kwargs: Any,
    ) -> Any:
        codec = get_compression(self._strip_protocol(path), compression)
        if codec is None or mode not in ("wb", "xb", "ab"):
            return super().open(path, mode, block_size, cache_options, codec, **kwargs)
        file = super().open(path, mode, block_size, cache_options, **kwargs)
        return CompressedFile(compr[codec](file, mode="w"), file)

    def _open(
        self,
        path: str,
        mode: str = "rb",
        block_size: int | None = None,
        autocommit: bool = True,
        cache_options: dict[str, Any] | None = None,
        **kwargs: Any,
    ) -> ReadFile | WriteFile:
        if mode == "rb":
            kwargs.update(block_size=block_size, cache_options=cache_options)
            return ReadFile(self, self._reader.open(path), **kwargs)
        if mode not in ("wb", "xb", "ab"):
            raise NotImplementedError(f'Cannot open with mode "{mode}". Hint: use local_path()')
        if mode == "xb" and self.exists(path):
            raise _already_exists(path)
        upload = partial(self._upload, path, mode, **kwargs.get("params", {}))
        file = WriteFile(self, path, mode, autocommit=autocommit, upload=upload)
        if mode == "ab":
            with suppress(FileNotFoundError):
                file.loc = self.size(path)
        return file

    def _upload(self, path: str, mode: str, body: bytes | IO[bytes], /, **params: object) -> None:
        params = {"path": self._strip_protocol(path), "parents": True} | self._write_params | params
        send = partial(self.client.send, params=params, body=body)
        if mode == "ab":
            send("POST", "/files/append")
        elif mode == "wb":
            send("PUT", "/files/content", idempotent=True)
        else:
            response = send("PUT", "/files/content", headers={"If-None-Match": "*"}, accept=[412])
            if response.status == 412:
                raise _already_exists(path)

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **kwargs: Any) -> None:
        if self._intrans:
            with self.open(path, _OPEN_MODES[mode]) as file:
                file.write(value)
        else:
            body = value if isinstance(value, bytes) else memoryview(value).tobytes()
            self._upload(path, _OPEN_MODES[mode], body)

    def put_file(
        self,
        lpath: str,
        rpath: str,
        callback: Callback = DEFAULT_CALLBACK,
        mode: str = "overwrite",
        **kwargs: Any,
    ) -> None:
        permissions = _mode_of_copy(os.stat(lpath).st_mode)
        if os.path.isdir(lpath):
            self._make_directory_copy(rpath, permissions)
            return
        params = {"mode": f"{permissions:04o}"}
        if self._intrans:
            super().put_file(lpath, rpath, callback, mode, params=params, **kwargs)
            return
        with open(lpath, "rb") as file:
            callback.set_size(os.path.getsize(lpath))
            self._upload(rpath, _OPEN_MODES[mode], file, **params)
            callback.relative_update(file.tell())

    def get_file(
        self,
        rpath: str,
        lpath: Any = None,
        callback: Callback = DEFAULT_CALLBACK,
        outfile: Any = None,
        **kwargs: Any,
    ) -> None:
        if outfile is None and not isfilelike(lpath):
            # fsspec would create the target so that everyone can read it.
            entry = self._call("GET", "/files/stat", rpath, follow=True)
            mode = _plain_mode(entry) & 0o777
            if entry["kind"] == "directory":
                os.makedirs(lpath, mode | 0o700, exist_ok=True)
                return
            os.makedirs(os.path.dirname(os.path.abspath(lpath)), exist_ok=True)
            # A file that cannot be read must not empty the target.
            with (
                self.open(rpath, "rb", **kwargs) as source,
                open(lpath, "wb", opener=partial(os.open, mode=mode)) as target,
            ):
                callback.set_size(source.size)
                while data := source.read(self.blocksize):
                    callback.relative_update(target.write(data))
        else:
            super().get_file(rpath, lpath, callback, outfile, **kwargs)

    def cat_file(
        self, path: str, start: int | None = None, end: int | None = None, **kwargs: Any
    ) -> bytes:
        return self._reader.read(self._strip_protocol(path), start, end)

    def read_into(self, path: str, buffer: Any, offset: int = 0) -> int:
        """Reads from byte `offset` into a writable, contiguous buffer, such as a NumPy array.

        Returns the number of bytes read, which is short only at the end of the file.
        """
        if offset < 0:
            raise ValueError(f"Cannot read at offset {offset}: expected 0 or more")
        will_read = range(offset, offset + memoryview(buffer).nbytes)
        with closing(self._reader.open(self._strip_protocol(path), will_read)) as version:
            return version.read_into(buffer, offset)

    def cat_ranges(
        self,
        paths: list[str],
        starts: Sequence[int | None] | int | None,
        ends: Sequence[int | None] | int | None,
        max_gap: int | None = None,
        on_error: str = "return",
        **kwargs: Any,
    ) -> list[bytes | WeirError]:
        """Returns `content[start:end]` or the error for each path, with few requests.

        Ranges of a file that are at most `max_gap` bytes apart are read as one.
        """
        if isinstance(paths, str):
            raise TypeError(f"Cannot read ranges of {paths!r}: expected a list of paths")
        bounds = [at if isinstance(at, Iterable) else [at] * len(paths) for at in (starts, ends)]
        ranges = [
            Range.of(*at) for at in zip(map(self._strip_protocol, paths), *bounds, strict=True)
        ]
        results = read_ranges(self.client, ranges, max_gap=max_gap, concurrency=self.concurrency)
        for result in results:
            if on_error == "raise" and isinstance(result, WeirError):
                raise result
        return results

    def prefetch(self, paths: Iterable[str]) -> dict[str, WeirError]:
        """Caches files that are about to be read, and waits for it. Returns the errors by path.

        Unlike `weir.load`, this is a hint, which a full cache may decline.
        """
        names = [paths] if isinstance(paths, str) else paths
        return prefetch(self.client, map(self._strip_protocol, names))

    def cat(
        self, path: str | list[str], recursive: bool = False, on_error: str = "raise", **kwargs: Any
    ) -> Any:
        # Listing the attributes would cost a bucket one more request per file.
        paths = [] if path == [] else self.expand_path(path, recursive, _names_only=True)
        if paths == [self._strip_protocol(path)]:
            return self.cat_file(paths[0], **kwargs)
        results = self.cat_ranges(paths, kwargs.get("start"), kwargs.get("end"))
        contents = {}
        for name, result in zip(paths, results, strict=True):
            if recursive and isinstance(result, IsADirectoryError):
                continue
            if isinstance(result, bytes) or on_error == "return":
                contents[name] = result
            elif on_error == "raise":
                raise result
        return contents


def _info_of(entry: dict[str, Any]) -> Info:
    """Omits attributes that change by themselves, because fsspec and Dask hash the result."""
    kind = entry["kind"]
    return {
        "name": entry["path"],
        "type": kind if kind in ("file", "directory") else "other",
        "size": entry["size"] if kind == "file" else 0,
        "islink": kind == "symlink",
        "mode": int(entry["mode"], 8),
        "mtime": entry["mtimeMs"] / 1000,
        **{key: entry.get(key) for key in ("uid", "gid", "etag")},
    }


def _plain_mode(entry: dict[str, Any]) -> int:
    """Returns a mode without set-id bits that gives nobody more, even without the entry's ACL."""
    return int(entry["mode"], 8) & (0o1700 if entry.get("hasAcl") else 0o1777)


def _mode_of_copy(mode: int) -> int:
    """Applies the umask as cp(1) does. Like other uploads, a copy is writable only by its owner."""
    umask = 0
    # os.umask would change it for all threads.
    with suppress(OSError, IndexError), open("/proc/self/status", "rb") as status:
        umask = int(status.read().split(b"\nUmask:")[1].split()[0], 8)
    return mode & 0o755 & ~umask


def _raise_unless_missing(error: OSError) -> None:
    if not isinstance(error, _MISSING):
        raise error


def _already_exists(path: str) -> WeirError:
    return WeirError("AlreadyExists", f'Cannot create "{path}": it already exists')
