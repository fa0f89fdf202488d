"""Brings files back from the old versions in a versioned S3 bucket."""

from dataclasses import dataclass
from datetime import datetime, timedelta

from weir.client import Client
from weir.data_jobs import run_data_job
from weir.paths import StrPath, namespace_path


@dataclass(frozen=True)
class Restored:
    """The restored files and their size in bytes, and the files that needed no change.

    `skipped` counts the files and directories that were left as they are. `skips` maps the first of
    their paths to the reasons.
    """

    files: int
    size: int
    unchanged: int
    skipped: int
    skips: dict[str, str]


def restore(
    path: StrPath,
    as_of: datetime | timedelta,
    *,
    to: StrPath | None = None,
    dry_run: bool = False,
    progress: bool = True,
    client: Client | None = None,
) -> Restored:
    """Restores a file or tree as it was, and waits for that. `KeyboardInterrupt` cancels it.

    Args:
        as_of: A time, which is local if it has no zone, or how long ago.
        to: Another path on the same mount. Default: the old path.
        dry_run: Only report what would be restored.
        progress: Show a tqdm bar.

    Raises `WeirError` if a file fails, or with the code "Cancelled" if someone cancels.
    """
    if isinstance(as_of, timedelta):
        as_of = datetime.now().astimezone() - as_of
    if not isinstance(as_of, datetime):
        raise TypeError(f"Cannot restore as of {as_of!r}: expected a datetime or a timedelta")
    client = client or Client()
    body = {
        "kind": "restore",
        "path": namespace_path(path, client),
        "asOfMs": int(as_of.timestamp() * 1000),
        "to": None if to is None else namespace_path(to, client),
        "dryRun": dry_run,
    }
    job = run_data_job(client, body, progress=progress)
    report = job["restore"]
    skips = {each["path"]: each["reason"] for each in report["skips"]}
    return Restored(
        job["matched"], job["processedBytes"], report["unchanged"], report["skipped"], skips
    )
