"""examples/tests/loaders.py tests the same classes with PyTorch."""

import json
import os
import pickle
import threading
from itertools import count, islice

import numpy as np
import pytest

from weir import WeirFileSystem
from weir.torch import FileDataset, PrefetchSampler

PATHS = [f"/samples/{index}" for index in range(8)]


@pytest.fixture(scope="module", autouse=True)
def samples(weir_cluster):
    WeirFileSystem().pipe({path: path.encode() for path in PATHS})


def settle():
    for thread in threading.enumerate():
        if thread.name == "weir-prefetch":
            thread.join(60)
            assert not thread.is_alive()


def prefetched(sent):
    settle()
    bodies = [json.loads(each["body"]) for _, route, each in sent if route == "/files/prefetch"]
    return sorted(path for body in bodies for path in body["paths"])


@pytest.mark.parametrize(
    "order", [[5, 1, 3], [[5, 1], [], [3]], [(5, 1), range(3, 4)], np.array([[5], [1], [3]])]
)
@pytest.mark.parametrize("window", [1, 1024])
def test_yields_the_samplers_items_and_prefetches_only_those(order, window, sent, caplog):
    sampler = pickle.loads(pickle.dumps(PrefetchSampler(order, PATHS, window=window)))
    assert (len(sampler), list(sampler)) == (len(order), list(order))
    assert prefetched(sent) == PATHS[1:6:2]
    assert caplog.messages == []


def test_accepts_urls_mount_paths_and_several_files_per_sample(weir_cluster, sent):
    def paths(key):
        return f"weir:/{PATHS[key[0]]}", weir_cluster.mount_point / PATHS[key[1]][1:]

    list(PrefetchSampler([(0, 1), (2, 3)], paths, fs=WeirFileSystem()))
    assert prefetched(sent) == PATHS[:4]
    assert len(sent) == 2


def mount_files(client, directory, contents):
    """Mounts a new UFS with these files, and returns their paths in Weir."""
    for index, data in enumerate(contents):
        (directory / str(index)).write_bytes(data)
    top = f"/{directory.name}"
    client.request("POST", "/mounts", json={"path": top, "uri": directory.as_uri()})
    return [f"{top}/{index}" for index in range(len(contents))]


def test_a_mount_prefetches_without_a_gateway(weir_cluster, tmp_path, sent, caplog):
    names = mount_files(weir_cluster.client, tmp_path, [b"a", b"b"])
    first, second = (weir_cluster.mount_point / name[1:] for name in names)
    link = weir_cluster.mount_point / "samples" / "link"
    link.symlink_to(second)
    sent.clear()
    list(PrefetchSampler(range(3), [link, first.with_name("none"), first]))
    settle()
    assert sent == []
    assert ["FileNotFoundError" in each for each in caplog.messages] == [True]
    for each in tmp_path.iterdir():
        each.unlink()
    assert (first.read_bytes(), second.read_bytes()) == (b"a", b"b")


def test_a_linked_directory_costs_no_lookup_per_file(weir_cluster, tmp_path, monkeypatch):
    mount_files(weir_cluster.client, tmp_path, [b"a"] * 3)
    link = weir_cluster.mount_point / "samples" / "latest"
    link.symlink_to(f"../{tmp_path.name}")
    seen, lstat = [], os.lstat
    with monkeypatch.context() as patch:
        patch.setattr(os, "lstat", lambda path: seen.append(os.path.basename(path)) or lstat(path))
        list(PrefetchSampler(range(3), [link / name for name in "012"]))
        settle()
    assert {"latest", *"012"} & set(seen) == {"latest", "0"}
    (tmp_path / "2").unlink()
    assert (link / "2").read_bytes() == b"a"


@pytest.mark.parametrize("option", ["ro", "transport=native"])
def test_prefetches_for_other_kinds_of_mount(weir_cluster, tmp_path, option, sent, caplog):
    names = mount_files(weir_cluster.client, tmp_path, [b"a"])
    directory = tmp_path.with_suffix(".mnt")
    directory.mkdir()
    weir_cluster.cli("fuse", "mount", str(directory), "-o", option)
    try:
        path = directory / names[0][1:]
        list(PrefetchSampler([0], [path]))
        assert (prefetched(sent), caplog.messages) == ([] if option == "ro" else names, [])
        (tmp_path / "0").unlink()
        assert path.read_bytes() == b"a"
    finally:
        weir_cluster.cli("fuse", "unmount", str(directory))


def test_prefetches_more_data_than_the_cache_holds(volatile_cluster, tmp_path, monkeypatch):
    contents = [bytes([index]) * 2**19 for index in range(192)]
    paths = mount_files(volatile_cluster.client, tmp_path, contents)
    fs = WeirFileSystem(token=volatile_cluster.token, config=volatile_cluster.config)
    ready, prefetch = {path: threading.Event() for path in paths}, fs.prefetch

    def reported(names):
        errors = prefetch(names := list(names))
        for name in names:
            ready[name].set()
        return errors

    monkeypatch.setattr(fs, "prefetch", reported)
    dataset = FileDataset(paths, fs=fs)
    for batch in PrefetchSampler(np.arange(192).reshape(-1, 8), paths, window=32, fs=fs):
        # Only prefetched bytes can satisfy the read.
        for index in batch:
            assert ready[paths[index]].wait(60)
            (tmp_path / str(index)).unlink()
        assert dataset.__getitems__(batch) == [contents[index] for index in batch]
    tiers = fs.client.request("GET", "/cluster")["capacity"]
    assert sum(map(len, contents)) >= 1.5 * sum(tier["capacityBytes"] for tier in tiers)


@pytest.mark.parametrize(("stops_early", "most"), [(True, 3), (False, 3 + 16)])
def test_stays_a_window_ahead_while_prefetching_hangs(monkeypatch, stops_early, most):
    calls, resumed, source = [], threading.Event(), count()

    def hang(_, paths):
        calls.append(resumed.wait(60))
        return {}

    monkeypatch.setattr(WeirFileSystem, "prefetch", hang)
    order = source if stops_early else islice(source, 2000)
    items = iter(PrefetchSampler(order, "/{}".format, window=16))
    assert list(islice(items, 1000)) == list(range(1000))
    assert next(source) == 1016
    items.close() if stops_early else list(items)
    resumed.set()
    settle()
    assert all(calls) and len(calls) <= most


@pytest.mark.parametrize(
    ("paths", "endpoint"), [(PATHS, "http://127.0.0.1:1"), (["/none"] * 8, None), ([], None)]
)
def test_warns_once_about_failures(paths, endpoint, caplog):
    fs = WeirFileSystem(endpoint, retry_timeout=0)
    sampler = PrefetchSampler(range(8), paths, window=4, fs=fs)
    assert list(sampler) == list(sampler) == list(range(8))
    settle()
    assert len(caplog.messages) == 1


def test_a_batch_of_samples_costs_one_request(sent):
    dataset = pickle.loads(pickle.dumps(FileDataset(PATHS)))
    assert dataset.__getitems__([3, 1, 3]) == [b"/samples/3", b"/samples/1", b"/samples/3"]
    assert len(sent) == 1


def test_batches_respect_an_overridden_getitem():
    class Upper(FileDataset):
        def __getitem__(self, index):
            return super().__getitem__(index).upper()

    assert Upper(PATHS).__getitems__([2]) == [b"/SAMPLES/2"]
