import errno
import os
import pickle
from contextlib import ExitStack

import fsspec
import pytest

from weir import WeirError, WeirFileSystem, filesystem


@pytest.fixture
def fs(weir_fs):
    return weir_fs


@pytest.fixture
def top(fs, weir_path):
    """A directory with the file d/a."""
    fs.pipe(f"{weir_path}/d/a", b"old")
    return weir_path


@pytest.mark.parametrize(
    ("method", "name", "expected"),
    [
        ("open", "none", FileNotFoundError),
        ("ls", "none", FileNotFoundError),
        ("rm", "none", FileNotFoundError),
        ("cat", "d", IsADirectoryError),
        ("touch", "d", IsADirectoryError),
        ("info", "d/a/b", NotADirectoryError),
        ("rmdir", "d/a", NotADirectoryError),
        ("mkdir", "d", FileExistsError),
    ],
)
def test_raises_builtin_exceptions_that_can_be_pickled(fs, top, method, name, expected):
    with pytest.raises(expected) as caught:
        getattr(fs, method)(f"{top}/{name}")
    copy = pickle.loads(pickle.dumps(caught.value))
    assert isinstance(copy, expected) and isinstance(copy, WeirError)
    assert pickle.loads(pickle.dumps(caught.type)) is caught.type
    assert (copy.code, str(copy)) == (caught.value.code, str(caught.value))


def test_refuses_a_misspelled_argument():
    with pytest.raises(TypeError, match="endpoint_url"):
        WeirFileSystem(endpoint_url="http://127.0.0.1:1")


def test_lists_odd_names_in_pages(fs, weir_path, monkeypatch):
    monkeypatch.setattr(filesystem, "_PAGE_ENTRIES", 2)
    files = {f"{weir_path}/{name}": name.encode() for name in ["a b", "a+b", "%41", "é✓", "#&="]}
    fs.pipe(files)
    assert fs.cat(f"weir:/{weir_path}", recursive=True) == files


def test_removes_only_what_was_asked_for(weir_cluster, fs, top):
    with pytest.raises(OSError) as caught:
        fs.rm(f"{top}/d")
    assert caught.value.errno == errno.ENOTEMPTY
    with pytest.raises(OSError):
        fs.rm("", recursive=True)
    weir_cluster.cli("fs", "ln", "-s", "d", f"{top}/link")
    assert fs.cat(f"{top}/link/a") == b"old"
    fs.rm(f"{top}/link/", recursive=True)
    assert fs.find(top) == [f"{top}/d/a"]


def test_a_write_appears_at_close_or_not_at_all(fs, top):
    path, data = f"{top}/d/a", os.urandom(40 * 2**20)
    with pytest.raises(KeyError), fs.open(path, "wb") as file:
        file.write(data)
        raise KeyError
    with fs.open(path, "wb") as file:
        file.write(data)
        file.write(b"end")
        assert fs.cat(path) == b"old"
    assert fs.cat(path) == data + b"end"
    fs.rm(path)


@pytest.mark.parametrize("compression", [None, "gzip", "zip"])
@pytest.mark.parametrize(("mode", "data"), [("t", "new"), ("b", b"new")])
def test_a_failed_write_through_wrappers_keeps_the_old_file(fs, top, mode, data, compression):
    url = f"weir://{top}/d/a"
    for opener in (fs.open, fsspec.open):
        fs.pipe(url, b"old")
        with pytest.raises(KeyError), opener(url, f"w{mode}", compression=compression) as file:
            file.write(data)
            raise KeyError
        del file
        assert fs.cat(url) == b"old"
        with opener(url, f"w{mode}", compression=compression) as file:
            file.write(data)
        with opener(url, f"r{mode}", compression=compression) as file:
            assert file.read() == data


def test_reports_a_failed_upload_of_a_compressed_file(fs, top):
    with pytest.raises(FileExistsError), fs.open(f"{top}/new", "xb", compression="gzip"):
        fs.touch(f"{top}/new")


