"""The programs of the tight soak, each a thread that uses the FUSE mounts.

Usage: programs.py backlog|turns SECONDS MOUNT MOUNT DIRECTORY

Prints a JSON line for each `Change` or `Turn` (checkers.ts), and exits with 1 if a call fails. They
run outside the harness, which has no flock(2), and whose forks would flush its open files.
"""

import fcntl
import json
import os
import sys
import threading
import time
import traceback
from contextlib import contextmanager

phase, seconds, *mounts, directory = sys.argv[1:]
first, second = (f"{mount}/{directory}" for mount in mounts)
end = time.monotonic() + float(seconds)
# Too large for a batch, so that all files share one lane of the queue.
padding = b"." * 132_000 + b"\n"


@contextmanager
def recorded(kind, **fields):
    began = time.monotonic()
    yield
    record = {"kind": kind, "beganMs": began * 1000, "endedMs": time.monotonic() * 1000, **fields}
    os.write(1, json.dumps(record).encode() + b"\n")


def change(kind, name, version=0, **fields):
    return recorded(kind, key=f"{directory}/{name}", version=version, **fields)


def rounds(interval, burst=0):
    """Counts from 1 until the end. A round that is late does not shorten the next one."""
    count = 0
    while (began := time.monotonic()) < end:
        count += 1
        yield count
        if count > burst:
            time.sleep(max(0, min(end, began + interval) - time.monotonic()))


def write(path, content, by_rename=False):
    with open(f"{path}.tmp" if by_rename else path, "wb") as file:
        file.write(content)
    if by_rename:
        os.rename(f"{path}.tmp", path)


def shards():
    for i in rounds(1 / 8, burst=250):
        with change("shard", f"shards/{i}"):
            write(f"{first}/shards/{i}", padding)


def saves(name, by_rename):
    for i in rounds(2):
        with change("save", name, i):
            write(f"{second}/{name}", padding + b"%d\n" % i, by_rename)


def log(name):
    with open(f"{second}/{name}", "wb", buffering=0) as file:
        for i in rounds(1):
            with change("log", name, i):
                file.write(b"%d\n" % i)


def tables():
    markers = ["_SUCCESS", "_delta_log/0.json", "metadata/1.metadata.json"]
    for i in rounds(5):
        tree, marker = f"tables/{i}/", markers[i % 3]
        os.makedirs(os.path.dirname(f"{second}/{tree}{marker}"))
        os.mkdir(f"{second}/{tree}day=1")
        for name, by_rename in (("a", False), ("day=1/b", True)):
            with change("data", tree + name):
                write(f"{second}/{tree}{name}", padding, by_rename)
        with change("marker", tree + marker, tree=f"{directory}/{tree}"):
            write(f"{second}/{tree}{marker}", b"{}", by_rename=i % 2 == 0)


def locker(kind, client, place):
    lock = fcntl.flock if kind == "flock" else fcntl.lockf
    with open(f"{place}/{kind}", "r+b") as file:
        for _ in rounds(0):
            with recorded(kind, client=client):
                lock(file, fcntl.LOCK_EX)
            time.sleep(0.3)
            lock(file, fcntl.LOCK_UN)


def steady_appender():
    with open(f"{first}/append", "ab", buffering=0) as file:
        for _ in rounds(0.05):
            with recorded("append", client="steady"):
                file.write(b"steady\n")


def occasional_appender():
    for _ in rounds(3):
        with recorded("append", client="occasional"), open(f"{second}/append", "ab") as file:
            file.write(b"occasional\n")


def fail(failure):
    traceback.print_exception(failure.exc_type, failure.exc_value, failure.exc_traceback)
    os._exit(1)


programs = {
    "backlog": [
        (shards,),
        (saves, "live/in-place", False),
        (saves, "live/renamed", True),
        (log, "live/new.log"),
        (log, "live/redirected.log"),
        (tables,),
    ],
    "turns": [
        (locker, "flock", "a", first),
        (locker, "flock", "b", first),
        (locker, "flock", "c", second),
        # The threads of a process share its fcntl locks on one mount.
        (locker, "fcntl", "a", first),
        (locker, "fcntl", "b", second),
        (steady_appender,),
        (occasional_appender,),
    ],
}
threading.excepthook = fail
threads = [threading.Thread(target=target, args=args) for target, *args in programs[phase]]
for thread in threads:
    thread.start()
for thread in threads:
    thread.join()
