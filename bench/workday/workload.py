"""Runs one real program on any file system, and prints its wall time and the machine's CPU time.

  workload.py CASE DIR full|small

Run it with the Python of install.sh. The cases from import to remove work on the tree that `copy`
leaves.
"""

import json
import os
import sqlite3
import subprocess
import sys
import sysconfig
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

# The package that is copied, its part for git and rsync, and the wheel that pip installs.
SAMPLES = {"full": ("pandas", "core", "pip"), "small": ("dateutil", "tz", "six")}

case, root, (package, part, wheel) = sys.argv[1], Path(sys.argv[2]), SAMPLES[sys.argv[3]]
source = Path(sysconfig.get_path("purelib")) / package
packages = root / "team/project/env/lib/python3/site-packages"
repository = packages / package / part
source_names = len(list(source.rglob("*")))
shrink = 10 if sys.argv[3] == "small" else 1


def machine_seconds():
    user, nice, kernel, _, _, irq, softirq = map(int, open("/proc/stat").readline().split()[1:8])
    return (user + nice + kernel + irq + softirq) / os.sysconf("SC_CLK_TCK")


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def write(*command, **options):
    """Runs a program that changes files, and waits for the commits that a mount has deferred."""
    run(*command, **options)
    run("sync", root)


def import_package():
    script = f"import {package}.{part}; print({package}.__file__)"
    assert str(packages) in run(sys.executable, "-c", script, env={"PYTHONPATH": packages})


def stat():
    path = str(repository / "__init__.py")
    for _ in range(5000):
        os.stat(path)


def walk():
    assert len([path.stat() for path in packages.rglob("*")]) > source_names


def git_commit():
    write(
        "sh",
        "-ec",
        "git init -q; git add .; git -c user.name=a -c user.email=a@b commit -qm a",
        cwd=repository,
    )


def git_status():
    for _ in range(5):
        assert not run("git", "status", "--short", cwd=repository)


def pip_install():
    write(
        sys.executable,
        "-m",
        "pip",
        "install",
        "--ignore-installed",
        "--no-index",
        "--no-cache-dir",
        "--find-links",
        f"{sys.prefix}/wheels",
        "--prefix",
        root / "installed",
        wheel,
    )


def chunks():
    """Makes the calls of zarr's LocalStore, for an array with 100 chunks in each row."""
    data = os.urandom(256 * 1024)

    def store(index):
        path = root / f"array/c/{index // 100}/{index % 100}"
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_suffix(f".{uuid.uuid4().hex}.partial")
        partial.write_bytes(data)
        partial.replace(path)

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(store, range(1000 // shrink)))
    run("sync", root)


def append():
    for step in range(500 // shrink):
        with open(root / "train.log", "a") as log:
            log.write(f"step {step} loss {1 / (step + 1):.6f}\n")
    run("sync", root)


def transactions():
    database = sqlite3.connect(root / "runs.db", isolation_level=None)
    database.execute("create table steps (step integer primary key, loss real)")
    for step in range(100 // shrink):
        database.execute("insert into steps values (?, ?)", (step, 1 / (step + 1)))
    database.close()
    run("sync", root)


CASES = {
    "copy": lambda: write("cp", "-a", source, packages),
    "import": import_package,
    "import-again": import_package,
    "stat": stat,
    "walk": walk,
    "git-commit": git_commit,
    "git-status": git_status,
    "walk-aged": walk,
    "remove": lambda: write("rm", "-rf", root / "team"),
    "rsync": lambda: write("rsync", "-a", source / part, root / "synced"),
    "pip-install": pip_install,
    "chunks": chunks,
    "append": append,
    "sqlite": transactions,
}

if case == "copy":
    packages.mkdir(parents=True)
cpu, began = machine_seconds(), time.monotonic()
CASES[case]()
print(
    json.dumps(
        {
            "seconds": round(time.monotonic() - began, 4),
            "cpuSeconds": round(machine_seconds() - cpu, 2),
        }
    )
)
