"""host-loader.py PATTERN DIRECTORY: reads a model's shards, and prints the seconds and a checksum.

`scan` reads them with read(2). With `ranks`, four processes map them, and each copies its quarter
of every tensor. The real loaders are not used, because eight would need more CPUs than Weir.
"""

import mmap
import multiprocessing
import sys
import time
from pathlib import Path

RANKS, TENSOR_BYTES, SAMPLE_BYTES = 4, 4 << 20, 4096


def scan(path):
    buffer, total = bytearray(1 << 20), 0
    with path.open("rb", buffering=0) as file:
        while length := file.readinto(buffer):
            total += sum(buffer[:length:SAMPLE_BYTES])
    return total


def slices(paths, rank):
    total, part = 0, TENSOR_BYTES // RANKS
    for path in paths:
        with path.open("rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as shard:
            for start in range(rank * part, len(shard), TENSOR_BYTES):
                total += sum(shard[start : start + part][::SAMPLE_BYTES])
    return total


def main(pattern, directory):
    paths = sorted(Path(directory).iterdir())
    with multiprocessing.get_context("fork").Pool(RANKS) as pool:
        began = time.monotonic()
        if pattern == "scan":
            total = sum(map(scan, paths))
        else:
            total = sum(pool.starmap(slices, [(paths, rank) for rank in range(RANKS)], 1))
        print(time.monotonic() - began, total)


if __name__ == "__main__":
    main(*sys.argv[1:])
