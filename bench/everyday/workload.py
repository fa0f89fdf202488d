#!/usr/bin/env python3
"""Everyday file work on any mounted file system, so that several can be compared in one run.

  workload.py dataset DIR    make the training set: 3,000 files of 100 kB in 30 directories
  workload.py epoch DIR      list the training set, then read and check it in random order
                             with 4 processes
  workload.py create DIR     create small files with 8 processes
  workload.py large DIR      write and fsync one large file
  workload.py read DIR       read the file that `large` left

The variables SAMPLES and SAMPLE_BYTES change the size of the training set.
Each figure is one JSON line. `cpuMs` is the CPU time of the whole machine per unit, so run it
on a quiet one. Caches are the caller's business: remount between two calls to measure without the
client's.
"""

import json
import multiprocessing
import os
import random
import sys
import time
import zlib
from contextlib import contextmanager

MIB = 1 << 20
CREATES, LARGE_MIB = 2000, 512
SAMPLES = int(os.environ.get("SAMPLES", 3000))
SAMPLE_BYTES = int(os.environ.get("SAMPLE_BYTES", 100_000))
DIRECTORIES = SAMPLES // 100


def busy_ms():
    user, nice, system, _, _, irq, softirq = map(int, open("/proc/stat").readline().split()[1:8])
    return (user + nice + system + irq + softirq) * 1000 / os.sysconf("SC_CLK_TCK")


@contextmanager
def figure(name, count, unit="files/s"):
    cpu, start = busy_ms(), time.monotonic()
    yield
    rate, cost = count / (time.monotonic() - start), (busy_ms() - cpu) / count
    print(
        json.dumps(
            {"figure": name, "value": round(rate, 1), "unit": unit, "cpuMs": round(cost, 3)}
        ),
        flush=True,
    )


def put(path, data=b"x" * 4096):
    with open(path, "wb", buffering=0) as file:
        file.write(data)


def check(path):
    with open(path, "rb", buffering=0) as file:
        assert path.endswith(f"{zlib.crc32(file.read()):08x}.jpg"), f"wrong bytes in {path}"


def files_below(root):
    return [os.path.join(parent, name) for parent, _, names in os.walk(root) for name in names]


def sync_directory(path):
    descriptor = os.open(path, os.O_RDONLY)
    os.fsync(descriptor)
    os.close(descriptor)


def dataset(root):
    for index in range(SAMPLES):
        data = os.urandom(SAMPLE_BYTES)
        os.makedirs(f"{root}/{index % DIRECTORIES}", exist_ok=True)
        put(f"{root}/{index % DIRECTORIES}/{index}-{zlib.crc32(data):08x}.jpg", data)


def epoch(root):
    with multiprocessing.Pool(4) as pool, figure("epoch", SAMPLES):
        paths = files_below(root)
        assert len(paths) == SAMPLES, f"{len(paths)} files instead of {SAMPLES}"
        random.shuffle(paths)
        pool.map(check, paths, 16)


def create(root):
    os.makedirs(root)
    with multiprocessing.Pool(8) as pool, figure("create", CREATES):
        pool.map(put, [f"{root}/{index}" for index in range(CREATES)], 10)
        sync_directory(root)


def large(root):
    os.makedirs(root)
    chunk = os.urandom(MIB)
    with (
        figure("large-write", LARGE_MIB, "MiB/s"),
        open(f"{root}/large", "wb", buffering=0) as file,
    ):
        for _ in range(LARGE_MIB):
            file.write(chunk)
        os.fsync(file.fileno())


def read(root):
    buffer = bytearray(MIB)
    with figure("large-read", LARGE_MIB, "MiB/s"), open(f"{root}/large", "rb", buffering=0) as file:
        assert sum(iter(lambda: file.readinto(buffer), 0)) == LARGE_MIB * MIB


if __name__ == "__main__":
    # Workers from the default fork server would still be starting during the measurement.
    multiprocessing.set_start_method("fork")
    verbs = {verb.__name__: verb for verb in (dataset, epoch, create, large, read)}
    if len(sys.argv) != 3 or sys.argv[1] not in verbs:
        sys.exit(__doc__)
    verbs[sys.argv[1]](sys.argv[2])
