"""Records, runs and inspects jobs through the REST API."""

import os
import shutil
import sys
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from copy import copy
from dataclasses import replace
from functools import partial, update_wrapper
from pathlib import Path
from typing import Any, Self, Unpack, overload
from urllib.parse import quote

from urllib3 import BaseHTTPResponse

from weir.client import Client
from weir.errors import WeirError
from weir.lineage.function_edits import SCRIPT_SUFFIX, edited_functions, remember_functions
from weir.lineage.graph import Graph, Node
from weir.lineage.history import (
    Diff,
    Run,
    RunReference,
    Runs,
    diff_of,
    run_of,
    run_reference,
    run_route,
)
from weir.lineage.options import JobOptions, Paths, job_settings, listed
from weir.lineage.output import live_output, text_of
from weir.lineage.results import (
    Attempt,
    Failure,
    Job,
    JobStatus,
    Status,
    Step,
    attempt_of,
    failure_of,
    job_of,
    summary_of,
)
from weir.lineage.script import SOURCE_LINES, Definition, Script
from weir.lineage.snapshot import Snapshot, absolute, code_edits, is_installed
from weir.paths import StrPath, namespace_path

Command = str | Sequence[StrPath]
JobReference = Job | int | str


class Lineage:
    """A cluster's jobs. Methods raise `WeirError`, with the code "JobFailed" if a job fails.

    A path is "/a", "weir://a" or a path on the local mount. A job is given by its name, its id or
    a `Job`. Interrupting a call stops the wait, and running jobs continue. While a call waits, it
    prints the jobs' standard output and error with their names, unless `quiet` is set.
    """

    def __init__(self, client: Client | None = None, *, quiet: bool = False) -> None:
        self.client = client or Client()
        self.quiet = quiet

    def record(
        self, command: Command, *, inputs: Paths = (), outputs: Paths, **options: Unpack[JobOptions]
    ) -> Job:
        """Records a command with a snapshot of its scripts, without running it.

        If you have a job with this name or these outputs, it is updated unless nothing changed.

        Args:
            command: An argument list, in which "{in}", "{out}", "{in:N}" and "{out:N}" stand for
                local paths. A string runs in /bin/sh, and the paths in it are quoted.
            inputs: Files, directories and globs.
            outputs: Files, and directories with a final "/".
        """
        if not command:
            raise WeirError("InvalidArgument", "Cannot record the job: its command is empty")
        argv, shell = [os.fspath(each) for each in listed(command)], isinstance(command, str)
        if not shell and "/" in argv[0] and is_installed(absolute(argv[0])):
            argv[0] = os.path.abspath(argv[0])
        snapshot = Snapshot([".", *options.get("env", {}).get("PYTHONPATH", "").split(":")])
        snapshot.add_named(argv, shell=shell)
        return self._submit(
            inputs, outputs, argv=argv, shell=shell, **job_settings(options, snapshot)
        )

    def run(
        self, command: Command, *, inputs: Paths = (), outputs: Paths, **options: Unpack[JobOptions]
    ) -> Job:
        """Like `record`, but also runs the job unless it is up to date, and waits for it.

        If the job fails, the output paths are left as they were, and `failure` has its files.
        """
        return self._run_new(self.record(command, inputs=inputs, outputs=outputs, **options))

    @overload
    def job[**P, R](
        self, function: Callable[P, R], /, **options: Unpack[JobOptions]
    ) -> JobFunction[P, R]: ...

    @overload
    def job[**P, R](
        self, /, **options: Unpack[JobOptions]
    ) -> Callable[[Callable[P, R]], JobFunction[P, R]]: ...

    def job(self, function: Any = None, /, **options: Unpack[JobOptions]) -> Any:
        """Decorates a function so that its calls can be recorded. See `JobFunction`."""
        decorate = partial(JobFunction, lineage=self, options=options)
        return decorate if function is None else decorate(function)

    def compute(self, job: JobReference) -> Job:
        """Runs a recorded job, after the jobs that produce its missing inputs, and waits."""
        return self._compute(job, discard=False)

    def _run_new(self, job: Job) -> Job:
        return self._compute(job, discard=job.action != "unchanged")

    def _compute(self, job: JobReference, *, discard: bool) -> Job:
        *_, last = self._run_jobs(f"{_route(job)}/run", discard=discard)
        _warn([last["job"]])
        return replace(job_of(last["job"]), action=job.action if isinstance(job, Job) else None)

    def get(self, job: JobReference) -> Job:
        """Returns a job's current state. A name selects the newest version."""
        return job_of(self.client.request("GET", _route(job)))

    def attempts(self, job: JobReference) -> list[Attempt]:
        """Returns a job's last eight attempts, oldest first."""
        attempts = self.client.request("GET", f"{_route(job)}/attempts")["attempts"]
        return [attempt_of(each) for each in attempts]

    def logs(self, job: JobReference, *, attempt: int | None = None) -> str:
        """Returns what a job has printed so far, in its newest attempt or the one with this id."""
        params: dict[str, object] = {"attempt": attempt}
        texts: list[str] = []
        while True:
            page = self.client.request("GET", f"{_route(job)}/logs", params=params)
            texts += map(text_of, page["entries"])
            if not page["more"]:
                return "".join(texts)
            params["after"] = page["next"]
            # A name could select a newer version between two pages.
            job = page["entries"][0]["job"]

    def failure(
        self, job: JobReference, *, attempt: int | None = None, save: StrPath | None = None
    ) -> Failure:
        """Returns a job's newest failed attempt, or the one with this id.

        Args:
            save: A local directory into which to copy its files, and its log as "log.txt". Raises
                `FileExistsError` instead of replacing a file.
        """
        body = self.client.request("GET", f"{_route(job)}/failure", params={"attempt": attempt})
        failure = failure_of(body)
        if save is None:
            return failure
        Path(save).mkdir(mode=0o700, parents=True, exist_ok=True)
        with Path(save, "log.txt").open("x") as log:
            log.write(self.logs(failure.job, attempt=failure.attempt))
        # Links come last, so that nothing is written through one.
        for each in sorted(body["files"], key=lambda each: "target" in each):
            path = Path(save, os.path.normpath(f"/{each['path']}").lstrip("/"))
            path.parent.mkdir(parents=True, exist_ok=True)
            if "target" in each:
                path.symlink_to(each["target"])
            else:
                self._save_file(failure, each["path"], path)
                path.chmod(each["mode"] & 0o755)
        return failure

    def _save_file(self, failure: Failure, name: str, path: Path) -> None:
        with path.open("xb") as file:

            def receive(response: BaseHTTPResponse) -> None:
                file.seek(0)
                shutil.copyfileobj(response, file)

            params = {"attempt": failure.attempt, "path": name}
            route = f"{_route(failure.job)}/failure/content"
            self.client.send("GET", route, params=params, receive=receive)

    def status(self, path: StrPath | None = None, *, job: JobReference | None = None) -> Status:
        """Reports why jobs are stale: all jobs, or those that a path or job depends on.

        Recorded scripts, modules and functions are compared with those on this machine. Issues a
        `UserWarning` if a job has imported code that is not recorded, or the UFS cannot be read.
        """
        selection = self._selection(path, job)
        body = selection | code_edits(self._own_jobs(selection))
        answer = self.client.request("POST", "/lineage/status", json=body, idempotent=True)
        _add_function_edits(answer["jobs"])
        _warn(answer["jobs"])
        return Status(tuple(JobStatus(*summary_of(each)) for each in answer["jobs"]))

    def repro(
        self, path: StrPath | None = None, *, job: JobReference | None = None, force: bool = False
    ) -> list[Step]:
        """Runs the jobs that `status` reports, and stops where an output comes out unchanged.

        Fails if a function was edited, because only a new call can supply the values that it uses.
        `force` replaces files at the output paths that the jobs did not produce.
        """
        selection = self._selection(path, job)
        jobs = self._own_jobs(selection)
        for each in jobs:
            for name in edited_functions(each):
                raise WeirError(
                    "InvalidArgument",
                    f'Cannot reproduce "{each["path"]}": the function "{name}" was edited. '
                    "Hint: repeat the job's run() or record() call first",
                )
        ran: dict[str, Any] = {}
        body = selection | code_edits(jobs) | {"force": force}
        for answer in self._run_jobs("/lineage/repro", body):
            done = (each for each in answer["steps"] if each["result"] in {"ran", "reused"})
            ran |= {each["path"]: each for each in done}
        steps = [ran.get(each["path"], each) for each in answer["steps"]]
        _warn(steps)
        return [Step(*summary_of(each), each["result"]) for each in steps]

    def recover(self, path: StrPath) -> None:
        """Recomputes the lost parts of a file or directory now, instead of at the next read."""
        list(self._poll("/lineage/recover", self._selection(path, None)))

    def accept(self, job: JobReference) -> Job:
        """Publishes a recovery's differing result as a new version. Dependents become stale."""
        return job_of(self.client.request("POST", f"{_route(job)}/accept"))

    def remove(self, job: JobReference, *, cascade: bool = False) -> None:
        """Deletes a job's record and keeps its outputs. `cascade` is as for `weir lineage rm`."""
        self.client.request("DELETE", _route(job), params={"cascade": cascade})

    def log(
        self,
        path: StrPath | None = None,
        *,
        job: JobReference | None = None,
        sort: str | None = None,
        ascending: bool = False,
        limit: int | None = None,
    ) -> Runs:
        """Returns the runs of a job, or of the job that produces a path, newest first.

        Each has the parameters of its upstream runs too. `to_pandas()` gives a data frame.

        Args:
            sort: A metric or parameter, largest first unless `ascending` is set.
        """
        order = {"sort": sort, "ascending": ascending, "limit": limit}
        params = {key: value for key, value in order.items() if value is not None}
        answer = self.client.request(
            "GET", "/lineage/runs", params=params | self._selection(path, job)
        )
        return Runs(map(run_of, answer["runs"]))

    def diff(self, run: RunReference, other: RunReference | None = None) -> Diff:
        """Compares two runs, given by id or tag. A job's name stands for its current run.

        Without `other`, compares a run with the current one, and that with the one it replaced.
        """
        params = {} if other is None else {"to": run_reference(other)}
        return diff_of(self.client.request("GET", f"{run_route(run)}/diff", params=params))

    def checkout(self, run: RunReference, *, force: bool = False, only: bool = False) -> Run:
        """Puts the outputs of a run and its upstream runs back at their paths. Returns the run.

        Prints the restored runs, unless `quiet` is set, and warns of inputs that still differ.

        Args:
            force: Replace files that the job did not produce, or that were modified since.
            only: Leave the upstream jobs as they are.
        """
        for answer in self._poll(f"{run_route(run)}/checkout", {"force": force, "only": only}):
            for step in answer["steps"]:
                how = {"restored": "copied", "recomputed": "recomputed"}.get(step["result"])
                if how and not self.quiet:
                    text = f"Checked out run {step['id']} of {step['job']!r} ({how})"
                    print(text, file=sys.stderr)
        for text in answer["warnings"]:
            warnings.warn(text, stacklevel=2)
        return run_of(answer["run"])

    def tag(self, run: RunReference, name: str, *, only: bool = False) -> Run:
        """Names a run, and keeps its outputs and those of its upstream runs until `untag`.

        Args:
            only: Do not keep the upstream runs.
        """
        route = f"{run_route(run)}/tags/{quote(name, safe='')}"
        answer = self.client.request("PUT", route, params={"only": only})
        for text in answer["warnings"]:
            warnings.warn(text, stacklevel=2)
        return run_of(answer)

    def untag(self, name: str) -> None:
        """Removes a tag. The retention policy then applies to its run again."""
        self.client.request("DELETE", f"{run_route(name)}/tags/{quote(name, safe='')}")

    def graph(self, path: StrPath | None = None, *, job: JobReference | None = None) -> Graph:
        """Returns the newest 2,000 jobs, or those upstream and downstream of a path or job."""
        answer = self.client.request("GET", "/lineage/graph", params=self._selection(path, job))
        nodes = tuple(
            Node(each["id"], each.get("name"), each["path"], each["state"], tuple(each["parents"]))
            for each in answer["nodes"]
        )
        return Graph(nodes, answer["truncated"])

    def _submit(self, inputs: Paths, outputs: Paths, **body: object) -> Job:
        if isinstance(metrics := body.get("metrics"), str):
            body["metrics"] = namespace_path(metrics, self.client)
        body["inputs"] = [namespace_path(path, self.client) for path in listed(inputs)]
        body["outputs"] = [namespace_path(path, self.client) for path in listed(outputs)]
        return job_of(self.client.request("POST", "/lineage/jobs", json=body, idempotent=True))

    def _selection(self, path: StrPath | None, job: JobReference | None) -> dict[str, object]:
        selection: dict[str, object] = {} if job is None else {"job": _reference(job)}
        return (
            selection if path is None else {**selection, "path": namespace_path(path, self.client)}
        )

    def _own_jobs(self, selection: dict[str, object]) -> list[Any]:
        jobs = self.client.request("GET", "/lineage/status", params=selection)["jobs"]
        # Another user's job must not choose which local files are uploaded.
        return [job for job in jobs if job["own"]]

    def _run_jobs(self, route: str, body: object = None, **query: object) -> list[Any]:
        with nullcontext() if self.quiet else live_output(self.client) as watch:
            return list(self._poll(route, body, watch=watch, **query))

    def _poll(self, route: str, body: object = None, **query: object) -> Iterator[Any]:
        """Repeats a request that waits for jobs until it is finished, and yields each answer."""
        params = {"waitMs": round(1000 * min(max(self.client.timeout / 2, 1), 30)), **query}
        while True:
            answer = self.client.request("POST", route, params=params, json=body, idempotent=True)
            yield answer
            if answer["finished"]:
                return


