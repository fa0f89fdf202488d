"""The settings that commands and functions share, and their form in the REST API."""

import os
from collections.abc import Mapping, Sequence
from typing import Literal, TypedDict

from weir.lineage.snapshot import Snapshot, absolute, python_variables
from weir.paths import StrPath

Paths = StrPath | Sequence[StrPath]


class JobOptions(TypedDict, total=False):
    """Keyword arguments that describe a job.

    Attributes:
        name: Unique among your jobs. Recording the same name again updates that job.
        code: Local files and directories to snapshot besides those that are found automatically.
        env: Environment variables. A job does not inherit the caller's.
        labels: For `weir lineage ls --label`.
        stdout: Write standard output to the first output.
        deterministic: If false, outputs are persisted immediately and never recomputed.
        resumable: Give the job a directory, `$WEIR_CHECKPOINT_DIR`, that its next attempt finds.
        copy_inputs: Copy large inputs too, for a program that changes or removes them.
        checkpoint: "eager" (default) replicates and persists outputs; "lazy" relies on reruns.
        timeout: Seconds after which an attempt fails. Default: no limit.
        attempts: How often to try a program that fails. Default: 1. A lost worker does not count.
        force: Replace existing files at the output paths, even if they differ from the result.
        metrics: A JSON or YAML output whose values are stored with each run.
        params: Values that describe the run in the job's history.
        keep_runs: Replaced runs that keep their outputs. Default: `master.historyRuns`.
        keep_for: Seconds for which they keep them. Default: `master.historyAgeMs`.
        cpus: A limit in cores.
        memory: A limit in bytes.
        gpus: GPUs that the job has to itself. Default: none.
        partition: A Slurm partition that the admin allows.
        image: A container image that the admin allows, for jobs on Kubernetes.
    """

    name: str
    code: Paths
    env: Mapping[str, str]
    labels: Mapping[str, str]
    stdout: bool
    deterministic: bool
    resumable: bool
    copy_inputs: bool
    checkpoint: Literal["eager", "lazy"]
    timeout: float
    attempts: int
    force: bool
    metrics: StrPath
    params: Mapping[str, object]
    keep_runs: int
    keep_for: float
    cpus: float
    memory: int
    gpus: int
    partition: str
    image: str


def listed(paths: Paths) -> list[StrPath]:
    return [paths] if isinstance(paths, str | os.PathLike) else list(paths)


def job_settings(options: JobOptions, snapshot: Snapshot) -> dict[str, object]:
    """Adds the declared code to `snapshot`, and returns the settings for `POST /lineage/jobs`."""
    for name in options.keys() - JobOptions.__optional_keys__:
        known = ", ".join(JobOptions.__annotations__)
        raise TypeError(f"Cannot use the job option {name!r}: expected one of {known}")
    declared = sorted({absolute(path) for path in listed(options.get("code", ()))})
    for path in declared:
        snapshot.add_tree(path)
    snapshot.approve(os.getcwd(), declared)
    settings = {
        "name": options.get("name"),
        "code": snapshot.uploads(),
        "declaredCode": list(map(str, declared)),
        "workingDirectory": os.getcwd(),
        "environment": {**python_variables(), **options.get("env", {})},
        "labels": dict(options.get("labels", {})),
        "captureStdout": options.get("stdout"),
        "deterministic": options.get("deterministic"),
        "resumable": options.get("resumable"),
        "copyInputs": options.get("copy_inputs"),
        "checkpoint": options.get("checkpoint"),
        "timeoutMs": _thousandths(options.get("timeout")),
        "maxAttempts": options.get("attempts"),
        "force": options.get("force"),
        "metrics": os.fspath(options.get("metrics", "")) or None,
        "params": {key: str(value) for key, value in options.get("params", {}).items()} or None,
        "keepRuns": options.get("keep_runs"),
        "keepMs": _thousandths(options.get("keep_for")),
        "cpuMillis": _thousandths(options.get("cpus")),
        "memoryBytes": options.get("memory"),
        "gpus": options.get("gpus"),
        "partition": options.get("partition"),
        "image": options.get("image"),
    }
    return {key: value for key, value in settings.items() if value is not None}


def _thousandths(value: float | None) -> int | None:
    return None if value is None else round(value * 1000)
