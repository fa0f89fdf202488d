"""Reads ranges of a synthetic bucket with several threads, and checks every byte.

Standard input holds the JSON of a `Pass` (pass.ts) with [key, file, offset, length] for each read.
Files are read with Python's buffered `open`, which reads at least `st_blksize` bytes at a time.
Prints the number of completed reads, which are the first ones, and their duration.
"""

import hashlib
import http.client
import json
import os
import sys
import threading
import time
from array import array
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

UNIT, MIB = 4096, 1 << 20
FILLER = hashlib.shake_128().digest(UNIT)
job = json.load(sys.stdin)
url = urlsplit(job["root"])
remaining, lock = iter(job["reads"]), threading.Lock()


def content(file, offset, length):
    first, count = offset // UNIT, -(-(offset % UNIT + length) // UNIT)
    expected = bytearray(FILLER) * count
    with memoryview(expected).cast("I") as words:
        words[0 :: UNIT // 4] = array("I", [file]) * count
        words[1 :: UNIT // 4] = array("I", range(first, first + count))
    del expected[offset % UNIT + length :], expected[: offset % UNIT]
    return expected


def verify(stream, file, offset, length):
    for at in range(offset, offset + length, MIB):
        wanted = min(MIB, offset + length - at)
        if content(file, at, wanted) != stream.read(wanted):
            raise ValueError(f"wrong bytes in file {file} at {at}")


def take():
    with lock:
        return next(remaining, None) if time.monotonic() < deadline else None


def read_all(_):
    connection = url.scheme and http.client.HTTPConnection(url.netloc)
    count = 0
    for key, file, offset, length in iter(take, None):
        if connection:
            headers = {"Range": f"bytes={offset}-{offset + length - 1}"}
            connection.request("GET", f"{url.path}/{key}", headers=headers)
            verify(connection.getresponse(), file, offset, length)
        else:
            with open(f"{job['root']}/{key}", "rb") as stream:
                stream.seek(offset)
                verify(stream, file, offset, length)
                # Otherwise the kernel's page cache would serve the next pass. Dropping the whole
                # file can take the last pages of another thread's read. The kernel then sees cached
                # pages before a miss, and reads past the range (page_cache_sync_ra).
                os.posix_fadvise(stream.fileno(), offset, length, os.POSIX_FADV_DONTNEED)
        count += 1
    return count


if job.get("uid", 0) != 0:
    os.setgroups([])
    os.setgid(job["uid"])
    os.setuid(job["uid"])
began = time.monotonic()
deadline = began + job.get("maxSeconds", float("inf"))
with ThreadPoolExecutor(job["readers"]) as pool:
    completed = sum(pool.map(read_all, range(job["readers"])))
json.dump({"count": completed, "seconds": time.monotonic() - began}, sys.stdout)
