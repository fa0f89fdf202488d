"""Converts the paths that users give to paths in Weir's namespace."""

import os

from weir.client import Client
from weir.errors import WeirError
from weir.mount_table import find_mounts, weir_mounts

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
        self._mounts: tuple[str, ...] = ()

    def __call__(self, path: StrPath) -> str:
        text = os.fspath(path)
        if text.startswith("weir://"):
            return "/" + text.removeprefix("weir:").lstrip("/")
        local = os.path.join(os.path.abspath(text), "")
        if "://" not in text and local.startswith(self._all_mounts):
            if mount := self._mount_of(local):
                inside = local.removeprefix(mount)
                return "/" + (inside if text.endswith("/") else inside.removesuffix("/"))
        elif text.startswith("/"):
            return text
        expected = "an absolute path, a weir:// URL, or a path in a mount of this whole cluster"
        raise WeirError("InvalidArgument", f'Cannot use the path "{text}": expected {expected}')

    def _mount_of(self, local: str) -> str | None:
        if known := next(filter(local.startswith, self._mounts), None):
            return known
        for each in find_mounts(self._client.request("GET", "/cluster").get("id", "")):
            if local.startswith(mount := os.path.join(each, "")):
                self._mounts += (mount,)
                return mount
        return None
