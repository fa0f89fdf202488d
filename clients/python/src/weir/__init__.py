"""Weir's Python client: an fsspec file system and lineage, over the REST API."""

import fsspec

from weir.client import Client
from weir.errors import WeirError
from weir.filesystem import WeirFileSystem

__all__ = ["Client", "WeirError", "WeirFileSystem"]

# The entry point does this too, but only if the package is installed.
fsspec.register_implementation("weir", WeirFileSystem, clobber=True)
