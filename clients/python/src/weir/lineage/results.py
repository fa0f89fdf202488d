"""The values that `Lineage` returns, and their conversion from REST responses."""

from dataclasses import dataclass
from datetime import UTC, datetime
from html import escape
from typing import Any, Literal

from weir.lineage.history import IoTime, io_of


@dataclass(frozen=True)
class Job:
    """One version of a job. Directories in `inputs` and `outputs` end in "/".

    Attributes:
        diverged: A recovery gave a different result; see `Lineage.accept`.
        action: The effect of the `record` or `run` call that returned this value.
    """

    id: int
    name: str | None
    state: Literal["recorded", "running", "done", "failed"]
    inputs: tuple[str, ...]
    outputs: tuple[str, ...]
    diverged: bool
    action: Literal["recorded", "updated", "unchanged"] | None


@dataclass(frozen=True)
class Attempt:
    """One execution of a job. `error` is the reason for a failure; see also `Lineage.logs`."""

    id: int
    worker: int
    state: Literal["running", "done", "failed"]
    started: datetime
    error: str | None


@dataclass(frozen=True)
class Failure:
    """A failed attempt. `files` maps the relative paths of its kept files to their sizes in bytes.

    Attributes:
        omitted: At least so many files exceeded the limits, and were not kept.
        io: None unless its program has exited.
    """

    job: int
    attempt: int
    exit_code: int | None
    error: str
    files: dict[str, int]
    omitted: int
    io: IoTime | None = None


@dataclass(frozen=True)
class Reason:
    """Why a job is stale."""

    kind: Literal["new", "input", "code", "parameter", "output", "upstream"]
    message: str


@dataclass(frozen=True)
class JobStatus:
    """A job, whose first output is `path`. It is up to date if there are no `reasons`."""

    id: int
    name: str | None
    path: str
    reasons: tuple[Reason, ...]


@dataclass(frozen=True)
class Step(JobStatus):
    """The result of `repro` for one job. Another user's stale job is "skipped"."""

    result: Literal["ran", "reused", "unchanged", "skipped"]


@dataclass(frozen=True)
class Status:
    """Jobs in dependency order. A notebook shows them as a table."""

    jobs: tuple[JobStatus, ...]

    @property
    def stale(self) -> tuple[JobStatus, ...]:
        """The jobs that are not up to date."""
        return tuple(job for job in self.jobs if job.reasons)

    def __str__(self) -> str:
        return "\n".join(f"{name} ({path}): {text}" for name, path, text in self._rows())

    def _repr_html_(self) -> str:
        rows = ("".join(f"<td>{escape(cell)}</td>" for cell in row) for row in self._rows())
        body = "".join(f"<tr>{row}</tr>" for row in rows)
        return f"<table><tr><th>Job</th><th>Output</th><th>Status</th></tr>{body}</table>"

    def _rows(self) -> list[tuple[str, str, str]]:
        return [
            (
                job.name or str(job.id),
                job.path,
                "; ".join(reason.message for reason in job.reasons) or "up to date",
            )
            for job in self.jobs
        ]


def job_of(body: Any) -> Job:
    inputs, outputs = (tuple(map(_declared_path, body[side])) for side in ("inputs", "outputs"))
    return Job(
        body["id"],
        body.get("name"),
        body["state"],
        inputs,
        outputs,
        body["diverged"],
        body.get("action"),
    )


def attempt_of(body: Any) -> Attempt:
    started = datetime.fromtimestamp(body["startedMs"] / 1000, UTC)
    return Attempt(body["id"], body["worker"], body["state"], started, body.get("error"))


def failure_of(body: Any) -> Failure:
    files = {each["path"]: each["size"] for each in body["files"]}
    about = body["job"], body["attempt"], body.get("exitCode"), body["error"]
    return Failure(*about, files, body["omittedFiles"], io_of(body))


def summary_of(body: Any) -> tuple[int, str | None, str, tuple[Reason, ...]]:
    reasons = tuple(Reason(each["kind"], each["message"]) for each in body["reasons"])
    return body["id"], body.get("name"), body["path"], reasons


def _declared_path(file: dict[str, str]) -> str:
    return f"{file['path'].rstrip('/')}/" if file["kind"] == "directory" else file["path"]
