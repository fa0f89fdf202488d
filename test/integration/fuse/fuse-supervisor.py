"""Scenarios of fuse-supervisor.test.ts, in Python for locks, maps and raw directory entries."""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import signal
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import Future

name, mount, supervisor, master, *weir = sys.argv[1:]
home = os.getcwd()
place = f"{name}-{os.path.basename(mount)}"
other = f"{os.path.dirname(mount)}/two/{place}"  # the working directory, on another mount
ufs = f"{os.path.dirname(mount)}/root/{place}"
can_resend = [int(part) for part in os.uname().release.split(".")[:2]] >= [6, 9]


def server():
    return int(read(f"/proc/{supervisor}/task/{supervisor}/children").split()[0])


def kill():
    pid = server()
    os.kill(pid, signal.SIGKILL)
    until(lambda: not os.path.exists(f"/proc/{pid}"))


def until(condition):
    end = time.monotonic() + 40
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.02)


def read(path):
    with open(path, "rb") as file:
        return file.read()


def write(path, data, mode="wb"):
    with open(path, mode) as file:
        file.write(data)


def error_of(call, *args):
    try:
        call(*args)
    except OSError as error:
        return errno.errorcode[error.errno]


def background(call, *args):
    future = Future()

    def run():
        try:
            future.set_result(call(*args))
        except Exception as error:
            future.set_exception(error)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return future


def entries(directory):
    """Returns the next few names with their inode numbers."""
    buffer = ctypes.create_string_buffer(256)
    size = ctypes.CDLL(None).getdents64(directory, buffer, len(buffer))
    assert size >= 0
    found, at = {}, 0
    while at < size:
        inode, _, length = struct.unpack_from("QqH", buffer, at)
        found[buffer.raw[at + 19 :].split(b"\0")[0].decode()] = inode
        at += length
    return found


def is_locked(path, lock):
    with open(f"{other}/{path}", "r+") as file:
        return error_of(lock, file, fcntl.LOCK_EX | fcntl.LOCK_NB) == "EAGAIN"


def open_readers():
    for size in (10, 300_001, 5 << 20):
        path = f"log-{size}"
        write(path, b"a" * size)
        with open(path, "rb", buffering=0) as reader:
            assert len(reader.read()) == size
            write(f"{other}/{path}", b"far", "ab")
            until(lambda size=size: os.fstat(reader.fileno()).st_size == size + 3)
            assert reader.read() == b"far"
            with open(path, "ab", buffering=0) as writer:
                writer.write(b"near")
                assert reader.read() == b"near"
            write(path, b"B", "r+b")
            assert os.pread(reader.fileno(), 2, 0) == b"Ba"
            write(path, b"short")
            assert os.pread(reader.fileno(), 100, 0) == b"short"


def parent_and_tmpfile():
    os.makedirs("a/b")
    assert entries(os.open("a/b", os.O_RDONLY))[".."] == os.stat("a").st_ino
    os.rename("a/b", "b")
    assert entries(os.open("b", os.O_RDONLY))[".."] == os.stat(".").st_ino
    assert entries(os.open(mount, os.O_RDONLY))[".."] == os.stat(mount).st_ino
    assert error_of(os.open, ".", os.O_TMPFILE | os.O_RDWR) == "ENOTSUP"


def names_in_root():
    first, second = f"../{place}-1", f"../{place}-2"
    write("file", b"data")
    os.rename("file", first)
    os.rename(first, second)
    os.link(second, first)
    os.rename(second, "back")
    os.unlink(first)
    assert read(f"{other}/back") == b"data"
    assert [each for each in os.listdir("..") if each.startswith(place)] == [place]


def immutable():
    write("mine", b"")
    assert error_of(os.mkdir, "../sets/v1/new") == "EPERM"
    assert error_of(os.rename, "../sets/v1", "moved") == "EPERM"
    for path in ("../sets/v1/data", "../alias", "../sets/single"):
        for call, *args in (
            (open, path, "a"),
            (open, path, "w"),
            (os.truncate, path, 0),
            (os.chmod, path, 0o600),
            (os.unlink, path),
            (os.link, path, "link"),
            (os.rename, path, "moved"),
            (os.rename, "mine", path),
        ):
            assert (error := error_of(call, *args)) == "EPERM", (call, args, error)


