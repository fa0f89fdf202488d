"""Finds this machine's Weir FUSE mounts without accessing them, which could hang."""

import json
import os
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

_ROOT_INODE = 1


class Mount(NamedTuple):
    """A line of /proc/self/mountinfo. `root` is "/" unless a subdirectory is bind-mounted."""

    directory: Path
    device: str
    root: str


def weir_mounts(*, any_owner: bool = False) -> list[Mount]:
    """Lists the mounts, by default only root's and this user's. Others could serve any data."""
    mounts = []
    for line in _read("/proc/self/mountinfo").split("\n"):
        match = re.match(r"\d+ \d+ (\S+) ([^ ]+) ([^ ]+) .* - fuse\.weir .*\buser_id=(\d+)", line)
        if match and (any_owner or _is_trusted(int(match[4]))):
            directory = re.sub(r"\\([0-7]{3})", lambda octal: chr(int(octal[1], 8)), match[3])
            # A mount for several users shows its root directory under this name.
            root = re.sub(r"^/\.weir-root(/|$)", "/", match[2])
            mounts.append(Mount(Path(directory), device=match[1], root=root))
    return mounts


def find_mount(cluster_id: str) -> Path | None:
    """Returns a responsive mount of the cluster's whole namespace, if there is one."""
    return next(find_mounts(cluster_id), None)


def find_mounts(cluster_id: str) -> Iterator[Path]:
    """Yields the responsive mounts of the cluster's whole namespace."""
    for mount in weir_mounts():
        about = _describe(mount) if mount.root == "/" else {}
        if about.get("clusterId") == cluster_id and about.get("rootInode") == _ROOT_INODE:
            yield mount.directory


def _describe(mount: Mount) -> dict[str, Any]:
    """Asks a mount's process, on the abstract socket that `weir fuse ls` also uses."""
    for name in set(re.findall(rf"@(weir-mount-{mount.device}-\d+\.+)", _read("/proc/net/unix"))):
        with suppress(OSError, ValueError), socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(3)
            connection.connect(f"\0{name}")
            peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
            if _is_trusted(struct.unpack("iII", peer)[1]):
                return dict(json.loads(connection.recv(4096)))
    return {}


def _is_trusted(uid: int) -> bool:
    return uid in (0, os.getuid())


def _read(path: str) -> str:
    try:
        return os.fsdecode(Path(path).read_bytes())
    except OSError:
        return ""
