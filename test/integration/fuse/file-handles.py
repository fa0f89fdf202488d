"""Uses file handles on mounts. Arguments: `encode PATH`, or `open MOUNT HANDLE [NAME]`."""

import ctypes
import errno
import os
import stat
import struct
import sys

libc = ctypes.CDLL(None, use_errno=True)
AT_FDCWD, MAX_HANDLE_BYTES = -100, 128


def checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), "")
    return result


def encode(path):
    handle = ctypes.create_string_buffer(struct.pack("I", MAX_HANDLE_BYTES), 8 + MAX_HANDLE_BYTES)
    mount_id = ctypes.c_int()
    checked(libc.name_to_handle_at(AT_FDCWD, path.encode(), handle, ctypes.byref(mount_id), 0))
    return handle.raw[: 8 + struct.unpack_from("I", handle)[0]].hex()


def describe(mount, handle, name=None):
    """Returns the content of a file, or the path and entries of a directory."""
    flags = os.O_RDONLY if name is None else os.O_PATH
    fd = checked(libc.open_by_handle_at(os.open(mount, os.O_RDONLY), bytes.fromhex(handle), flags))
    if name is not None:
        fd = os.open(name, os.O_RDONLY, dir_fd=fd)
    if not stat.S_ISDIR(os.fstat(fd).st_mode):
        return os.read(fd, 100).decode()
    path = os.path.relpath(os.readlink(f"/proc/self/fd/{fd}"), mount)
    return f"{path}: {' '.join(sorted(os.listdir(fd)))}"


try:
    print({"encode": encode, "open": describe}[sys.argv[1]](*sys.argv[2:]))
except OSError as error:
    print(errno.errorcode[error.errno])