def crash_with_passthrough():
    with open("../ro/big", "rb") as reader:
        kill()
        assert read("../ro/big") == reader.read() == b"p" * 3_000_000


def start_overwrite(path):
    write(path, b"old")
    until(lambda: os.path.exists(f"{ufs}/{path}") and read(f"{ufs}/{path}") == b"old")
    descriptor = os.open(path, os.O_WRONLY | os.O_TRUNC)
    os.write(descriptor, b"first")
    os.close(os.dup(descriptor))  # publishes without completing
    return descriptor


def hold_things():
    """Opens what must survive a change of process, and returns the function that checks it."""
    write("unlinked", b"u" * 300_000)
    unlinked = os.open("unlinked", os.O_RDONLY | os.O_DIRECT)
    os.unlink("unlinked")
    overwrite = start_overwrite("overwritten")
    synced = os.open("synced", os.O_CREAT | os.O_WRONLY | os.O_APPEND)
    os.write(synced, b"1")
    os.fsync(synced)
    locks = {lock: open(lock.__name__, "w") for lock in (fcntl.flock, fcntl.lockf)}
    for lock, file in locks.items():
        lock(file, fcntl.LOCK_EX)
    owner = open(f"{other}/contended", "w")
    fcntl.flock(owner, fcntl.LOCK_EX)
    waiter = background(error_of, fcntl.flock, open("contended"), fcntl.LOCK_EX)
    os.mkdir("listed")
    for i in range(20):
        os.mkdir(f"listed/{i:02}")
    listed = os.open("listed", os.O_RDONLY)

    def remove_some():
        names = entries(listed).keys() - {".", ".."}
        return [os.rmdir(f"listed/{each}") for each in names]

    remove_some()

    def check(keeps_waits=True):
        assert os.read(unlinked, 400_000) == b"u" * 300_000
        assert read(f"{ufs}/overwritten") == b"old"
        os.write(overwrite, b" second")
        os.close(overwrite)
        until(lambda: read(f"{ufs}/overwritten") == b"first second")
        os.write(synced, b"2")
        os.close(synced)
        assert read("synced") == b"12"
        while remove_some():
            pass
        os.rmdir("listed")
        for lock, file in locks.items():
            assert is_locked(file.name, lock)
            file.close()
            until(lambda file=file, lock=lock: not is_locked(file.name, lock))
        assert waiter.done() != keeps_waits
        owner.close()
        assert waiter.result(40) == (None if keeps_waits else "EIO")

    return check


def crash():
    check = hold_things()
    write("lost", b"old")
    lost, reader = os.open("lost", os.O_RDWR), os.open("lost", os.O_RDONLY)
    os.read(reader, 3)
    torn = start_overwrite("torn")
    os.write(torn, b" lost")
    os.write(lost, b"new")
    kill()
    assert error_of(os.write, lost, b"more") == "EIO"
    kill()
    assert error_of(os.fsync, lost) == error_of(os.close, lost) == "EIO"
    assert error_of(os.close, torn) == "EIO"
    until(lambda: read("torn") == b"old")
    until(lambda: os.pread(reader, 3, 0) == b"old")
    write("lost", b"er", "ab")
    assert read("lost") == b"older"
    check(keeps_waits=can_resend)
    assert read(f"{ufs}/torn") == b"old"


def crash_with_delegation():
    """The mount grants the locks of a busy file itself, so the masters know neither state."""
    with open("busy", "w") as file:
        for is_held in (True, False):
            for _ in range(40):
                fcntl.lockf(file, fcntl.LOCK_UN)
                fcntl.lockf(file, fcntl.LOCK_EX)
            if not is_held:
                fcntl.lockf(file, fcntl.LOCK_UN)
            kill()
            assert is_locked("busy", fcntl.lockf) == is_held


def crash_in_flight():
    write("file", b"content")
    os.mkdir("parent")
    assert not os.path.exists("parent/made")
    os.kill(int(master), signal.SIGSTOP)
    try:
        calls = [background(error_of, os.mkdir, "parent/made"), background(error_of, read, "file")]
        time.sleep(0.3)
        kill()
    finally:
        os.kill(int(master), signal.SIGCONT)
    # The mkdir succeeds if the crash came before it was read.
    assert calls[0].result(60) in ("EIO", None)
    assert calls[1].result(60) in ([None] if can_resend else [None, "EIO"])


