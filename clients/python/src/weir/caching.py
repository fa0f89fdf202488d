"""Tells how much of a file, tree or data set is cached."""

import time
from dataclasses import dataclass
from typing import Any

from weir.client import Client
from weir.errors import WeirError
from weir.paths import StrPath, namespace_path

# The part of the client's timeout for which one request may wait.
_WAIT_SHARE = 0.9
_MAX_WAIT_S = 86_400


@dataclass(frozen=True)
class Cached:
    """How much of a tree is cached.

    Attributes:
        percent: The cached percentage of `size`, rounded down to a tenth.
        size: The bytes of all files, including the targets of symbolic links.
        estimated: Whether the figures come from a sample.
        complete: False if Weir has yet to list some directories, you may not list them, or a job
            has yet to produce its output.
        unresponsive_workers: The ids of workers whose data counts as not cached.
    """

    percent: float
    size: int
    cached_bytes: int
    files: int
    estimated: bool
    complete: bool
    unresponsive_workers: tuple[int, ...]


def cached(path: StrPath, *, exact: bool = False, client: Client | None = None) -> Cached:
    """Measures a file or tree. A large one is sampled, unless `exact` is set."""
    client = client or Client()
    params = {"path": namespace_path(path, client), "exact": exact}
    return _cached_of(client.request("GET", "/files/cached", params=params))


def wait_cached(
    path: StrPath, percent: float = 100, *, timeout: float = 3600, client: Client | None = None
) -> Cached:
    """Waits until an exact count finds `percent` of a file or tree cached. It loads nothing.

    One count must fit in the client's `timeout`, so raise that for many millions of files.

    Args:
        percent: Up to 100. A fraction, such as 0.95 or 1.0, is refused.
        timeout: Seconds. With 0, there is one check.

    Raises `WeirError` with the code "DeadlineExceeded" at the timeout.
    """
    client = client or Client()
    path = namespace_path(path, client)
    end = time.monotonic() + timeout
    left = timeout
    while True:
        wait_ms = round(1000 * min(left, _WAIT_SHARE * client.timeout, _MAX_WAIT_S))
        params = {"path": path, "wait": percent, "timeoutMs": wait_ms}
        response = client.request("GET", "/files/cached", params=params)
        found = _cached_of(response)
        if response["reached"]:
            return found
        # A shorter wait might not even get an estimate.
        if (left := end - time.monotonic()) < 1:
            message = f'Cannot wait for {percent}% of "{path}" any longer: {_reason_of(found)}'
            raise WeirError("DeadlineExceeded", message)


def _cached_of(response: dict[str, Any]) -> Cached:
    return Cached(
        percent=response["percent"],
        size=response["bytes"],
        cached_bytes=response["cachedBytes"],
        files=response["files"],
        estimated=response["estimated"],
        complete=response["complete"],
        unresponsive_workers=tuple(response["unresponsiveWorkers"]),
    )


def _reason_of(found: Cached) -> str:
    reasons = [f"{'about ' if found.estimated else ''}{found.percent}% is cached"]
    if not found.complete:
        reasons.append("directories are unlisted or unreadable, or jobs have yet to succeed")
    reasons += [f"worker {each} does not respond" for each in found.unresponsive_workers]
    return "; ".join(reasons)
