"""A CSV → zarr → partitioned Parquet → summary pipeline gives the same files as on a local disk."""

import random
import runpy
import shutil
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

import weir

JOBS = {
    "north": ("to_zarr.py", ["/raw/north"], "/out/north.zarr/"),
    "south": ("to_zarr.py", ["/raw/south"], "/out/south.zarr/"),
    "parts": ("to_parquet.py", ["/out/north.zarr", "/out/south.zarr"], "/out/parts/"),
    "summary": ("summarize.py", ["/out/parts"], "/out/summary.csv"),
}


class Pipeline:
    """The same inputs and scripts in Weir and in the working directory."""

    def __init__(self, cluster):
        self.lineage = weir.Lineage(cluster.client)
        self.fs = weir.WeirFileSystem(cluster.endpoint, cluster.token, mount=False)

    def add_input(self, path, sensors):
        rng = random.Random(path)
        rows = "".join(f"{rng.randrange(sensors)},{rng.randrange(1000)}\n" for _ in range(100))
        local = Path(f"disk{path}")
        local.parent.mkdir(parents=True, exist_ok=True)
        local.write_text(f"sensor,reading\n{rows}")
        self.fs.pipe_file(path, local.read_bytes())

    def run(self):
        for name, (script, inputs, output) in JOBS.items():
            command = ["python", script, "{in}", "{out}"]
            self.lineage.run(command, inputs=inputs, outputs=output, name=name)

    def run_on_disk(self):
        shutil.rmtree("disk/out", ignore_errors=True)
        for script, inputs, output in JOBS.values():
            with patch("sys.argv", [script, *(f"disk{path}" for path in [*inputs, output])]):
                runpy.run_path(script)
        files = filter(Path.is_file, Path("disk/out").rglob("*"))
        return {f"/{file.relative_to('disk')}": file.read_bytes() for file in files}

    def outputs(self):
        # Reading the summary first needs the whole chain to be recovered.
        return {path: self.fs.cat_file(path) for path in reversed(self.fs.find("/out"))}

    def stale(self):
        return {
            job.name: {r.kind for r in job.reasons}
            for job in self.lineage.status(job="summary").stale
        }

    @contextmanager
    def runs_exactly(self, *names):
        before = {name: self.lineage.attempts(name) for name in JOBS}
        yield
        assert {name for name in JOBS if self.lineage.attempts(name) != before[name]} == set(names)


@pytest.fixture
def pipeline(volatile_cluster, tmp_path, monkeypatch):
    shutil.copytree(Path(__file__).with_name("pipeline"), tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    return Pipeline(volatile_cluster)


def test_matches_a_local_disk_through_wipes_edits_and_new_inputs(pipeline, volatile_cluster):
    for path in ("/raw/north/1.csv", "/raw/north/2.csv", "/raw/south/1.csv"):
        pipeline.add_input(path, sensors=3)
    pipeline.run()
    original = pipeline.run_on_disk()
    assert "/out/parts/sensor=2/part-0.parquet" in original
    assert pipeline.outputs() == original
    with pipeline.runs_exactly():
        pipeline.run()

    # All workers are wiped.
    with pipeline.runs_exactly(*JOBS):
        volatile_cluster.wipe_workers()
        assert pipeline.outputs() == original
    assert pipeline.stale() == {}

    # A script is edited, and then the workers are wiped. Recovery runs the recorded version.
    script = Path("to_zarr.py")
    script.write_text(script.read_text().replace("GAIN = 1", "GAIN = 2"))
    with pipeline.runs_exactly(*JOBS):
        volatile_cluster.wipe_workers()
        assert pipeline.outputs() == original

    # The edit takes effect only on request.
    downstream = {"parts": {"upstream"}, "summary": {"upstream"}}
    assert pipeline.stale() == {"north": {"code"}, "south": {"code"}, **downstream}
    pipeline.lineage.repro("/out/summary.csv")
    assert pipeline.outputs() == pipeline.run_on_disk() != original

    # An input file is added.
    pipeline.add_input("/raw/south/2.csv", sensors=4)
    assert pipeline.stale() == {"south": {"input"}, **downstream}
    with pipeline.runs_exactly("south", "parts", "summary"):
        pipeline.lineage.repro(job="summary")
    extended = pipeline.run_on_disk()
    assert "/out/parts/sensor=3/part-0.parquet" in extended
    assert pipeline.outputs() == extended

    # The new versions are recoverable too.
    with pipeline.runs_exactly(*JOBS):
        volatile_cluster.wipe_workers()
        assert "cached" not in {node.state for node in pipeline.lineage.graph(job="summary").nodes}
        assert pipeline.outputs() == extended
    assert pipeline.stale() == {}
