"""Places Dask's read tasks on the hosts that cache their data.

Placement uses the current `distributed.Client`, and the cache as it is when the tasks are built.
Without a client, or for data that no Dask host caches, Dask schedules as usual.
"""

import socket
from collections import Counter, defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from itertools import product
from operator import getitem
from typing import Any
from urllib.parse import urlsplit
from uuid import uuid4

import dask
import distributed
from dask.base import annotate
from dask.delayed import Delayed, delayed
from dask.highlevelgraph import HighLevelGraph, MaterializedLayer
from dask.task_spec import DataNode, Task, TaskRef
lazy import zarr
lazy from dask.array.core import Array, normalize_chunks, slices_from_chunks

from weir.filesystem import WeirFileSystem
from weir.threads import map_concurrently

StorageOptions = Mapping[str, Any] | None

# A host reads all the files that it caches, unless they exceed this multiple of an even share.
_MAX_IMBALANCE = 1.5


def preferred_hosts(
    paths: Sequence[str], *, storage_options: StorageOptions = None
) -> list[list[str]]:
    """Returns, for each file, the Dask hosts that cache most of it. The list may be empty.

    A list is a valid `workers` argument of `Client.submit`. A Weir worker belongs to the Dask
    host with the same IP address, or else to those with the same host name.
    """
    try:
        client = distributed.get_client()
    except ValueError:
        return [[] for _ in paths]
    fs = WeirFileSystem(**(storage_options or {}))
    replies = client.run(socket.gethostname, on_error="ignore")
    names = {str(urlsplit(address).hostname): name for address, name in replies.items()}
    ips_of = cache(_ips_of)

    @cache
    def hosts_at(address: str, name: str) -> list[str]:
        ips = ips_of(address.rpartition(":")[0].strip("[]"))
        by_address = [host for host in names if ips & ips_of(host)]
        return by_address or [host for host in names if names[host] == name]

    def best_hosts(path: str) -> list[str]:
        try:
            layout = fs.locations(path)
        except FileNotFoundError:
            return []  # zarr stores no chunk that has only fill values.
        hosts = {each["id"]: hosts_at(each["address"], each["host"]) for each in layout["workers"]}
        cached: Counter[str] = Counter()
        for block in layout["blocks"]:
            for host in {host for worker in block["workers"] for host in hosts[worker]}:
                cached[host] += block["length"]
        return sorted(host for host in cached if cached[host] == max(cached.values()))

    return map_concurrently(best_hosts, paths, fs.concurrency)


def map_files(
    function: Callable[[str], Any],
    paths: str | Sequence[str],
    *,
    strict: bool = False,
    storage_options: StorageOptions = None,
) -> list[Delayed]:
    """Returns one delayed `function("weir:///path")` per file, placed near the file.

    Args:
        paths: A list of files, or a glob.
        strict: Never run a task on another host, even if its own is busy or gone.
    """
    fs = WeirFileSystem(**(storage_options or {}))
    files = fs.expand_path(paths) if isinstance(paths, str) else list(paths)
    tasks = []
    placement = preferred_hosts(files, storage_options=storage_options)
    prefix = _task_prefix(placement)
    for file, hosts in zip(files, placement, strict=True):
        with annotate(workers=hosts, allow_other_workers=not strict):
            key = f"{prefix}-{uuid4().hex}"
            tasks.append(delayed(function)(fs.unstrip_protocol(file), dask_key_name=key))
    return tasks


def from_zarr(url: str, *, strict: bool = False, storage_options: StorageOptions = None) -> Array:
    """Opens a zarr array like `dask.array.from_zarr`, and reads each chunk or shard near its file.

    Sets Dask's `optimization.fuse.active` to False unless you have set it, because that
    optimization discards placement. `strict` is as for `map_files`.
    """
    url = f"weir://{WeirFileSystem._strip_protocol(url)}"
    array = zarr.open_array(url, mode="r", storage_options=dict(storage_options or {}))
    chunks = normalize_chunks(array.shards or array.chunks, array.shape)
    indexes = list(product(*(range(len(sizes)) for sizes in chunks)))
    files = [f"{url}/{array.metadata.encode_chunk_key(index)}" for index in indexes]
    placement = preferred_hosts(files, storage_options=storage_options)
    if any(placement) and dask.config.get("optimization.fuse.active") is None:
        dask.config.set({"optimization.fuse.active": False})

    name = f"{_task_prefix(placement)}-{uuid4().hex}"
    source = f"open-{name}"
    keys = [(name, *index) for index in indexes]
    tasks: dict[Any, Any] = {source: DataNode(source, array)}
    for key, region in zip(keys, slices_from_chunks(chunks), strict=True):
        tasks[key] = Task(key, getitem, TaskRef(source), region)
    hosts = defaultdict(list, zip(keys, placement, strict=True))
    layer = MaterializedLayer(
        tasks, annotations={"workers": hosts.__getitem__, "allow_other_workers": not strict}
    )
    return Array(HighLevelGraph({name: layer}, {name: set()}), name, chunks, dtype=array.dtype)


def _task_prefix(placement: list[list[str]]) -> str:
    """Returns a name for read tasks that exempts them from work stealing if the load is even.

    Dask takes a task without large dependencies to be free to move, so a host that is idle for a
    moment would steal reads. Strict placement would prevent that, but hangs if a host is lost.
    """
    load: defaultdict[str, float] = defaultdict(float)
    for hosts in placement:
        for host in hosts:
            load[host] += 1 / len(hosts)
    if not load:
        return "weir-read"
    client = distributed.get_client()
    host_count = len({urlsplit(address).hostname for address in client.nthreads()})
    if max(load.values()) * host_count > _MAX_IMBALANCE * sum(load.values()):
        return "weir-read"

    # A nested function is pickled by value, so the scheduler does not need this package.
    def exempt() -> None:
        from distributed.stealing import fast_tasks

        fast_tasks.add("weir-local-read")

    client.run_on_scheduler(exempt)
    return "weir-local-read"


def _ips_of(host: str) -> set[object]:
    try:
        return {entry[4][0] for entry in socket.getaddrinfo(host, None)}
    except OSError:
        return set()
