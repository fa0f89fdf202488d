"""Announces reads to local mounts, with the ioctl that docs/guides/caching.md describes."""

import ctypes
import errno
import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping

from weir.mount_table import weir_mounts
from weir.paths import StrPath

_ARGUMENT_BYTES = 2**14 - 1
# _IOW(0xE7, 1, char[16383])
_ANNOUNCE = 0x7FFFE701


class MountHints:
    """Looks the mounts up once. It needs neither a gateway nor a token."""

    def __init__(self) -> None:
        # These end with a slash. Inner mounts come first.
        directories = (os.path.join(each.directory, "") for each in weir_mounts())
        self._mounts = sorted(directories, reverse=True)

    def send(self, paths: Iterable[StrPath], on_error: Callable[[OSError], None]) -> list[StrPath]:
        """Waits until the files are cached. Returns the paths that no mount takes."""
        # Resolving a file's own name looks it up in the UFS, one at a time, so that comes last.
        return self._send(
            paths, on_error, {errno.ENOTDIR: _in_real_directory, errno.EINVAL: os.path.realpath}
        )

    def _send(
        self,
        paths: Iterable[StrPath],
        on_error: Callable[[OSError], None],
        resolvers: Mapping[int, Callable[[str], str]],
    ) -> list[StrPath]:
        left: list[StrPath] = []
        by_mount = defaultdict(list)
        for path in paths:
            local = "" if "://" in os.fspath(path) else os.path.abspath(path)
            if mount := next(filter(local.startswith, self._mounts), None):
                by_mount[mount].append(local)
            else:
                left.append(path)
        for mount, its in by_mount.items():
            error = _announce(mount, [os.fsencode(each.removeprefix(mount)) for each in its])
            if error is None:
                continue
            if error.errno in (errno.ENOTTY, errno.ENOSYS, errno.ENOTSUP):
                # The mount uses libfuse, or acts as another user.
                left += its
            elif resolve := resolvers.get(error.errno or 0):
                # Only the kernel knows where a symbolic link leads. It may well leave Weir.
                untried = {code: each for code, each in resolvers.items() if code != error.errno}
                self._send(map(resolve, its), on_error, untried)
            else:
                on_error(error)
        return left


def _in_real_directory(path: str) -> str:
    directory, name = os.path.split(path)
    return os.path.join(os.path.realpath(directory), name)


def _announce(directory: str, paths: list[bytes]) -> OSError | None:
    """Returns the first failure."""
    arguments = [bytearray()]
    for path in paths:
        if len(arguments[-1]) + len(path) >= _ARGUMENT_BYTES:
            arguments.append(bytearray())
        arguments[-1] += path + b"\0"
    # With an argument of this size, `fcntl.ioctl` would block all other threads.
    ioctl = ctypes.CDLL(None, use_errno=True).ioctl
    code = 0
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        for each in arguments:
            padded = bytes(each.ljust(_ARGUMENT_BYTES, b"\0"))
            if ioctl(descriptor, ctypes.c_ulong(_ANNOUNCE), padded) < 0:
                code = code or ctypes.get_errno()
    finally:
        os.close(descriptor)
    return OSError(code, f'{os.strerror(code)}: a file below "{directory}"') if code else None
