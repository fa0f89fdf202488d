"""Converts the paths that users give to paths in Weir's namespace."""

import os

from weir.client import Client
from weir.errors import WeirError
from weir.mount_table import find_mount, weir_mounts

StrPath = str | os.PathLike[str]


def namespace_path(path: StrPath, client: Client) -> str:
    """Accepts "weir://a", "/a" or a path on the cluster's local mount. Keeps a final slash."""
    return NamespacePaths(client)(path)


class NamespacePaths:
    """Like `namespace_path`, but looks the mounts up only once."""

    def __init__(self, client: Client) -> None:
        self._client = client
        # These end with a slash.
        self._all_mounts = tuple(os.path.join(each.directory, "") for each in weir_mounts())
        self._mount: str | None = None

    def __call__(self, path: StrPath) -> str:
        text = os.fspath(path)
        if text.startswith("weir://"):
            return "/" + text.removeprefix("weir:").lstrip("/")
        local = os.path.join(os.path.abspath(text), "")
        if "://" not in text and local.startswith(self._all_mounts):
            if self._mount is None:
                found = find_mount(self._client.request("GET", "/cluster").get("id", ""))
                self._mount = os.path.join(found, "") if found else None
            if self._mount and local.startswith(self._mount):
                inside = local.removeprefix(self._mount)
                return "/" + (inside if text.endswith("/") else inside.removesuffix("/"))
        elif text.startswith("/"):
            return text
        expected = "an absolute path, a weir:// URL, or a path in a mount of this whole cluster"
        raise WeirError("InvalidArgument", f'Cannot use the path "{text}": expected {expected}')
