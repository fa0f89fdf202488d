"""`weir://` inside a job: the job's declared inputs and outputs, and nothing else.

The worker has copied the inputs to local files, and publishes the outputs if the job succeeds. It
lists both in the file $WEIR_JOB_FILES. Serving those copies needs no credentials and no network,
and a recovery sees the same input versions as the first run.
"""

import io
import json
import os
import posixpath
import shutil
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any

from fsspec.spec import AbstractFileSystem
from fsspec.utils import stringify_path

from weir.errors import WeirError

Info = dict[str, Any]


class JobFileSystem(AbstractFileSystem):
    """What `WeirFileSystem()` returns inside a job.

    Reading an undeclared path raises a `FileNotFoundError`. Changing anything but a declared
    output raises a `PermissionError`. Options for reaching a cluster are ignored.
    """

    protocol = "weir"
    root_marker = "/"
    cachable = False

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__()
        declared = json.loads(Path(os.environ["WEIR_JOB_FILES"]).read_bytes())
        self._outputs: list[Info] = declared["outputs"]
        self._declared: list[Info] = [*declared["outputs"], *declared["inputs"]]

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(each) for each in path]
        return posixpath.normpath("/" + stringify_path(path).removeprefix("weir:/").lstrip("/"))

    def _copies(self, path: str, declared: list[Info]) -> list[Path]:
        """Returns the local paths that may hold `path`. Globs and directories can overlap."""
        wanted = Path(self._strip_protocol(path))
        return [
            Path(each["local"], wanted.relative_to(each["path"]))
            for each in declared
            if wanted.is_relative_to(each["path"])
            and (each["isDirectory"] or wanted == Path(each["path"]))
        ]

    def _names_below(self, path: str) -> set[str]:
        """Returns the names in a directory that lead to declared paths."""
        parent = Path(self._strip_protocol(path))
        paths = (Path(each["path"]) for each in self._declared)
        return {each.relative_to(parent).parts[0] for each in paths if parent in each.parents}

    def _existing(self, path: str) -> Path:
        for copy in self._copies(path, self._declared):
            if copy.exists():
                return copy
        reason = "it is not among the job's files. Hint: declare it as an input"
        raise WeirError("NotFound", f'Cannot find "{self._strip_protocol(path)}": {reason}')

    def _writable(self, path: str) -> Path:
        for copy in self._copies(path, self._outputs):
            return copy
        reason = "a job can change only its outputs. Hint: declare it as an output"
        raise WeirError("NotPermitted", f'Cannot change "{self._strip_protocol(path)}": {reason}')

    def local_path(self, path: str) -> Path:
        """Returns the path of the job's copy, for memory maps and other programs."""
        outputs = self._copies(path, self._outputs)
        return outputs[0] if outputs else self._existing(path)

    def prefetch(self, paths: object) -> dict[str, WeirError]:
        """Does nothing, because the job's inputs are already local."""
        return {}

    def info(self, path: str, **kwargs: Any) -> Info:
        name = self._strip_protocol(path)
        if self._names_below(name):
            return {"name": name, "type": "directory", "size": 0, "islink": False, "mtime": 0.0}
        copy = self._existing(name)
        status, is_file = copy.stat(), copy.is_file()
        return {
            "name": name,
            "type": "file" if is_file else "directory",
            "size": status.st_size if is_file else 0,
            "islink": copy.is_symlink(),
            "mtime": status.st_mtime,
        }

    def modified(self, path: str) -> datetime:
        return datetime.fromtimestamp(self.info(path)["mtime"], UTC)

    def ls(self, path: str, detail: bool = True, **kwargs: Any) -> list[Any]:
        entries = [self.info(path)]
        if entries[0]["type"] == "directory":
            names = self._names_below(path)
            for copy in filter(Path.is_dir, self._copies(path, self._declared)):
                names.update(os.listdir(copy))
            paths = (posixpath.join(entries[0]["name"], name) for name in sorted(names))
            entries = [self.info(each) for each in paths if self.exists(each)]
        return entries if detail else [entry["name"] for entry in entries]

    def _open(self, path: str, mode: str = "rb", *args: Any, **kwargs: Any) -> IO[bytes]:
        if mode == "rb":
            return _LocalFile(self._existing(path).open("rb", buffering=0))
        copy = self._writable(path)
        copy.parent.mkdir(parents=True, exist_ok=True)
        return copy.open(mode)

    def mkdir(self, path: str, create_parents: bool = True, **kwargs: Any) -> None:
        self.makedirs(path, exist_ok=True)

    def makedirs(self, path: str, exist_ok: bool = False) -> None:
        if not self._names_below(path):
            self._writable(path).mkdir(parents=True, exist_ok=exist_ok)

    def rmdir(self, path: str) -> None:
        self._writable(path).rmdir()

    def rm_file(self, path: str) -> None:
        copy = self._writable(path)
        if copy.is_symlink() or not copy.is_dir():
            copy.unlink()
            return
        copy.rmdir()
        # Libraries clear a directory by removing it, but a declared output must remain.
        if any(copy == Path(each["local"]) for each in self._outputs):
            copy.mkdir()

    def cp_file(self, path1: str, path2: str, **kwargs: Any) -> None:
        if self.isdir(path1):
            self.makedirs(path2, exist_ok=True)
            return
        with self.open(path1) as source, self.open(path2, "wb") as target:
            shutil.copyfileobj(source, target)


class _LocalFile(io.BufferedReader):
    """Has the `size` that fsspec expects of a file that is open for reading."""

    @property
    def size(self) -> int:
        return os.fstat(self.fileno()).st_size
