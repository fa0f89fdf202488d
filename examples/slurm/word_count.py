"""Writes text files on a Dask cluster, and counts their words. Submit it with dask.sbatch."""

import os
import socket
from collections import Counter
from pathlib import Path

from distributed import Client

MOUNT = Path(os.environ["WEIR_MOUNT"])


def write(number):
    path = MOUNT / "texts" / f"{number}.txt"
    path.parent.mkdir(exist_ok=True)
    path.write_text("to be or not to be\n" * 10_000)
    return path


def count(path):
    return socket.gethostname(), Counter(path.read_text().split())


with Client(scheduler_file=os.environ["DASK_SCHEDULER_FILE"]) as client:
    client.wait_for_workers(int(os.environ["SLURM_JOB_NUM_NODES"]))
    paths = client.gather(client.map(write, range(16)))
    nodes, counts = zip(*client.gather(client.map(count, paths)), strict=True)

total = sum(counts, Counter())
(MOUNT / "counts.txt").write_text("".join(f"{word} {n}\n" for word, n in sorted(total.items())))
print(f"Counted {total.total()} words on {', '.join(sorted(set(nodes)))}")
