"""The files of a data set by their number, without a walk."""

from collections.abc import Iterator, Sequence
from typing import Any, overload

from weir.client import Client
from weir.paths import StrPath, namespace_path

_FILES_PER_PAGE = 10_000


class FileList(Sequence[str]):
    """The paths of all files below a directory of a data set, in byte order.

    The list keeps its generation, so a sync does not shift it. It holds no paths itself: an index
    costs one request, and iteration one for 10,000 files. For a few million, use `list(files)`.
    Its paths open the current generation. To read another, list a mount of that one.

    Args:
        path: "weir://a", "/a" or a path on the cluster's local mount. All paths begin with it.
        generation: A number or a name. Default: the current generation.
        client: Default: `Client()`.

    Raises:
        WeirError: `InvalidArgument` if the path is not in a data set.
    """

    def __init__(
        self, path: StrPath, *, generation: int | str | None = None, client: Client | None = None
    ) -> None:
        self._client = client or Client()
        self._given = str(path).rstrip("/")
        self._directory = namespace_path(path, self._client).rstrip("/")
        self.generation = generation
        first = self._page(0, 0)
        self.generation = first["generation"]
        self._length: int = first["length"]
        # The paths in a response begin with the directory's real path, which has no symbolic links.
        self._prefix_length = len(first["directory"])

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
        return self._given + str(file["path"][self._prefix_length :])

    def _files(self, numbers: range, *, hosts: bool = False) -> Iterator[dict[str, Any]]:
        for start in numbers[::_FILES_PER_PAGE]:
            limit = min(_FILES_PER_PAGE, numbers.stop - start)
            yield from self._page(start, limit, hosts=hosts)["files"]

    def _page(self, start: int, limit: int, *, hosts: bool = False) -> Any:
        place = {"path": self._directory, "generation": self.generation}
        params = {**place, "from": start, "limit": limit, "hosts": hosts}
        return self._client.request("GET", "/data-sets/files", params=params)
