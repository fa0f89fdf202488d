"""Runs each example as its README says, against real clusters."""

import json
import os
import re
import shutil
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from subprocess import PIPE

import nbformat
import pytest
from nbclient import NotebookClient

EXAMPLES = Path(__file__).parent.parent
TIMEOUT_S = 600


def run(*command, **options):
    result = subprocess.run(command, stdout=PIPE, text=True, timeout=TIMEOUT_S, **options)
    assert result.returncode == 0, result.stdout
    return result.stdout


@pytest.fixture
def s3_variables(tmp_path_factory):
    if endpoint := os.environ.get("WEIR_TEST_S3"):
        keys = {"S3_ACCESS_KEY": "weir-test-key", "S3_SECRET_KEY": "weir-test-secret"}
        yield {"S3_ENDPOINT": endpoint, **keys}
        return
    script, directory = EXAMPLES.parent / "scripts/s3-server.sh", tmp_path_factory.mktemp("s3")
    try:
        yield dict(line.split("=", 1) for line in run("sh", script, "start", directory).split())
    finally:
        run("sh", script, "stop", directory)


def test_notebook_finds_the_marker_and_survives_a_lost_worker(s3_variables, tmp_path):
    notebook = nbformat.read(EXAMPLES / "mass_spectrometry.ipynb", as_version=4)
    NotebookClient(notebook, timeout=TIMEOUT_S).execute(cwd=tmp_path, env=os.environ | s3_variables)
    nbformat.write(notebook, tmp_path / "executed.ipynb")
    shown = [each.get("data", {}) for cell in notebook.cells for each in cell.get("outputs", [])]
    before, after = [data["image/svg+xml"] for data in shown if "image/svg+xml" in data]
    assert "normalize: cached" in before
    assert "normalize: lost" in after
    assert sum("image/png" in data for data in shown) == 2


@pytest.fixture(scope="session")
def torch_python():
    return run("sh", EXAMPLES.parent / "scripts/torch-python.sh").strip()


@pytest.fixture
def run_with_torch(weir_cluster, torch_python, tmp_path):
    # PyTorch's interpreter borrows the client and its dependencies, which are pure Python.
    for name in ("weir", "fsspec", "tqdm", "urllib3", "yaml"):
        (tmp_path / name).symlink_to(import_module(name).__path__[0])
    env = os.environ | {"PYTHONPATH": str(tmp_path), "OMP_NUM_THREADS": "1"}
    return lambda *arguments: run(torch_python, *arguments, env=env)


def test_pytorch_loaders_prefetch_and_read_in_batches(run_with_torch, weir_path):
    run_with_torch(EXAMPLES / "tests/loaders.py", weir_path)


def test_pytorch_learns_from_images_in_weir(run_with_torch):
    output = run_with_torch(EXAMPLES / "train_images.py")
    assert int(re.search(r"correct: (\d+) of 200", output)[1]) >= 190


LOADER = """
import torch
from torch.utils.data import DataLoader

if __name__ == "__main__":
    print(int(sum(batch.sum() for batch in DataLoader(torch.arange(100), 10, num_workers=2))))
"""


def test_pytorch_loads_data_with_workers_in_a_job(
    weir_cluster, weir_fs, weir_path, tmp_path, torch_python
):
    (tmp_path / "load.py").write_text(LOADER)
    output = ["--out", f"{weir_path}/sum", "--stdout"]
    weir_cluster.cli("run", *output, "--", torch_python, str(tmp_path / "load.py"))
    assert weir_fs.cat_file(f"{weir_path}/sum") == b"4950\n"


def test_sweep_resumes_keeps_a_failure_and_restores_the_best_model(torch_python, tmp_path):
    home = shutil.copytree(EXAMPLES / "sweep", tmp_path / "sweep")
    script = "".join(re.findall(r"```sh\n(.*?)```", (home / "README.md").read_text(), re.DOTALL))
    (tmp_path / "weir").symlink_to(EXAMPLES.parent / "dist/programs/cli/main.js")
    programs = Path(torch_python).parent
    env = {name: value for name, value in os.environ.items() if not name.startswith("WEIR_")}
    env |= {"PATH": f"{tmp_path}:{programs}:{env['PATH']}", "VIRTUAL_ENV": str(programs.parent)}
    try:
        output = run("bash", "-ec", script, cwd=home, env=env)
    finally:
        subprocess.run(["weir", "stop"], cwd=home, env=env, capture_output=True)
        shutil.rmtree(home / "images", ignore_errors=True)
    first = (home / "first.log").read_text()
    assert re.search(r"resuming after epoch [1-9]", first)
    assert "read 6000 files" in first
    assert "copying" not in first
    assert re.findall(r"rate (\S+) failed", output) == ["1000000"]
    assert "the loss is not finite" in (home / "failure/log.txt").read_text()
    assert json.loads((home / "failure/work/diverged.json").read_text())["rate"] == 1e6
    # The last run has learned almost nothing.
    assert json.loads((home / "metrics.json").read_text())["accuracy"] > 0.7
    assert (home / "model.pt").stat().st_size > 10_000


def test_kubeflow_stages_pass_data_through_weir(weir_fs, tmp_path):
    assert "slope: 3.00" in run(sys.executable, EXAMPLES / "kubeflow_pipeline.py", cwd=tmp_path)
    names = [Path(path).name for path in weir_fs.find("/examples/calibration")]
    assert names == ["clean.parquet", "model.json", "raw.csv"]
    model = json.loads(weir_fs.cat_file("/examples/calibration/model.json"))
    assert model == pytest.approx({"slope": 3, "offset": 5, "samples": 9000}, abs=0.05)
