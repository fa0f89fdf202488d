"""Checks `weir.torch` with real loaders, in the Weir directory that the argument names."""

import sys
import threading
import unittest

from torch.utils.data import BatchSampler, DataLoader, DistributedSampler

from weir import WeirFileSystem
from weir.torch import FileDataset, PrefetchSampler


class Recording(WeirFileSystem):
    prefetched = []

    def prefetch(self, paths):
        paths = list(paths)
        assert super().prefetch(paths) == {}
        self.prefetched += paths
        return {}

    def cat_file(self, *arguments, **options):
        raise AssertionError("a file was read by itself")


def check_rank(files, rank, method):
    order = DistributedSampler(files, num_replicas=2, rank=rank)
    inner = BatchSampler(order, 4, drop_last=False) if rank else order
    sampler = PrefetchSampler(inner, files.paths, window=16, fs=files.fs)
    options = {"batch_sampler": sampler} if rank else {"sampler": sampler, "batch_size": 4}
    loader = DataLoader(
        files, num_workers=2, persistent_workers=True, multiprocessing_context=method, **options
    )
    assert len(loader) == 6
    for epoch in (1, 2):
        files.fs.prefetched.clear()
        sampler.set_epoch(epoch)
        assert order.epoch == epoch
        assert [int(data) for batch in loader for data in batch] == list(order)
        for thread in threading.enumerate():
            if thread.name == "weir-prefetch":
                thread.join()
        assert sorted(files.fs.prefetched) == sorted(files.paths[index] for index in order)
    return loader


if __name__ == "__main__":
    files = FileDataset([f"{sys.argv[1]}/{index}" for index in range(48)], fs=Recording())
    files.fs.pipe({path: b"%d" % index for index, path in enumerate(files.paths)})
    check_rank(files, 0, "spawn")
    loader = check_rank(files, 1, "fork")
    with unittest.TestCase().assertRaisesRegex(RuntimeError, "FileNotFoundError"):
        list(DataLoader(FileDataset([f"{sys.argv[1]}/none"]), num_workers=1))
    # An abandoned epoch affects neither the next one nor the exit.
    assert next(iter(loader)) == list(loader)[0] == next(iter(loader))