class JobFunction[**P, R](Definition):
    """A function that can run as a job. Calling it directly runs it here, as before.

    In a job, each `In` and `Out` argument becomes a local `pathlib.Path`, or a sorted list of them
    for a glob. The return value is ignored. The job stores the function's source, its other
    arguments, and the current values of the variables and helper functions that it uses. Arguments
    that are numbers or booleans become parameters in the job's history.
    """

    def __init__(self, function: Callable[P, R], lineage: Lineage, options: JobOptions) -> None:
        update_wrapper(self, function)
        super().__init__(function)
        self._call = function
        self._lineage = lineage
        self._options = options

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R:
        return self._call(*args, **kwargs)

    def options(self, **options: Unpack[JobOptions]) -> Self:
        """Returns a copy with changed options, such as a name for each call in a loop."""
        changed = copy(self)
        changed._options = self._options | options
        return changed

    def record(self, /, *args: object, **kwargs: object) -> Job:
        """Records or updates a job that calls the function with these arguments."""
        script, name = Script(self, args, kwargs), self.function.__name__
        if not script.outputs:
            hint = 'pass an argument such as weir.Out("/result")'
            raise WeirError(
                "InvalidArgument", f'Cannot record "{name}": it has no output. Hint: {hint}'
            )
        if (token := self._lineage.client.settings.token) and token in script.text:
            raise WeirError(
                "InvalidArgument",
                f'Cannot record "{name}": a value that it uses contains your credentials. '
                "Hint: pass files as In and Out arguments",
            )
        # This file exists only in the snapshot, and its name cannot shadow a module.
        file = name + SCRIPT_SUFFIX
        remember_functions(Path.cwd() / file, script)
        snapshot = Snapshot(sys.path)
        snapshot.add_script(Path.cwd() / file, script.text.encode())
        # A fixed hash seed makes the order of sets repeatable.
        env = {"PYTHONHASHSEED": "0", **snapshot.path_variable(), **self._options.get("env", {})}
        env[SOURCE_LINES] = script.source_lines
        params = {**script.params, **self._options.get("params", {})}
        settings = job_settings(self._options | {"env": env, "params": params}, snapshot)
        argv = [sys.executable, file, *script.arguments]
        return self._lineage._submit(script.inputs, script.outputs, argv=argv, **settings)

    def run(self, /, *args: object, **kwargs: object) -> Job:
        """Like `record`, but also runs the job unless it is up to date, and waits for it."""
        return self._lineage._run_new(self.record(*args, **kwargs))


def _warn(jobs: list[Any]) -> None:
    for job in jobs:
        for text in job["warnings"]:
            warnings.warn(f"Job {job.get('name', job['id'])!r} {text}", stacklevel=3)


def _add_function_edits(jobs: list[Any]) -> None:
    """Adds the reasons that a gateway cannot know to jobs that are in dependency order."""
    labels: dict[int, str] = {}
    for job in jobs:
        for name in edited_functions(job):
            job["reasons"].append({"kind": "code", "message": f'changed function "{name}"'})
        for label in filter(None, map(labels.get, job["parents"])):
            job["reasons"].append({"kind": "upstream", "message": f"stale upstream job {label}"})
        if job["reasons"] and not job["stale"]:
            labels[job["id"]] = f'"{job["name"]}"' if "name" in job else f'for "{job["path"]}"'


def _reference(job: JobReference) -> str:
    return str(job.id if isinstance(job, Job) else job)


def _route(job: JobReference) -> str:
    return f"/lineage/jobs/{quote(_reference(job), safe='')}"
