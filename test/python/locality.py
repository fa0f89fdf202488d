"""Counts local and remote bytes of a Dask job with and without weir.dask. See two-hosts.ts."""

import json
import random
import re
import socket
import subprocess
import sys
import time
from urllib.request import urlopen

import dask
import dask.array as da
import fsspec
import numpy as np
import weir.dask
import zarr
from distributed import Client, LocalCluster

URL = "weir://cube"
CHUNKS, CHUNK_BYTES = 128, 2**19
TOTAL_BYTES = CHUNKS * CHUNK_BYTES


def write_chunk(index):
    options = {"write_replicas": 1, "write_type": "MUST_CACHE"}
    zarr.open_array(URL, mode="r+", storage_options=options)[index] = index + 1


def sum_file(url):
    # The faster host becomes idle, and must not steal the remaining reads.
    time.sleep(0.1 if socket.gethostname() == "host-1" else 0)
    with fsspec.open(url) as file:
        return np.frombuffer(file.read(), "uint8").sum()


def streamed_bytes():
    """Bytes that this host's worker sent over the network. Local reads bypass it."""
    metrics = urlopen("http://127.0.0.1:19310/metrics").read().decode()
    return int(re.search(r"^weir_worker_streamed_bytes_total\S* (\d+)", metrics, re.M)[1])


def local_share(name, total):
    before = sum(client.run(streamed_bytes).values())
    assert total.compute() == CHUNK_BYTES * sum(range(1, CHUNKS + 1))
    remote = sum(client.run(streamed_bytes).values()) - before
    local = TOTAL_BYTES - remote
    print(f"{name:28} {local:11,} local, {remote:11,} remote: {local / TOTAL_BYTES:.0%} local")
    return local / TOTAL_BYTES


hub, hosts = sys.argv[1], json.loads(sys.argv[2])
with (
    LocalCluster(n_workers=0, host=hub, dashboard_address=None) as cluster,
    Client(cluster) as client,
):
    workers = [
        subprocess.Popen(
            [*host["command"], "env", "DASK_LOGGING__DISTRIBUTED=error", "dask", "worker"]
            + [cluster.scheduler_address, "--host", host["address"]]
            + ["--nthreads=2", "--no-nanny", "--no-dashboard"]
        )
        for host in hosts
    ]
    client.wait_for_workers(len(hosts), timeout=120)
    shape, chunks = (CHUNKS, CHUNK_BYTES), (1, CHUNK_BYTES)
    zarr.create_array(URL, shape=shape, chunks=chunks, dtype="uint8", compressors=None)
    owners = [host["address"] for host in hosts] * (CHUNKS // len(hosts))
    random.Random(1).shuffle(owners)
    client.gather([client.submit(write_chunk, i, workers=owner) for i, owner in enumerate(owners)])
    files = [f"{URL}/c/{index}/0" for index in range(CHUNKS)]
    assert weir.dask.preferred_hosts([*files, "/none"]) == [[owner] for owner in owners] + [[]]

    assert local_share("dask.array.from_zarr", da.from_zarr(URL).sum()) < 0.75
    for strict in (False, True):
        array = weir.dask.from_zarr(URL, strict=strict)
        assert local_share(f"from_zarr, {strict=}", (array * 1).sum()) >= 0.9
        sums = weir.dask.map_files(sum_file, files, strict=strict)
        assert local_share(f"map_files, {strict=}", dask.delayed(sum)(sums)) >= 0.9

    sums = weir.dask.map_files(sum_file, "/chunks/*")
    assert local_share("map_files of a data set", dask.delayed(sum)(sums)) >= 0.9

    total = weir.dask.from_zarr(URL).sum()
    workers[0].kill()
    workers[0].wait()
    assert total.compute() == CHUNK_BYTES * sum(range(1, CHUNKS + 1))
    workers[1].kill()
