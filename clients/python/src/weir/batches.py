"""Reads or caches many files with few requests (`POST /files/read` and `/files/prefetch`).

The gateway reads the ranges of one path in a request at one version. They are therefore sent
together, and repeated together.
"""

import json
import re
import struct
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import count
from typing import Any, NamedTuple

from urllib3 import BaseHTTPResponse as Response

from weir.client import Client
from weir.errors import WeirError
from weir.threads import map_concurrently

_FILES_PER_REQUEST = 256
# The gateway's limits.
_MAX_RANGES = 4096
_MAX_BODY_BYTES = 2**20
# An upper bound for the JSON of a range, apart from its path.
_RANGE_BYTES = 80
_MAX_OFFSET = 2**53 - 1
_FRAME = struct.Struct(">BI")
_MORE, _FAILED = 1, 2
_RETRIED_CODES = ("Stale", "Unavailable", "DeadlineExceeded")

Result = bytes | WeirError


class Range(NamedTuple):
    """`content[start:end]` of a file."""

    path: str
    start: int = 0
    end: int = _MAX_OFFSET

    @classmethod
    def of(cls, path: str, start: int | None, end: int | None) -> Range:
        """Accepts the bounds of a slice, including NumPy's integers and `sys.maxsize`."""
        bounds = start or 0, _MAX_OFFSET if end is None else end
        return cls(path, *(max(-_MAX_OFFSET, min(int(at), _MAX_OFFSET)) for at in bounds))

    def as_json(self) -> dict[str, Any]:
        fields = self._asdict() | {"path": _api_path(self.path)}
        return {k: v for k, v in fields.items() if v != self._field_defaults.get(k)}


def read_ranges(
    client: Client, ranges: Sequence[Range], *, max_gap: int | None, concurrency: int
) -> list[Result]:
    """Returns each range's bytes or error. Ranges up to `max_gap` bytes apart are read as one."""
    covers = {} if max_gap is None else _merged(ranges, max_gap)
    batches = list(_batches(covers.get(each, each) for each in ranges))
    found: dict[Range, Result] = {}
    for results in map_concurrently(lambda batch: _read(client, batch), batches, concurrency):
        found |= results

    def result_of(wanted: Range) -> Result:
        cover = covers.get(wanted, wanted)
        result = found[cover]
        if cover == wanted or isinstance(result, WeirError):
            return result
        return result[wanted.start - cover.start : wanted.end - cover.start]

    return [result_of(each) for each in ranges]


def prefetch(client: Client, paths: Iterable[str]) -> dict[str, WeirError]:
    """Implements `WeirFileSystem.prefetch`."""
    errors = {}
    for batch in _batches(map(Range, paths)):
        body = {"paths": [_api_path(each.path) for each in batch]}
        for each in client.request("POST", "/files/prefetch", json=body, idempotent=True)["errors"]:
            errors[batch[each["index"]].path] = WeirError(each["code"], each["detail"])
    return errors


def _api_path(path: str) -> str:
    """Escapes the bytes of a name that are not UTF-8, as src/api/paths.ts expects in JSON."""
    return re.sub("[\udc80-\udcff]", lambda byte: f"\ufffd{ord(byte[0]) & 0xFF:X}", path)


def _merged(ranges: Iterable[Range], max_gap: int) -> dict[Range, Range]:
    """Maps ranges to the merged ones that cover them. Negative bounds cannot be compared."""
    groups: list[tuple[Range, list[Range]]] = []
    for each in sorted(each for each in ranges if 0 <= each.start < each.end):
        last = groups[-1][0] if groups else None
        is_near = last and last.path == each.path and each.start - last.end <= max_gap
        cover, members = groups.pop() if is_near else (each, [])
        members.append(each)
        groups.append((cover._replace(end=max(cover.end, each.end)), members))
    return {member: cover for cover, members in groups for member in members}


def _batches(ranges: Iterable[Range]) -> Iterator[list[Range]]:
    """Divides the distinct ranges into requests. Only a path that fits in none is split."""
    by_path = defaultdict(list)
    for each in dict.fromkeys(ranges):
        by_path[each.path].append(each)
    batch: list[Range] = []
    size = 0
    for path, its in by_path.items():
        range_bytes = len(json.dumps(_api_path(path))) + _RANGE_BYTES
        most = max(1, min(_MAX_RANGES, _MAX_BODY_BYTES // range_bytes))
        for at in range(0, len(its), most):
            group = its[at : at + most]
            size += range_bytes * len(group)
            if batch and (len(batch) + len(group) > _FILES_PER_REQUEST or size > _MAX_BODY_BYTES):
                yield batch
                batch, size = [], range_bytes * len(group)
            batch += group
    if batch:
        yield batch


def _read(client: Client, batch: list[Range]) -> dict[Range, Result]:
    """Repeats the files that changed or were unavailable, as the client repeats a request."""
    found: dict[Range, Result] = {}
    deadline = None

    def receive(response: Response) -> None:
        found.update((each, _next_result(response)) for each in batch)

    for attempt in count():
        body = json.dumps({"files": [each.as_json() for each in batch]}).encode()
        headers = {"Content-Type": "application/json"}
        try:
            client.send(
                "POST", "/files/read", headers=headers, body=body, idempotent=True, receive=receive
            )
        except WeirError as error:
            found.update(dict.fromkeys(batch, error))
            break
        failed = {each.path for each in batch if getattr(found[each], "code", "") in _RETRIED_CODES}
        if not failed or (deadline and time.monotonic() >= deadline):
            break
        deadline = deadline or time.monotonic() + client.retry_timeout
        batch = [each for each in batch if each.path in failed]
        time.sleep(min(0.05 * attempt, 1))
    return found


def _next_result(response: Response) -> Result:
    parts = []
    kind = _MORE
    while kind == _MORE:
        kind, length = _FRAME.unpack(_exactly(response, _FRAME.size))
        if kind > _FAILED:
            reason = "the response is not a sequence of frames. Hint: check any HTTP proxy"
            raise WeirError("ProtocolError", f"Cannot read the files: {reason}")
        parts.append(_exactly(response, length))
    if kind == _FAILED:
        problem = json.loads(parts[-1])
        return WeirError(problem["code"], problem["detail"])
    return b"".join(parts)


def _exactly(response: Response, length: int) -> bytes:
    data = response.read(length) if length else b""
    if len(data) < length:
        raise WeirError("Unavailable", "Cannot read the files: the response ended early")
    return data