def restart():
    check = hold_things()
    write("mapped", b"..")
    mapped = mmap.mmap(os.open("mapped", os.O_RDWR), 2)
    mapped[0:1] = b"a"
    log = os.open(f"{mount}/.weir/accesslog", os.O_RDONLY)
    stopping = threading.Event()

    def repeat(step):
        count = 0
        while not stopping.wait(0.005):
            step(count)
            count += 1
        return count

    def increment(directory):
        with open(f"{directory}/counter", "r+b", buffering=0) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            os.pwrite(file.fileno(), b"%d" % (int(file.read()) + 1), 0)

    def churn(i):
        write(f"new-{i}", b"x", "xb")
        os.rename(f"new-{i}", "latest")

    # The child is forked first: it would flush the stream by closing its copy of the descriptor.
    script = 'read _; "$@" fuse restart "$0" >/dev/null && "$@" fuse ls --json'
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    command = subprocess.Popen(["sh", "-c", script, mount, *weir], cwd=home, **pipes)
    write("counter", b"0")
    stream = os.open("stream", os.O_CREAT | os.O_WRONLY)
    background(repeat, lambda _: os.read(log, 65536))
    steps = [lambda i: os.write(stream, b"%d\n" % i), churn]
    steps += [lambda _: increment("."), lambda _: increment(other)]
    load = [background(repeat, step) for step in steps]
    old = server()
    listed = {each["directory"]: each for each in json.loads(command.communicate(b"\n")[0])}
    assert old != server() == listed[mount]["pid"]
    stopping.set()
    lines, _, here, there = [each.result(60) for each in load]
    os.close(stream)
    assert read(f"{other}/stream") == b"".join(b"%d\n" % i for i in range(lines))
    assert int(read("counter")) == here + there
    mapped[1:2] = b"b"
    mapped.flush()
    assert read(f"{other}/mapped") == b"ab"
    check()


def moved_by_threads(counter):
    """Returns `rchar` or `wchar` of the serving process without its main thread."""
    pid = server()
    paths = (f"/proc/{pid}/io", f"/proc/{pid}/task/{pid}/io")
    total, main = [int(read(path).split(counter + b":")[1].split()[0]) for path in paths]
    return total - main


def restart_with_threads():
    # The child is forked first, as in `restart`.
    script = 'read _; "$@" fuse restart "$0" >/dev/null'
    command = subprocess.Popen(["sh", "-c", script, mount, *weir], cwd=home, stdin=subprocess.PIPE)
    piece, batch = 256 << 10, 96
    content = os.urandom(2 * batch * piece)
    write("source", content)
    source = open(os.open("source", os.O_RDONLY | os.O_DIRECT), "rb", buffering=0)
    target = open("target", "wb", buffering=0)
    written = []

    def read_piece():
        at = source.seek(source.tell() % len(content))
        assert source.read(piece) == content[at : at + piece], at

    def write_piece():
        written.append(os.urandom(piece))
        assert target.write(written[-1]) == piece

    def assert_threads_move_data():
        # Only sockets count: the FUSE device is written to in a read, and read from in a write.
        for step, counter in ((write_piece, b"wchar"), (read_piece, b"rchar")):
            start = moved_by_threads(counter)
            # One batch may have been read ahead already, or may miss a thread that is starting.
            for _ in range(4):
                for _ in range(batch):
                    step()
                os.fsync(target.fileno())
                if (moved := moved_by_threads(counter) - start) > batch * piece / 2:
                    break
            else:
                raise AssertionError(f"{counter} of the threads grew by {moved}")

    def repeat(step):
        while not stopping.wait(0.05):
            step()

    assert_threads_move_data()
    stopping = threading.Event()
    load = [background(repeat, step) for step in (read_piece, write_piece)]
    old = server()
    command.communicate(b"\n")
    assert command.returncode == 0 and server() != old
    stopping.set()
    for each in load:
        each.result(60)
    assert_threads_move_data()
    target.close()
    assert read(f"{other}/target") == b"".join(written)


os.mkdir(f"{mount}/{place}")
os.chdir(f"{mount}/{place}")
globals()[name]()
