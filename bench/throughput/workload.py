"""Writes or reads large files with one thread each, or reads one at random with eight.

The argument is the JSON of a `Job` (workload.ts). Prints the duration and the number of bytes, and
keeps the files open until standard input ends. As in the synthetic bucket, every 4 KiB start with
the file's number and their own.
"""

import hashlib
import json
import os
import random
import sys
import time
from array import array
from concurrent.futures import ThreadPoolExecutor

UNIT, MIB, RANDOM_READS, THREADS = 4096, 1 << 20, 10_000, 8
job = json.loads(sys.argv[1])
size, opened = job["fileBytes"], []
# Written data must not be compressible, because SeaweedFS would compress it.
period = UNIT if job.get("isFromBucket") else MIB
FILLER = hashlib.shake_128().digest(period) * (MIB // period)


def stamp(file, offset):
    return (offset // UNIT << 32 | file).to_bytes(8, "little")


def restamp(block, file, offset):
    first, end = offset // UNIT << 32 | file, (offset + MIB) // UNIT << 32
    memoryview(block).cast("Q")[:: UNIT // 8] = array("Q", range(first, end, 1 << 32))
    return block


def hold(path, mode):
    opened.append(stream := open(path, mode, buffering=0))
    return stream


def write(file, path):
    stream, block = hold(path, "xb"), bytearray(FILLER)
    for at in range(0, size, MIB):
        assert stream.write(restamp(block, file, at)) == MIB, f"short write to {path}"
    os.fsync(stream.fileno())
    return size


def read(file, path):
    stream, block, expected = hold(path, "rb"), bytearray(MIB), bytearray(FILLER)
    for at in range(0, size, MIB):
        assert stream.readinto(block) == MIB, f"short read of {path}"
        if job.get("checksEndsOnly"):
            is_right = all(block[i : i + 8] == stamp(file, at + i) for i in (0, MIB - UNIT))
        else:
            is_right = block == restamp(expected, file, at)
        assert is_right, f"wrong bytes in {path} at {at}"
    return size


def read_at_random(file, path):
    descriptor = hold(path, "rb").fileno()
    offsets = random.sample(range(0, size, UNIT), min(RANDOM_READS, size // UNIT // 10))

    def read_share(thread):
        for at in offsets[thread::THREADS]:
            expected = stamp(file, at) + FILLER[at % MIB + 8 : at % MIB + UNIT]
            assert os.pread(descriptor, UNIT, at) == expected, f"wrong bytes in {path} at {at}"

    with ThreadPoolExecutor(THREADS) as readers:
        list(readers.map(read_share, range(THREADS)))
    return len(offsets) * UNIT


action, paths = (
    {"write": write, "read": read, "random": read_at_random}[job["action"]],
    job["paths"],
)
began = time.monotonic()
with ThreadPoolExecutor(len(paths)) as pool:
    moved = sum(pool.map(action, range(len(paths)), paths))
print(json.dumps({"seconds": time.monotonic() - began, "bytes": moved}), flush=True)
sys.stdin.read()
for each in opened:
    if not job.get("keepsPages"):
        os.posix_fadvise(each.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    each.close()
