"""Announces reads to local mounts, with the ioctl that docs/guides/caching.md describes."""

import ctypes
import errno
import os
from collections import defaultdict
from collections.abc import Callable, Iterable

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
        self._requests = 0
        # The resolvers that have met a symbolic link, and are therefore applied to every path.
        self._needed: set[Callable[[str], str]] = set()

    def send(self, paths: Iterable[StrPath], on_error: Callable[[OSError], None]) -> list[StrPath]:
        """Waits until the files are cached. Returns the paths that no mount takes."""
        taken, left = self._send(paths, on_error)
        # A mount skips symbolic links and missing files in silence. Checking each path would cost
        # much of the gain, so one is sampled. Its position varies, as the files of a sample differ.
        position = self._requests
        self._requests += 1
        # Resolving a file's own name may look it up in the UFS, one at a time, so that comes last.
        for resolve in (_in_real_directory, _real_file):
            if taken and resolve not in self._needed:
                if not _targets([taken[position % len(taken)]], resolve, on_error):
                    continue
                self._needed.add(resolve)
            targets = _targets(taken, resolve, on_error)
            # A link may well leave Weir.
            followed, _ = self._send(targets.values(), on_error)
            taken = followed + [each for each in taken if each not in targets]
        return left

    def _send(
        self, paths: Iterable[StrPath], on_error: Callable[[OSError], None]
    ) -> tuple[list[str], list[StrPath]]:
        """Returns the paths that a mount has taken, and those that none takes."""
        taken: list[str] = []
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
                taken += its
            elif error.errno in (errno.ENOTTY, errno.ENOSYS, errno.ENOTSUP):
                # The mount uses libfuse, or acts as another user.
                left += its
            else:
                on_error(error)
        return taken, left


def _targets(
    paths: list[str], resolve: Callable[[str], str], on_error: Callable[[OSError], None]
) -> dict[str, str]:
    """Maps the paths that `resolve` changes to its results."""
    targets = {}
    for path in paths:
        try:
            if (target := resolve(path)) != path:
                targets[path] = target
        except OSError as error:
            on_error(error)
    return targets


def _real_file(path: str) -> str:
    return os.path.realpath(path, strict=True)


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
