"""The runs of a job and their differences, and their conversion from REST responses."""

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from importlib.util import find_spec
from typing import Any, Literal
from urllib.parse import quote

lazy import pandas

Outputs = Literal["current", "kept", "partial", "gone"]
Value = float | bool | str
Change = Literal["added", "removed", "modified"]


@dataclass(frozen=True)
class Upstream:
    """A run that led to another. `job` is its job's name, or else its first output."""

    id: int
    job: str
    params: dict[str, str]
    outputs: Outputs


@dataclass(frozen=True)
class IoTime:
    """A run's time in I/O.

    Attributes:
        inputs: Providing its inputs, before the program started.
        reads: The part of the run's duration in which it waited for mounted inputs.
        outputs: Storing its outputs, after the program ended.
    """

    inputs: timedelta
    reads: timedelta
    outputs: timedelta


@dataclass(frozen=True)
class Run:
    """A version of a job that computed a result.

    Attributes:
        params: Those of the run and of all its upstream runs.
        outputs: "current" for the job's present run; "kept" if the history has its outputs;
            "partial" if only some are left.
        copies: The later versions that copied its outputs instead of running.
        upstream: One run of each upstream job, in dependency order.
        kept_for: The tags of downstream runs that keep this run.
        io: None for a run of an earlier release.
    """

    id: int
    finished: datetime
    duration: timedelta
    params: dict[str, str]
    metrics: dict[str, Value]
    tags: tuple[str, ...]
    outputs: Outputs
    copies: tuple[int, ...]
    upstream: tuple[Upstream, ...]
    kept_for: tuple[str, ...]
    io: IoTime | None = None


class Runs(list[Run]):
    """A list of runs. A notebook shows it as a table if pandas is installed."""

    def to_pandas(self) -> pandas.DataFrame:
        """Returns a data frame with a row for each run, indexed by its id.

        The columns are `finished`, `duration`, `outputs` and `tags`, then the metrics, and then the
        parameters. A name that is taken gets the prefix "metrics." or "params.". A parameter is
        numeric or boolean if all its values are.

        Raises:
            ImportError: pandas is not installed.
        """
        fixed = ("finished", "duration", "outputs", "tags")
        columns: dict[str, list[Any]] = {key: [getattr(run, key) for run in self] for key in fixed}
        for part in ("metrics", "params"):
            rows = [getattr(run, part) for run in self]
            for name in dict.fromkeys(name for row in rows for name in row):
                values = [row.get(name) for row in rows]
                title = f"{part}.{name}" if name in columns else name
                columns[title] = _typed(values) if part == "params" else values
        return pandas.DataFrame(columns, index=pandas.Index([run.id for run in self], name="run"))

    def _repr_html_(self) -> str | None:
        return self.to_pandas().to_html() if find_spec("pandas") else None


def _typed(texts: list[str | None]) -> list[Any]:
    parsers: list[Callable[[str], object]] = [
        int,
        float,
        lambda text: {"true": True, "false": False}[text.lower()],
    ]
    for parse in parsers:
        with suppress(ValueError, KeyError):
            return [None if text is None else parse(text) for text in texts]
    return texts


@dataclass(frozen=True)
class Diff:
    """The differences between runs `before` and `after`, and between their upstream runs.

    Attributes:
        upstream: Both runs of each upstream job in which they differ. The names of such a job's
            settings and metrics begin with the job and a colon.
        code: A unified diff for each changed file, or None if it is binary or large.
        parameters: Both values of each changed parameter; None for environment variables.
        metrics: Both values of every metric; None where a run lacks it.
        packages: Both versions of each changed package; None where a run lacks it.
    """

    before: int
    after: int
    code: dict[str, str | None]
    parameters: dict[str, tuple[str | None, str | None]]
    inputs: dict[str, Change]
    outputs: dict[str, Change]
    metrics: dict[str, tuple[Value | None, Value | None]]
    upstream: dict[str, tuple[int | None, int | None]]
    packages: dict[str, tuple[str | None, str | None]]


RunReference = Run | int | str


def run_reference(run: RunReference) -> str:
    return str(run.id if isinstance(run, Run) else run)


def run_route(run: RunReference) -> str:
    return f"/lineage/runs/{quote(run_reference(run), safe='')}"


def io_of(body: Any) -> IoTime | None:
    if (io := body.get("io")) is None:
        return None
    return IoTime(*(timedelta(milliseconds=io[key]) for key in ("inputMs", "readMs", "outputMs")))


def run_of(body: Any) -> Run:
    return Run(
        body["id"],
        datetime.fromtimestamp(body["finishedAtMs"] / 1000).astimezone(),
        timedelta(milliseconds=body["durationMs"]),
        body["params"],
        body["metrics"],
        tuple(body["tags"]),
        body["outputs"],
        tuple(body["copies"]),
        tuple(
            Upstream(each["id"], each["job"], each["params"], each["outputs"])
            for each in body["upstream"]
        ),
        tuple(body["keptFor"]),
        io_of(body),
    )


def diff_of(body: Any) -> Diff:
    parameters, metrics, upstream, packages = (
        {each["name"]: (each.get("from"), each.get("to")) for each in body[key]}
        for key in ("parameters", "metrics", "upstream", "packages")
    )
    inputs, outputs = (
        {each["path"]: each["change"] for each in body[key]} for key in ("inputs", "outputs")
    )
    code = {each["path"]: each.get("patch") for each in body["code"]}
    return Diff(
        body["from"], body["to"], code, parameters, inputs, outputs, metrics, upstream, packages
    )
