import json
import os
import sys
import threading
from itertools import product
from random import Random

import numpy as np
import pytest

from weir import WeirError, WeirFileSystem, batches

DATA = Random(1).randbytes(1000)


@pytest.fixture(scope="module")
def files(weir_cluster):
    contents = {f"/batches/{index}": DATA[index:] for index in range(6)}
    WeirFileSystem().pipe(contents)
    return contents


def ranges_in(sent):
    return [json.loads(options["body"])["files"] for _, _, options in sent]


def test_a_list_costs_one_request_and_a_glob_none_per_file(weir_fs, files, sent):
    assert weir_fs.cat([]) == {}
    assert weir_fs.cat([f"weir:/{path}" for path in files]) == files
    assert len(sent) == 1
    assert weir_fs.cat("/batches/*") == files
    assert len(sent) <= 5
    assert [each["params"]["namesOnly"] for _, to, each in sent if to == "/files/list"] == [True]


def test_each_file_fails_by_itself(weir_fs, files):
    paths = ["/batches", "/batches/0", "/batches/none", "/batches/\0"]
    found = weir_fs.cat(paths, on_error="return")
    assert isinstance(found[paths[0]], IsADirectoryError)
    assert isinstance(found[paths[2]], FileNotFoundError)
    assert weir_fs.cat(paths, on_error="omit") == {paths[1]: DATA}
    assert list(weir_fs.prefetch(paths[1:3])) == [paths[2]]
    with pytest.raises(FileNotFoundError):
        weir_fs.cat(paths[1:3])
    with pytest.raises(FileNotFoundError):
        weir_fs.cat_ranges(paths[1:3], 0, 1, on_error="raise")


@pytest.mark.parametrize("max_gap", [None, 0, 50])
def test_ranges_are_python_slices(weir_fs, files, max_gap):
    bounds = [None, 0, np.int64(3), -2, 500, 1000, sys.maxsize, -2000]
    ranges = list(product(["/batches/1", "/batches/0"], bounds, bounds))
    found = weir_fs.cat_ranges(*zip(*ranges, strict=True), max_gap=max_gap)
    assert found == [files[path][start:end] for path, start, end in ranges]


def test_merges_ranges_up_to_the_gap(weir_fs, files, sent):
    found = weir_fs.cat_ranges(["/batches/0"] * 4, [20, 1, 41, 22], [30, 10, 50, 25], max_gap=10)
    assert found == [DATA[20:30], DATA[1:10], DATA[41:50], DATA[22:25]]
    assert [(each["start"], each["end"]) for each in ranges_in(sent)[0]] == [(1, 30), (41, 50)]


def test_concurrent_batches_keep_a_files_ranges_together(weir_fs, files, sent, monkeypatch):
    monkeypatch.setattr(batches, "_FILES_PER_REQUEST", 5)
    read, barrier = batches._read, threading.Barrier(3, timeout=60)
    monkeypatch.setattr(batches, "_read", lambda *given: (barrier.wait(), read(*given))[1])
    found = weir_fs.cat_ranges([*files] * 2, [0] * 6 + [1] * 6, None)
    assert found == [data[start:] for start in (0, 1) for data in files.values()]
    assert [len({each["path"] for each in batch}) for batch in ranges_in(sent)] == [2, 2, 2]


def test_repeats_all_ranges_of_a_file_that_changed(weir_fs, files, sent, monkeypatch):
    parse, replaced = batches._next_result, iter([b"old", WeirError("Stale", "changed")])
    monkeypatch.setattr(batches, "_next_result", lambda body: next(replaced, parse(body)))
    found = weir_fs.cat_ranges(["/batches/0", "/batches/0", "/batches/1"], [0, 5, 0], 9)
    assert found == [DATA[:9], DATA[5:9], DATA[1:10]]
    assert [len(batch) for batch in ranges_in(sent)] == [3, 2]


def test_reads_large_empty_and_oddly_named_files_on_one_connection(weir_path):
    fs = WeirFileSystem(skip_instance_cache=True)
    contents = {f"{weir_path}/a": os.urandom(9 * 2**20), f"{weir_path}/b\udcff": b""}
    fs.pipe(contents)
    assert fs.cat(list(contents)) == fs.cat(list(contents)) == contents
    assert fs.client._connect().pools[0].num_connections == 1


def test_reports_a_refused_request_for_each_file(files):
    found = WeirFileSystem(token="wrong").cat(list(files), on_error="return")
    assert {error.code for error in found.values()} == {"Unauthenticated"}
