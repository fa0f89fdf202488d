"""Samplers and a data set for PyTorch's `DataLoader`. None needs to import PyTorch.

1. `PrefetchSampler` yields exactly the items of the sampler that it wraps.
2. Iteration never waits for a prefetch, and never fails because of one.
"""

import logging
from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from os import PathLike
from queue import Empty, SimpleQueue
from random import Random
from threading import Thread
from typing import Any

from weir.data_sets import FileList
from weir.filesystem import WeirFileSystem
from weir.mount_hints import MountHints
from weir.paths import NamespacePaths, StrPath

SamplePaths = StrPath | Iterable[StrPath]

_REQUESTS_AT_ONCE = 3
_SAMPLES_PER_REQUEST = 128


class PrefetchSampler[T]:
    """Wraps a sampler or a batch sampler, and has Weir cache the files of the next samples.

    The first failure to prefetch is logged as a warning. Other attributes are the sampler's.

    Args:
        sampler: Any iterable of indices, or of lists or arrays of indices. It may be infinite.
        paths: The file or files of each index, as a sequence, a mapping or a function. A path is
            "weir://a", "/a" or a path on a local mount.
        window: How many samples to run ahead of the loader, rounded up to whole batches.
        fs: Takes all requests. By default, each mount takes those for its own paths, with this
            process's rights, and `WeirFileSystem()` the others.
    """

    def __init__(
        self,
        sampler: Iterable[T],
        paths: Sequence[SamplePaths] | Mapping[Any, SamplePaths] | Callable[[Any], SamplePaths],
        *,
        window: int = 1024,
        fs: WeirFileSystem | None = None,
    ) -> None:
        if window < 1:
            raise ValueError(f"Cannot prefetch a window of {window} samples: expected 1 or more")
        self._wrapped: Any = sampler
        self._paths = paths
        self._window = window
        self._fs = fs or WeirFileSystem()
        uses_mounts = fs is None and isinstance(self._fs, WeirFileSystem)
        self._mounts = MountHints() if uses_mounts else None
        self._convert = _converter(self._fs)
        self._failures: dict[str, Exception] = {}

    def __len__(self) -> int:
        return len(self._wrapped)

    def __getattr__(self, name: str) -> Any:
        # The sampler's state is a window ahead, so resuming from it would skip samples.
        if name.startswith("_") or name in ("state_dict", "load_state_dict"):
            raise AttributeError(f"'PrefetchSampler' object has no attribute {name!r}")
        return getattr(self._wrapped, name)

    def set_epoch(self, epoch: int) -> None:
        """Calls `set_epoch` of the sampler, or of the one inside a batch sampler, if it exists."""
        for each in (self._wrapped, getattr(self._wrapped, "sampler", None)):
            if set_epoch := getattr(each, "set_epoch", None):
                set_epoch(epoch)
                return

    def __iter__(self) -> Iterator[T]:
        # Threads start with the first item, which a loader takes after it has forked its workers.
        return self._run_ahead(iter(self._wrapped))

    def _run_ahead(self, items: Iterator[T]) -> Iterator[T]:
        step = max(1, min(_SAMPLES_PER_REQUEST, self._window // 4))
        # A loader takes its first batches all at once, so more than a window can be unread.
        requests = _Requests(self._prefetch, max_queued=4 * self._window // step)
        ahead: deque[tuple[T, int]] = deque()
        samples_ahead = 0
        unsent: list[Any] = []
        try:
            for item in items:
                indices = self._indices_in(item)
                unsent += indices
                while len(unsent) >= step:
                    requests.add(self._files_of(unsent[:step]))
                    del unsent[:step]
                # Some batch samplers fill the same list again.
                ahead.append((copy(item) if isinstance(item, list) else item, len(indices) or 1))
                samples_ahead += ahead[-1][1]
                while samples_ahead - ahead[0][1] >= self._window:
                    due, samples = ahead.popleft()
                    samples_ahead -= samples
                    yield due
            requests.add(self._files_of(unsent))
            yield from (due for due, _ in ahead)
        except BaseException:
            requests.keep_latest(0)
            raise
        finally:
            requests.finish()

    def _indices_in(self, item: Any) -> Sequence[Any]:
        value = item.tolist() if hasattr(item, "tolist") else item
        # A tuple can also be one key, such as (video, frame).
        if isinstance(value, tuple) and (callable(self._paths) or isinstance(self._paths, Mapping)):
            return [value]
        return value if isinstance(value, list | tuple | range) else [value]

    def _files_of(self, indices: Iterable[Any]) -> list[StrPath]:
        files: list[StrPath] = []
        for index in indices:
            try:
                its = self._paths(index) if callable(self._paths) else self._paths[index]
                files += [its] if isinstance(its, str | PathLike) else its
            except Exception as error:
                self._warn(error)
        return files

    def _prefetch(self, files: list[StrPath]) -> None:
        try:
            if self._mounts:
                files = self._mounts.send(files, self._warn)
            for failure in self._fs.prefetch(map(self._convert, files)).values():
                self._warn(failure)
        except Exception as error:
            self._warn(error)

    def _warn(self, error: Exception) -> None:
        # `setdefault` is atomic. A lock could not be pickled.
        if self._failures.setdefault("first", error) is error:
            message = "Cannot prefetch, so reads may be slow. Later failures are not logged. %s: %s"
            logging.getLogger(__name__).warning(message, type(error).__name__, error)


class _Requests:
    """Sends lists of files in the background. Unlike an executor, it never delays an exit."""

    def __init__(self, send: Callable[[list[StrPath]], None], *, max_queued: int) -> None:
        self._send = send
        self._max_queued = max_queued
        self._queue: SimpleQueue[list[StrPath] | None] = SimpleQueue()
        for _ in range(_REQUESTS_AT_ONCE):
            Thread(target=self._run, name="weir-prefetch", daemon=True).start()

    def add(self, files: list[StrPath]) -> None:
        if files:
            self._queue.put(files)
            self.keep_latest(self._max_queued)

    def keep_latest(self, count: int) -> None:
        with suppress(Empty):
            while self._queue.qsize() > count:
                self._queue.get_nowait()

    def finish(self) -> None:
        """Lets the threads end once the queue is empty. Does not wait."""
        for _ in range(_REQUESTS_AT_ONCE):
            self._queue.put(None)

    def _run(self) -> None:
        while files := self._queue.get():
            self._send(files)


class LocalSampler:
    """Like `DistributedSampler`, but gives each rank the files that its own host caches.

    All ranks get equally many files, for which fewer than `len(hosts)` files are repeated. A
    host that caches more than its ranks' share passes the surplus to the others. A rank keeps its
    files, and `set_epoch` changes only their order, so batches mix less than in a global shuffle.

    Args:
        files: The data set's files. The sampler yields their indices.
        hosts: The host of each rank, as `weir workers ls` shows it.
        rank: This process's index in `hosts`.
        seed: Must be equal on all ranks.
        drop_last: Leave files out instead of repeating some. They are the same in every epoch.
    """

    def __init__(
        self,
        files: FileList,
        hosts: Sequence[str],
        rank: int,
        *,
        seed: int = 0,
        drop_last: bool = False,
    ) -> None:
        if not 0 <= rank < len(hosts):
            raise ValueError(f"Cannot sample for rank {rank}: expected 0 to {len(hosts) - 1}")
        self._seed = seed
        self._epoch = 0
        cached: dict[str | None, array[int]] = defaultdict(lambda: array("q"))
        for index, host in enumerate(files.hosts()):
            cached[host].append(index)
        # Files are often sorted by class, so a rank must not get a run of them.
        random = Random(seed)
        for indices in cached.values():
            random.shuffle(indices)
        share = (len(files) + (0 if drop_last else len(hosts) - 1)) // len(hosts)
        taken = [_take(cached[host], share) for host in hosts]
        surplus = array("q", (i % len(files) for i in range(share * len(hosts) - len(files))))
        for indices in cached.values():
            surplus += indices
        for indices in taken[: rank + 1]:
            indices += _take(surplus, share - len(indices))
        self._indices = taken[rank]

    def __len__(self) -> int:
        return len(self._indices)

    def set_epoch(self, epoch: int) -> None:
        """Chooses the order of the next iteration."""
        self._epoch = epoch

    def __iter__(self) -> Iterator[int]:
        order = copy(self._indices)
        Random(f"{self._seed} {self._epoch}").shuffle(order)
        return iter(order)


def _take(indices: array[int], count: int) -> array[int]:
    """Removes up to `count` items from the end, and returns them."""
    start = max(0, len(indices) - count)
    taken = indices[start:]
    del indices[start:]
    return taken


class FileDataset:
    """A map-style data set with one file per sample, which reads a batch with one request.

    A sample is the file's bytes, unless a subclass overrides `decode`. Reads raise `WeirError`.

    Args:
        paths: Each is "weir://a", "/a" or a path on the cluster's local mount.
        fs: Default: `WeirFileSystem()`.
    """

    def __init__(self, paths: Sequence[StrPath], *, fs: WeirFileSystem | None = None) -> None:
        self.paths = paths
        self.fs = fs or WeirFileSystem()
        self._convert = _converter(self.fs)

    def decode(self, data: Any, index: int) -> Any:
        """Returns the sample for the bytes of `paths[index]`."""
        return data

    def __len__(self) -> int:
        return len(self.paths)

    def __getitem__(self, index: int) -> Any:
        return self.decode(self.fs.cat_file(self._convert(self.paths[index])), index)

    def __getitems__(self, indices: Sequence[int]) -> list[Any]:
        # A loader prefers this method, and would silently bypass a subclass's `__getitem__`.
        if type(self).__getitem__ is not FileDataset.__getitem__:
            return [self[index] for index in indices]
        paths = [self._convert(self.paths[index]) for index in indices]
        contents = self.fs.cat_ranges(paths, None, None, on_error="raise")
        return [self.decode(data, index) for data, index in zip(contents, indices, strict=True)]


def _converter(fs: object) -> Callable[[StrPath], str]:
    # The file system of a job has neither a client nor a mount.
    return NamespacePaths(fs.client) if isinstance(fs, WeirFileSystem) else str
