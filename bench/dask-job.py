"""The measurements of `bench dask`: the total spectrum of a pixels × pixels × mass bins cube.

Each round mounts the bucket again, so a cold read finds neither data nor metadata in Weir. The
first round is a warm-up. Settings arrive as JSON on standard input; see dask.ts.
"""

import json
import sys
from collections import defaultdict
from statistics import median
from time import perf_counter
from uuid import uuid4

import dask.array as da
import numpy as np
import s3fs
import zarr
from dask.system import CPU_COUNT
from weir.testing import EphemeralCluster

ROUNDS = 5
SHAPE, CHUNKS = (256, 256, 2048), (32, 32, 2048)
COMPRESSORS = {"zstd": "auto", "raw": None}
SETUP = f"256 MiB in 4 MiB chunks, {CPU_COUNT} threads, median of {ROUNDS}"

settings = json.load(sys.stdin)
cube = np.random.default_rng(1).integers(0, 256, SHAPE, "uint16")
spectrum = cube.sum(axis=(0, 1))


def s3fs_options(server):
    return dict(
        endpoint_url=server["endpoint"], key=server["accessKey"], secret=server["secretKey"]
    )


def rate(url, options):
    start = perf_counter()
    array = zarr.open_array(url, mode="r", storage_options=options)
    result = da.from_zarr(array).sum(axis=(0, 1)).compute()
    seconds = perf_counter() - start
    np.testing.assert_array_equal(result, spectrum)
    return cube.nbytes / 1e6 / seconds


def measure(cluster, server, uri, local):
    weir = {"endpoint": cluster.endpoint, "token": cluster.token}
    rates = defaultdict(list)
    for number in range(ROUNDS + 1):
        path = f"/{uuid4().hex}"
        cluster.client.request(
            "POST", "/mounts", json={"path": path, "uri": uri, "options": server}
        )
        peers = [("s3fs", uri, s3fs_options(server)), ("disk", local, None)]
        ours = [
            ("cold", f"weir://{path}", weir),
            ("cached", f"weir://{path}", weir),
            ("cached-rest", f"weir://{path}", {**weir, "mount": False}),
            ("mount", f"{cluster.mount_point}{path}", None),
            ("mount-again", f"{cluster.mount_point}{path}", None),
        ]
        for name, url, options in peers + ours if number % 2 else ours + peers:
            rates[name].append(rate(url, options))
        cluster.cli("fs", "free", path)
        cluster.client.request("DELETE", "/mounts", params={"path": path})
    return {name: median(values[1:]) for name, values in rates.items()}


results = []
s3 = s3fs.S3FileSystem(**s3fs_options(settings["servers"]["near"]))
bucket = f"weir-bench-{uuid4().hex}"
s3.mkdir(bucket)
try:
    with EphemeralCluster(fuse=True) as cluster:
        for codec in settings["codecs"]:
            local, uri = f"{settings['directory']}/{codec}", f"s3://{bucket}/{codec}"
            zarr.create_array(local, data=cube, chunks=CHUNKS, compressors=COMPRESSORS[codec])
            s3.put(local, uri, recursive=True, batch_size=4)
            for name, server in settings["servers"].items():
                rates = measure(cluster, server, uri, local)
                results.append({"server": name, "codec": codec, "setup": SETUP, "rates": rates})
finally:
    for key in s3.find(bucket):
        s3.rm_file(key)
    s3.rmdir(bucket)
json.dump(results, sys.stdout)
