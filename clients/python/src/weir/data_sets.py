"""The files of a data set by their number, without a walk."""

import os
import time
import weakref
from collections.abc import Iterator, Sequence
from threading import Thread
from typing import Any, overload

from weir.client import Client
from weir.errors import WeirError
from weir.paths import StrPath, namespace_path

_FILES_PER_PAGE = 10_000
_USES_PER_GRACE = 4


class FileList(Sequence[str]):
    """The stable paths of all files below a directory of a data set, in byte order.

    A sync changes neither the list nor what its paths open. The generation stays while this object
    exists in the process that made it, or while its files are read. The list holds no paths itself:
    an index costs one request, and iteration one for 10,000 files. For a few million, use
    `list(files)`.

    Args:
        path: "weir://a", "/a" or a path on the cluster's local mount. All paths have its form.
        generation: A number or a name. Default: the one that the path leads to.
        client: Default: `Client()`.

    Attributes:
        directory: The stable path of the directory, with which all paths begin.
        generation: The number of the generation.

    Raises:
        WeirError: `InvalidArgument` if the path is not in a data set.
    """

    def __init__(
        self, path: StrPath, *, generation: int | str | None = None, client: Client | None = None
    ) -> None:
        self._client = client or Client()
        given = namespace_path(path, self._client).rstrip("/")
        params = {"path": given, "generation": generation, "limit": 0}
        first = self._client.request("GET", "/data-sets/files", params=params)
        self.generation: int = first["generation"]
        self._length: int = first["length"]
        self._directory: str = first["directory"]
        self._prefix = _prefix_of(os.fspath(path), given)
        self.directory = self._prefix + self._directory
        arguments = (weakref.ref(self), first["graceMs"] / 1000 / _USES_PER_GRACE)
        Thread(target=_keep, args=arguments, name="weir-generation", daemon=True).start()

    def __len__(self) -> int:
        return self._length

    @overload
    def __getitem__(self, index: int) -> str: ...
    @overload
    def __getitem__(self, index: slice) -> list[str]: ...
    def __getitem__(self, index: int | slice) -> str | list[str]:
        chosen = range(self._length)[index]
        if isinstance(chosen, int):
            return self[chosen : chosen + 1][0]
        if chosen.step != 1:
            return [self[each] for each in chosen]
        return [self._path_of(file) for file in self._files(chosen)]

    def __iter__(self) -> Iterator[str]:
        return map(self._path_of, self._files(range(self._length)))

    def hosts(self) -> Iterator[str | None]:
        """Yields for each file the host whose worker caches it, or its start, once it is read."""
        return (file.get("host") for file in self._files(range(self._length), hosts=True))

    def _path_of(self, file: dict[str, Any]) -> str:
        return self._prefix + str(file["path"])

    def _files(self, numbers: range, *, hosts: bool = False) -> Iterator[dict[str, Any]]:
        for start in numbers[::_FILES_PER_PAGE]:
            limit = min(_FILES_PER_PAGE, numbers.stop - start)
            yield from self._page(start, limit, hosts=hosts)["files"]

    def _page(self, start: int, limit: int, *, hosts: bool = False) -> Any:
        params = {"path": self._directory, "from": start, "limit": limit, "hosts": hosts}
        return self._client.request("GET", "/data-sets/files", params=params)


def _prefix_of(path: str, in_namespace: str) -> str:
    """Returns what precedes the paths of the namespace in the form of `path`."""
    if path.startswith("weir://"):
        return "weir:/"
    if path.rstrip("/") == in_namespace:
        return ""
    return os.path.abspath(path).removesuffix(in_namespace)


def _keep(reference: weakref.ref[FileList], pause_s: float) -> None:
    """Uses a list's generation while the list exists. A job may read nothing for an hour."""
    while True:
        time.sleep(pause_s)
        if (files := reference()) is None:
            return
        try:
            files._page(0, 0)
        except WeirError as error:
            if error.code == "NotFound":
                return
        del files
