"""Converts the paths that users give to paths in Weir's namespace."""

import os
from pathlib import Path

from weir.client import Client
from weir.errors import WeirError
from weir.mount_table import find_mount, weir_mounts

StrPath = str | os.PathLike[str]


def namespace_path(path: StrPath, client: Client) -> str:
    """Accepts "weir://a", "/a" or a path on the cluster's local mount. Keeps a final slash."""
    text = os.fspath(path)
    if text.startswith("weir://"):
        return "/" + text.removeprefix("weir:").lstrip("/")
    local = Path(os.path.abspath(text))
    if "://" not in text and any(local.is_relative_to(each.directory) for each in weir_mounts()):
        mount = find_mount(client.request("GET", "/cluster").get("id", ""))
        if mount and local.is_relative_to(mount):
            inside = str("/" / local.relative_to(mount))
            return os.path.join(inside, "") if text.endswith("/") else inside
    elif text.startswith("/"):
        return text
    expected = "an absolute path, a weir:// URL, or a path in a mount of this whole cluster"
    raise WeirError("InvalidArgument", f'Cannot use the path "{text}": expected {expected}')
