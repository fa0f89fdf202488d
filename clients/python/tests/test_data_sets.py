"""Tests the file list of a data set, and the sampler that follows its cache."""

import math
import pickle
import threading
from pathlib import Path

import pytest

from weir import Cached, FileList, WeirError, WeirFileSystem, cached, load, wait_cached
from weir.torch import FileDataset, LocalSampler

NAMES = [f"train/{label}/é{index:02}" for label in "ab" for index in range(20)]


@pytest.fixture(scope="module", autouse=True)
def images(weir_cluster, tmp_path_factory):
    directory = tmp_path_factory.mktemp("images")
    for name in [*NAMES, "z"]:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(name)
    (directory / "latest").symlink_to("train")
    mount = {"path": "/images", "uri": directory.as_uri(), "immutable": True}
    weir_cluster.client.request("POST", "/mounts", json=mount)


def test_lists_files_by_number_in_the_form_of_the_given_path(weir_cluster):
    for top in ("/images", "weir://images", weir_cluster.mount_point / "images"):
        files = pickle.loads(pickle.dumps(FileList(f"{top}/train")))
        expected = [f"{top}/.weir-generations/1/{name}" for name in NAMES]
        assert files.directory == f"{top}/.weir-generations/1/train"
        assert (list(files), files[-1], files[5:25:7]) == (expected, expected[-1], expected[5:25:7])
        assert FileDataset(files).__getitems__([21, 3]) == [NAMES[21].encode(), NAMES[3].encode()]
    assert FileList("/images/latest")[0] == "/images/.weir-generations/1/train/a/é00"
    stable = FileList("/images/.weir-generations/current/train")
    assert WeirFileSystem().find(stable.directory) == list(stable)
    with pytest.raises(IndexError):
        files[40]
    with pytest.raises(WeirError, match="not in a data set"):
        FileList("/images/../")


def test_a_sync_that_removes_an_image_does_not_end_a_training(weir_cluster, tmp_path):
    for name in "abc":
        (tmp_path / name).write_text(name)
    mount = {"path": "/training", "uri": tmp_path.as_uri(), "immutable": True}
    weir_cluster.client.request("POST", "/mounts", json=mount)
    files = FileList(weir_cluster.mount_point / "training")
    assert [Path(each).read_text() for each in files] == ["a", "b", "c"]
    (tmp_path / "b").unlink()
    weir_cluster.cli("fs", "sync", "/training")
    assert len(FileList("/training")) == 2
    assert FileDataset(files).__getitems__([2, 1, 0]) == [b"c", b"b", b"a"]
    assert [Path(each).read_text() for each in files] == ["a", "b", "c"]


def test_uses_its_generation_for_as_long_as_it_exists(weir_cluster, monkeypatch):
    monkeypatch.setattr("weir.data_sets._USES_PER_GRACE", 60_000)
    uses = threading.Semaphore(0)
    monkeypatch.setattr(FileList, "_page", lambda *_: uses.release())
    before = set(threading.enumerate())
    files = FileList("/images")
    (keeper,) = set(threading.enumerate()) - before
    assert all(uses.acquire(timeout=30) for _ in range(3))
    del files
    keeper.join(30)
    assert not keeper.is_alive()


def test_knows_the_host_of_each_file(weir_cluster):
    files = FileList("/images/train")
    (host,) = set(files.hosts())
    assert sorted(LocalSampler(files, [host], 0)) == list(range(40))


def test_gives_ranks_equal_shares_that_are_as_local_as_possible(monkeypatch):
    files, owners = FileList("/images/train"), ["a"] * 30 + ["b"] * 6 + ["idle"] * 4
    monkeypatch.setattr(files, "hosts", lambda: iter(owners))
    hosts = ["a", "b", "a"]
    samplers = [LocalSampler(files, hosts, rank, drop_last=True) for rank in range(3)]
    shares = [list(each) for each in samplers]
    assert [len(each) for each in shares] == [13] * 3
    assert len(set().union(*shares)) == 39
    local = [sum(owners[i] == host for i in each) for host, each in zip(hosts, shares, strict=True)]
    assert local == [13, 6, 13]
    samplers[0].set_epoch(1)
    assert list(samplers[0]) != shares[0]
    assert sorted(samplers[0]) == sorted(shares[0])


@pytest.mark.parametrize("ranks", [3, 7, 40, 100])
def test_gives_every_file_to_a_rank(ranks):
    files = FileList("/images/train")
    hosts = [next(files.hosts()) or "", *["other"] * (ranks - 1)]
    shares = [list(LocalSampler(files, hosts, rank)) for rank in range(ranks)]
    assert {len(each) for each in shares} == {math.ceil(40 / ranks)}
    assert set().union(*shares) == set(range(40))


def test_tells_the_cached_percentage_and_waits_for_it(weir_cluster, tmp_path):
    for name, size in {"a": 100, "b": 300}.items():
        (tmp_path / name).write_bytes(bytes(size))
    mount = {"path": "/gated", "uri": tmp_path.as_uri(), "immutable": True}
    weir_cluster.client.request("POST", "/mounts", json=mount)
    load("/gated/a", progress=False)
    assert cached("weir://gated") == Cached(25, 400, 100, 2, False, True, ())
    with pytest.raises(WeirError, match="25% is cached") as raised:
        wait_cached("/gated", 50, timeout=0)
    assert raised.value.code == "DeadlineExceeded"
    load("/gated", progress=False)
    assert wait_cached("/gated", timeout=60).percent == 100
