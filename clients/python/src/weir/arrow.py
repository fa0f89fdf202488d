"""Opens Weir paths for pyarrow and polars, which do not look up URL schemes in fsspec."""

from glob import has_magic
from typing import Any

lazy import pyarrow.dataset

from weir.errors import WeirError
from weir.filesystem import WeirFileSystem


def dataset(path: str, *, storage_options: dict[str, Any] | None = None, **options: Any) -> Any:
    """Returns a `pyarrow.dataset.Dataset` of a file, a directory or a glob. Needs pyarrow.

    Scans read only the columns and row groups that they need. For polars, pass the result to
    `polars.scan_pyarrow_dataset`.

    Args:
        path: "weir://a" or "/a".
        storage_options: Arguments for `WeirFileSystem`.
        options: Those of `pyarrow.dataset.dataset`. The defaults are Parquet and Hive partitions.

    Raises:
        FileNotFoundError: The path does not exist, or the glob matches nothing.
    """
    fs = WeirFileSystem(**(storage_options or {}))
    source = fs._strip_protocol(path)
    if has_magic(source) and not fs.exists(source):
        matches = fs.glob(source, detail=True)
        source = [name for name, entry in matches.items() if entry["type"] == "file"]
        if not source:
            raise WeirError("NotFound", f'Cannot read "{path}": no file matches it')
    return pyarrow.dataset.dataset(source, filesystem=fs, **{"partitioning": "hive", **options})