def test_an_error_handler_can_write_files(fs, top):
    file = fs.open(f"{top}/log", "w")
    try:
        with ExitStack() as stack:
            stack.callback(fs.write_text, f"{top}/report", "failed")
            raise KeyError
    except KeyError:
        file.write("handled")
        file.close()
    assert (fs.cat(f"{top}/report"), fs.cat(f"{top}/log")) == (b"failed", b"handled")


def test_a_transaction_defers_writes(fs, top):
    with pytest.raises(KeyError), fs.transaction:
        fs.write_text(f"{top}/d/a", "discarded")
        raise KeyError
    with fs.transaction:
        fs.pipe(f"{top}/d/a", b"new")
        assert fs.cat(f"{top}/d/a") == b"old"
    assert fs.cat(f"{top}/d/a") == b"new"


def test_appends_and_touches(fs, top):
    with fs.open(f"{top}/d/a", "a") as file:
        file.write("\nnew")
    fs.touch(f"{top}/d/a", truncate=False)
    with fs.open(f"{top}/d/a") as file:
        assert [file.readline(1), *file] == [b"o", b"ld\n", b"new"]


def test_an_exclusive_create_loses_a_race(fs, top):
    with pytest.raises(FileExistsError), fs.open(f"{top}/x", "xb"):
        fs.pipe(f"{top}/x", b"winner")
    assert fs.cat(f"{top}/x") == b"winner"


def test_moves_without_losing_files(fs, top):
    fs.mv(f"{top}/d/*", f"{top}/d")
    fs.cp(f"{top}/d/a", f"{top}/e/a")
    with pytest.raises(ValueError):
        fs.mv(f"{top}/*/a", f"{top}/f/")
    fs.mv(f"{top}/d", f"{top}/e")
    assert fs.find(top) == [f"{top}/e/a", f"{top}/e/d/a"]


def test_a_move_to_another_ufs_is_persisted(fs, top, tmp_path):
    fs.client.request("POST", "/mounts", json={"path": f"{top}/ufs", "uri": tmp_path.as_uri()})
    fs.mv(f"{top}/d", f"{top}/ufs")
    assert (tmp_path / "d" / "a").read_bytes() == b"old"
    assert not fs.exists(f"{top}/d")


def test_copies_are_no_more_open_than_with_cp(fs, top, tmp_path):
    local = tmp_path / "private"
    local.mkdir(0o700)
    (local / "f").touch(0o600)
    fs.put(str(local), f"{top}/put", recursive=True)
    fs.cp(f"{top}/put", f"{top}/copy", recursive=True)
    fs.get(f"{top}/copy", str(tmp_path / "got"), recursive=True)
    for name, mode in [("", 0o700), ("/f", 0o600)]:
        assert [fs.info(f"{top}/{each}{name}")["mode"] for each in ("put", "copy")] == [mode] * 2
        assert os.stat(f"{tmp_path}/got{name}").st_mode & 0o777 == mode
    fs.cp(f"{top}/d/a", f"{top}/copy/f")
    assert fs.info(f"{top}/copy/f")["mode"] == 0o600


def test_a_move_to_another_ufs_keeps_a_file_private(weir_cluster, fs, top, tmp_path):
    fs.client.request("POST", "/mounts", json={"path": f"{top}/ufs", "uri": tmp_path.as_uri()})
    fs.pipe(f"{top}/ufs/a", b"public")
    weir_cluster.cli("fs", "chmod", "640", f"{top}/d/a")
    source = fs.info(f"{top}/d/a")
    fs.mv(f"{top}/d/a", f"{top}/ufs/a")
    [moved] = fs.ls(f"{top}/ufs", detail=True)
    assert (moved["name"], moved["mode"], moved["gid"]) == (f"{top}/ufs/a", 0o640, source["gid"])
