"""Weir's Python client: an fsspec file system and lineage, over the REST API."""

import fsspec

from weir.arrow import dataset
from weir.caching import Cached, cached, wait_cached
from weir.client import Client
from weir.data_sets import FileList
from weir.errors import WeirError
from weir.filesystem import WeirFileSystem
from weir.lineage import In, Lineage, Out
from weir.loading import Loaded, load
from weir.restoring import Restored, restore

__all__ = [
    "Cached",
    "Client",
    "FileList",
    "In",
    "Lineage",
    "Loaded",
    "Out",
    "Restored",
    "WeirError",
    "WeirFileSystem",
    "cached",
    "dataset",
    "load",
    "restore",
    "wait_cached",
]

# The entry point does this too, but only if the package is installed.
fsspec.register_implementation("weir", WeirFileSystem, clobber=True)
