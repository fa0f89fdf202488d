"""What this account has recorded on this machine, in a format that the CLI shares.

A recorded job cannot be trusted to name local files: anyone who has the token can record one.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path


def load(key: str) -> list[str]:
    """Returns the entries that are stored under a key."""
    try:
        return os.fsdecode(_file_of(key).read_bytes()).split("\0")[:-1]
    except OSError, RuntimeError:
        return []


def store(key: str, entries: Iterable[str], *, replace: bool = False) -> None:
    """Adds entries. Does nothing without a writable home, so that jobs can still be recorded."""
    if added := set(entries).difference(() if replace else load(key)):
        with suppress(OSError, RuntimeError):
            _file_of(key).parent.mkdir(0o700, parents=True, exist_ok=True)
            with _file_of(key).open("wb" if replace else "ab") as file:
                file.write(os.fsencode("\0".join(added) + "\0"))


def _file_of(key: str) -> Path:
    state = Path(os.environ.get("XDG_STATE_HOME", ""))
    root = state if state.is_absolute() else Path.home() / ".local/state"
    return root / "weir/code" / sha256(os.fsencode(key)).hexdigest()
