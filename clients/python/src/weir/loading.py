"""Loads files into the workers' caches ahead of use."""

import time
from contextlib import suppress
from dataclasses import dataclass

# In a notebook without widgets, this import warns.
lazy from tqdm.auto import tqdm

from weir.client import Client
from weir.errors import WeirError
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
    body = {"kind": "load", "path": path} | {k: v for k, v in options.items() if v is not None}
    job = client.request("POST", "/data-jobs", json=body)
    route = f"/data-jobs/{job['id']}"
    try:
        with tqdm(desc=path, unit="B", unit_scale=True, disable=not progress) as bar:
            while True:
                is_done = job["state"] == "done"
                bar.total = job["processedBytes"] if is_done else job.get("totalBytes")
                bar.set_postfix(files=str(job["done"]), refresh=False)
                bar.update(job["processedBytes"] - bar.n)
                if job["state"] != "running":
                    break
                time.sleep(0.2)
                job = client.request("GET", route)
    except KeyboardInterrupt:
        with suppress(WeirError):
            client.request("POST", f"{route}/cancel", idempotent=True)
        raise
    if job["state"] == "cancelled":
        raise WeirError("Cancelled", f'Cannot load "{path}": data job {job["id"]} was cancelled')
    if job["failed"] > 0:
        details = "".join(f'\n"{each["path"]}": {each["detail"]}' for each in job["failures"])
        message = f'Cannot load {job["failed"]} of {job["matched"]} files in "{path}"{details}'
        raise WeirError(job["failures"][0]["code"], message)
    return Loaded(job["done"], job["processedBytes"], job["movedBytes"])
