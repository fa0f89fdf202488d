"""Loads files into the workers' caches ahead of use."""

from dataclasses import dataclass

from weir.client import Client
from weir.data_jobs import run_data_job
from weir.paths import StrPath, namespace_path


@dataclass(frozen=True)
class Loaded:
    """The selected files, their size in bytes, and the bytes that were not cached before."""

    files: int
    size: int
    loaded_bytes: int


def load(
    path: StrPath,
    *,
    pattern: str | None = None,
    replicas: int | None = None,
    bytes_per_second: int | None = None,
    progress: bool = True,
    client: Client | None = None,
) -> Loaded:
    """Caches a file or tree and waits for it. `KeyboardInterrupt` cancels the load.

    Args:
        pattern: A glob for the paths below the directory, such as "**/*.png".
        replicas: The number of workers that cache each block. Default: 1.
        progress: Show a tqdm bar.

    Raises `WeirError` if a file fails to load, or with the code "Cancelled" if someone cancels.
    """
    client = client or Client()
    path = namespace_path(path, client)
    options = {"pattern": pattern, "replicas": replicas, "bytesPerSecond": bytes_per_second}
    job = run_data_job(client, {"kind": "load", "path": path} | options, progress=progress)
    return Loaded(job["done"], job["processedBytes"], job["movedBytes"])
