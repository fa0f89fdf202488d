"""What a GPU server asks of its storage. The argument is the JSON of a `Job` (workload.ts).

Prints the duration, the bytes and the files. The files that it reads are those of the synthetic
bucket: every 4 KiB start with the file's number and their own.
"""

import json
import mmap
import multiprocessing
import os
import random
import struct
import sys
import time
from pathlib import Path

MIB, UNIT, TENSOR_MIB, CREATES = 1 << 20, 4096, 32, 400
job = json.loads(sys.argv[1])
root, ranks, shard_mib = job["root"], job["ranks"], job["shardMib"]
NOISE = random.Random(1).randbytes(MIB)


def path_of(file):
    return f"{root}/d{file // job['perDirectory']:07}/f{file:09}"


def open_file(file):
    if not root.startswith("weir://"):
        return open(path_of(file), "rb", buffering=0)
    import fsspec  # Only its environment has it.

    return fsspec.open(path_of(file), "rb").open()


def check(data, file, offset):
    assert struct.unpack_from("<II", data) == (file, offset // UNIT), f"wrong bytes in {file}"


def read_shard(file, first=0, count=shard_mib):
    chunk = bytearray(MIB)
    with open_file(file) as stream:
        stream.seek(first * MIB)
        for number in range(first, first + count):
            assert stream.readinto(chunk) == MIB, f"short read of {file}"
            check(chunk, file, number * MIB)
    return count * MIB, 1


def map_shard(file):
    """Copies tensors out of a mapping, not in the file's order, as a safetensors loader does."""
    starts = list(range(0, shard_mib * MIB, TENSOR_MIB * MIB))
    random.Random(2).shuffle(starts)
    tensor = memoryview(bytearray(TENSOR_MIB * MIB))
    with (
        open_file(file) as stream,
        mmap.mmap(stream.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ) as mapping,
        memoryview(mapping) as view,
    ):
        for start in starts:
            length = min(len(tensor), len(view) - start)
            tensor[:length] = view[start : start + length]
            check(tensor, file, start)
    return shard_mib * MIB, 1


def read_images(reader, readers):
    order = list(range(job["images"]))
    random.Random(3).shuffle(order)
    own = order[reader::readers]
    for file in own:
        with open_file(file) as stream:
            data = stream.read()
        assert len(data) == job["imageBytes"], f"short read of {file}"
        check(data, file, 0)
    return len(own) * job["imageBytes"], len(own)


def save_shard(rank):
    path = Path(root, f"rank-{rank}")
    with open(f"{path}.tmp", "wb", buffering=0) as stream:
        for _ in range(shard_mib):
            assert stream.write(NOISE) == MIB, f"short write to {path}"
        os.fsync(stream.fileno())
    os.rename(f"{path}.tmp", path)
    return shard_mib * MIB, 1


def create_images(rank):
    directory = Path(root, f"class-{rank}")
    directory.mkdir()
    for number in range(CREATES):
        (directory / f"{number}.jpg").write_bytes(NOISE[number : number + job["imageBytes"]])
    return CREATES * job["imageBytes"], CREATES


def forget(rank):
    """Drops the mount's page cache, but not that of the files in which a system caches its data."""
    for path in sorted(Path(root).glob("*/*"))[rank::ranks]:
        with open(path, "rb") as stream:
            os.posix_fadvise(stream.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    return 0, 0


def call(function, *arguments):
    return function(*arguments)


part = shard_mib // ranks
calls = {
    "streams": [(read_shard, rank) for rank in range(ranks)],
    "stream": [(read_shard, ranks)],
    "shared": [(read_shard, ranks + 1, rank * part, part) for rank in range(ranks)],
    "mapped": [(map_shard, ranks + 2)],
    "epoch": [(read_images, reader, 2 * ranks) for reader in range(2 * ranks)],
    "save": [(save_shard, 0)],
    "saves": [(save_shard, rank) for rank in range(ranks)],
    "creates": [(create_images, rank) for rank in range(ranks)],
    "forget": [(forget, rank) for rank in range(ranks)],
}[job["case"]]
if root.startswith("weir://"):
    import weir  # noqa: F401 - Each process would import it while the clock runs.
with multiprocessing.get_context("fork").Pool(len(calls)) as pool:
    began = time.monotonic()
    sizes, counts = zip(*pool.starmap(call, calls, 1), strict=True)
    seconds = time.monotonic() - began
print(json.dumps({"seconds": seconds, "bytes": sum(sizes), "files": sum(counts)}))
