"""Weir's Python client: an fsspec file system and lineage, over the REST API."""

from weir.client import Client
from weir.errors import WeirError

__all__ = ["Client", "WeirError"]
