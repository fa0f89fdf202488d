"""A real, temporary cluster for tests and examples."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping
from glob import glob
from itertools import product
from pathlib import Path
from typing import Any, Self

import yaml

from weir.client import Client
from weir.errors import WeirError

_TIMEOUT_S = 120
_DETECTION_TIMEOUT_S = 30


class EphemeralCluster:
    """Runs `weir start --ephemeral` on free ports. Use it as a context manager.

    The CLI is $WEIR_TEST_CLI (a command line), or else `weir` on the PATH.

    Args:
        fuse: Also mount the cluster, at `mount_point`.
        settings: The contents of weir.yaml, such as `{"worker": {"blockSizeBytes": 2**20}}`.

    Attributes:
        home: The temporary directory in which the cluster runs.
        config: The generated configuration file.
        endpoint: The gateway's URL.
        token: An admin's token.
        client: A REST client with that token.
        environment: The variables that select this cluster, for Python and the CLI.
    """

    def __init__(self, *, fuse: bool = False, settings: Mapping[str, Any] | None = None) -> None:
        self.command = shlex.split(os.environ.get("WEIR_TEST_CLI") or "weir")
        if shutil.which(self.command[0]) is None:
            raise WeirError(
                "ConfigInvalid",
                f'Cannot start a cluster: "{self.command[0]}" is not on the PATH. Hint: set '
                'WEIR_TEST_CLI="node REPOSITORY/dist/programs/cli/main.js"',
            )
        self.home = Path(tempfile.mkdtemp(prefix="weir-")).resolve()
        self.config = self.home / ".weir" / "ephemeral" / "weir.yaml"
        self.mount_point = self.home / "mnt" if fuse else None
        (self.home / "weir.yaml").write_text(yaml.safe_dump(dict(settings or {})))
        flags = ["--ephemeral", "--ports=auto", *([] if fuse else ["--no-fuse"])]
        with open(self.home / "start.log", "wb") as log:
            self._process = self.spawn("start", *flags, stdout=log, stderr=log)
        try:
            self.token = self._wait_for_token()
            self.client = Client(token=self.token, config=self.config)
            self.endpoint = self.client.settings.endpoints[0]
        except BaseException:
            self.stop()
            raise
        self.environment = {
            "WEIR_CONFIG": str(self.config),
            "WEIR_ENDPOINT": self.endpoint,
            "WEIR_TOKEN": self.token,
        }

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def spawn(self, *arguments: str, **options: Any) -> subprocess.Popen[str]:
        """Starts `weir ARGUMENTS` as the cluster's owner. `options` are those of `Popen`."""
        # Inherited WEIR_ variables could point at the data of a real cluster.
        env = {name: value for name, value in os.environ.items() if not name.startswith("WEIR_")}
        options = {"cwd": self.home, "env": env, "stdin": subprocess.DEVNULL, **options}
        return subprocess.Popen([*self.command, *arguments], text=True, **options)

    def cli(self, *arguments: str) -> str:
        """Runs `weir ARGUMENTS` and returns its output. Raises `CalledProcessError`."""
        with self.spawn(*arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
            output, errors = process.communicate()
        if process.returncode != 0:
            error = subprocess.CalledProcessError(process.returncode, process.args, output, errors)
            error.add_note(errors)
            raise error
        return output

    def wipe_workers(self, *ids: int) -> None:
        """Kills workers (default: all), erases their data, and restarts them.

        Returns once the masters have noticed the loss. `ids` are those of `weir workers ls`.
        """
        names = {self._reported_ids(name)[-1]: name for name in ("worker-1", "worker-2")}
        chosen = [names[id] for id in ids or names]
        starts = {name: len(self._reported_ids(name)) for name in chosen}
        tiers = yaml.safe_load(self.config.read_text())["worker"]["tiers"]
        doomed = self._sole_replicas(ids or names)
        # Outputs have two replicas by default, so the loss of one worker would not affect them.
        jobs = self._cached_jobs() if len(set(chosen)) == len(names) else set()
        # The supervisor must not restart a worker before its data is gone.
        self._signal("supervisor", signal.SIGSTOP)
        try:
            for name in chosen:
                self._signal(name, signal.SIGKILL)
            for name, tier in product(chosen, tiers):
                for directory in tier["directories"]:
                    shutil.rmtree(Path(directory).with_name(name) / "block-files")
        finally:
            self._signal("supervisor", signal.SIGCONT)
        deadline = time.monotonic() + _TIMEOUT_S
        while any(len(self._reported_ids(name)) == starts[name] for name in chosen):
            if time.monotonic() > deadline:
                raise WeirError("DeadlineExceeded", f"Cannot restart {' and '.join(chosen)}")
            time.sleep(0.05)
        # This wait may expire: a file that is recomputed at once looks as if it was never lost.
        deadline = time.monotonic() + _DETECTION_TIMEOUT_S
        while (doomed or jobs) and time.monotonic() < deadline:
            time.sleep(0.05)
            doomed &= self._sole_replicas(ids or names)
            jobs &= self._cached_jobs()

    def stop(self) -> None:
        """Stops the cluster and deletes its state."""
        self._process.terminate()
        self._process.wait(_TIMEOUT_S)
        # Deleting through a leftover mount would delete files in the mounted UFS.
        if self.home.exists() and not os.path.ismount(self.home / "mnt"):
            shutil.rmtree(self.home)

    def _signal(self, name: str, number: signal.Signals) -> None:
        """Signals one of the cluster's processes. After SIGKILL, waits until it has exited."""
        pid = json.loads((self.home / ".weir" / "run" / f"{name}.pid").read_text())["pid"]
        os.kill(pid, number)
        while number == signal.SIGKILL and len(glob(f"/proc/{pid}/task/*")) > 1:
            time.sleep(0.01)

    def _sole_replicas(self, workers: Iterable[int]) -> set[tuple[int, str]]:
        """Returns a sample of the files that the masters believe to be on only one worker."""
        impacts = {id: self.client.request("GET", f"/workers/{id}/impact") for id in workers}
        return {
            (id, file["path"])
            for id, impact in impacts.items()
            for file in impact["recomputed"]["examples"] + impact["lost"]["examples"]
        }

    def _cached_jobs(self) -> set[int]:
        """Returns the jobs whose outputs the masters believe to be on workers only."""
        nodes = self.client.request("GET", "/lineage/graph")["nodes"]
        return {node["id"] for node in nodes if node["state"] == "cached"}

    def _reported_ids(self, name: str) -> list[int]:
        """Returns the id that a worker reported each time it became ready."""
        log = (self.config.with_name("logs") / f"{name}.log").read_text()
        return [int(id) for id in re.findall(r'READY.*"worker":(\d+)', log)]

    def _wait_for_token(self) -> str:
        """Waits for the owner's token, which `weir start` writes once the cluster is ready."""
        file = self.config.with_name("owner-token")
        deadline = time.monotonic() + _TIMEOUT_S
        while not file.exists():
            if self._process.poll() is not None or time.monotonic() > deadline:
                log = (self.home / "start.log").read_text()
                raise WeirError("Unavailable", f"Cannot start a cluster:\n{log}")
            time.sleep(0.05)
        return file.read_text()
