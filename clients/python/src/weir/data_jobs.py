"""Runs a data job, and waits for it."""

import time
from contextlib import suppress
from typing import Any

# In a notebook without widgets, this import warns.
lazy from tqdm.auto import tqdm

from weir.client import Client
from weir.errors import WeirError


def run_data_job(client: Client, body: dict[str, Any], *, progress: bool) -> dict[str, Any]:
    """Starts a job with the fields of `body` that are not None, and returns its final status.

    `KeyboardInterrupt` cancels the job. Raises `WeirError` if a file fails, or with the code
    "Cancelled" if someone cancels.
    """
    verb, path = body["kind"], body["path"]
    given = {name: value for name, value in body.items() if value is not None}
    job: dict[str, Any] = client.request("POST", "/data-jobs", json=given)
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
        raise WeirError("Cancelled", f'Cannot {verb} "{path}": data job {job["id"]} was cancelled')
    if job["failed"] > 0:
        details = "".join(f'\n"{each["path"]}": {each["detail"]}' for each in job["failures"])
        message = f'Cannot {verb} {job["failed"]} of {job["matched"]} files in "{path}"{details}'
        raise WeirError(job["failures"][0]["code"], message)
    return job
