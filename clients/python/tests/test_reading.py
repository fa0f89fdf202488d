import multiprocessing
import pickle
import threading
from itertools import product
from random import Random

import numpy as np
import pytest

from weir import WeirError, WeirFileSystem, reading
from weir.mount_table import find_mount

DATA = Random(1).randbytes(2**20 + 17)


@pytest.fixture(params=["mount", "rest"])
def fs(request, weir_cluster, monkeypatch):
    monkeypatch.setattr(reading, "PART_BYTES", 300_000)
    return WeirFileSystem(mount=request.param == "mount", skip_instance_cache=True)


@pytest.fixture
def path(weir_fs, weir_path):
    weir_fs.pipe(f"{weir_path}/file", DATA)
    return f"{weir_path}/file"


@pytest.fixture
def distant_gateway(monkeypatch):
    monkeypatch.setattr(reading, "_LOOPBACK_HOSTS", ())


def before_each_get(fs, hook):
    send = fs.client.send

    def hooked(method, route, **options):
        if (method, route) == ("GET", "/files/content"):
            hook()
        return send(method, route, **options)

    fs.client.send = hooked


@pytest.mark.parametrize("size", [0, 5, len(DATA)])
def test_ranges_are_python_slices(fs, path, size):
    fs.pipe(path, DATA[:size])
    for start, end in product([None, 0, 3, -2, 300_000, size, 2**21, -(2**21)], repeat=2):
        assert fs.cat_file(path, start, end) == DATA[:size][start:end], (start, end)


def test_reads_into_a_callers_buffer(fs, path):
    buffer = np.zeros((256, 1024), "float32")
    assert fs.read_into(path, buffer, 3) == buffer.nbytes
    assert buffer.tobytes() == DATA[3:-14]
    with fs.open(path, block_size=4096) as file:
        file.seek(100)
        assert file.readinto(buffer) == len(DATA) - 100
        assert file.readinto(buffer) == 0
    assert buffer.tobytes().startswith(DATA[100:])


@pytest.mark.parametrize("mount", [True, False])
def test_a_chunk_costs_one_request_and_no_lookup_on_the_mount(path, sent, monkeypatch, mount):
    fs = WeirFileSystem(mount=mount, skip_instance_cache=True)
    monkeypatch.setattr(reading, "_open_without_blocking", lambda *_: pytest.fail("opened"))
    for start, end in [(None, None), (None, None), (-9, None), (5, 500_000)]:
        assert fs.cat_file(path, start, end) == DATA[start:end]
    with pytest.raises(FileNotFoundError):
        fs.cat_file(f"{path}.none")
    assert [request[:2] for request in sent] == [("GET", "/files/content")] * 5


def test_large_files_come_from_the_mount(weir_cluster, path, distant_gateway):
    fs = WeirFileSystem(skip_instance_cache=True)
    before_each_get(fs, lambda: pytest.fail("read through the gateway"))
    assert fs.cat(path) == DATA
    assert fs.local_path("/") == weir_cluster.mount_point
    assert find_mount("another-cluster") is None


def test_a_large_file_after_a_small_one_comes_mostly_from_the_mount(
    path, monkeypatch, distant_gateway
):
    fs = WeirFileSystem(skip_instance_cache=True)
    assert fs.cat_file(path, len(DATA) - 1) == DATA[-1:]
    send, sizes = fs.client.send, []

    def measured(*arguments, **options):
        response = send(*arguments, **options)
        sizes.append(len(response.data))
        return response

    monkeypatch.setattr(fs.client, "send", measured)
    assert fs.cat_file(path) == DATA
    assert sizes == [reading.MIN_MOUNT_BYTES]


def test_parts_are_read_concurrently(path, monkeypatch):
    monkeypatch.setattr(reading, "PART_BYTES", 300_000)
    fs = WeirFileSystem(mount=False, skip_instance_cache=True)
    before_each_get(fs, threading.Barrier(4, timeout=60).wait)
    assert fs.read_into(path, bytearray(len(DATA))) == len(DATA)


def test_sees_a_replacement_or_rename_at_once(fs, path):
    for content in [DATA[::-1], DATA] * 2:
        fs.pipe(path, content)
        assert fs.cat(path) == content
    fs.mv(path, f"{path}.old")
    with pytest.raises(FileNotFoundError):
        fs.cat(path)


def test_an_open_file_never_returns_another_version(fs, weir_fs, path):
    with fs.open(path, cache_type="none") as file:
        assert file.read(9) == DATA[:9]
        pickled = pickle.dumps(file)
        assert pickle.loads(pickled).read() == DATA[9:]
        with weir_fs.local_path(path).open("r+b") as writer:
            writer.write(DATA[::-1])
        for read in (file.read, lambda: pickle.loads(pickled)):
            with pytest.raises(WeirError, match="changed since"):
                read()


def test_cat_starts_again_if_the_file_is_replaced(weir_fs, path, monkeypatch):
    monkeypatch.setattr(reading, "PART_BYTES", 300_000)
    fs = WeirFileSystem(mount=False, concurrency=1, skip_instance_cache=True)
    replaces = iter([False, True])
    before_each_get(fs, lambda: next(replaces, False) and weir_fs.pipe(path, DATA[::-1]))
    assert fs.cat(path) == DATA[::-1]


def test_the_mount_does_not_widen_a_tokens_permissions(weir_cluster, path, distant_gateway):
    weir_cluster.cli("user", "add", "stranger", "--ids", "4321:4321")
    fs = WeirFileSystem(token=weir_cluster.cli("token", "create", "stranger"))
    assert fs.cat(path) == DATA
    weir_cluster.cli("fs", "chmod", "600", path)
    with pytest.raises(PermissionError):
        fs.cat(path)


def read_repeatedly(fs, path, offset):
    for _ in range(30):
        assert fs.cat_file(path, offset) == DATA[offset:]


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_works_in_child_processes(fs, path, method):
    fs.cat(path)
    context = multiprocessing.get_context(method)
    children = [context.Process(target=read_repeatedly, args=(fs, path, at)) for at in (1, 2)]
    for child in children:
        child.start()
    read_repeatedly(fs, path, 0)
    for child in children:
        child.join()
        assert child.exitcode == 0
