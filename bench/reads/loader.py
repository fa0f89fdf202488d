"""One epoch of a PyTorch `DataLoader` over files of a synthetic bucket. Prints its seconds.

Settings arrive as JSON on standard input; see loader.ts. The time includes starting the workers.
"""

import http.client
import json
import struct
import sys
from time import perf_counter
from urllib.parse import urlsplit

from torch.utils.data import DataLoader, RandomSampler
from weir.torch import FileDataset, PrefetchSampler

job = json.load(sys.stdin)
paths = [f"{job['root']}/{key}" for key in job["keys"]]


def checked(data, index):
    """Compares the size and the stamp of every 4 KiB."""
    assert len(data) == job["fileBytes"]
    for unit, at in enumerate(range(0, len(data), 4096)):
        assert struct.unpack_from("<II", data, at) == (job["files"][index], unit)
    return index


class Plain:
    connection = None

    def __getitem__(self, index):
        url = urlsplit(paths[index])
        self.connection = self.connection or http.client.HTTPConnection(url.netloc)
        self.connection.request("GET", url.path)
        return checked(self.connection.getresponse().read(), index)


class Mounted:
    def __getitem__(self, index):
        with open(paths[index], "rb") as file:
            return checked(file.read(), index)


class Batched(FileDataset):
    decode = staticmethod(checked)


began = perf_counter()
way, _, prefetches = job["way"].partition("-")
dataset = {"plain": Plain, "mount": Mounted, "batch": lambda: Batched(paths)}[way]()
sampler = PrefetchSampler(RandomSampler(paths), paths) if prefetches else RandomSampler(paths)
# With Python's default start method, each worker would run this script again.
workers = {"num_workers": job["workers"], "multiprocessing_context": "fork"}
loader = DataLoader(dataset, job["batchSize"], sampler=sampler, **workers)
assert sorted(index for batch in loader for index in batch.tolist()) == list(range(len(paths)))
print(perf_counter() - began)
