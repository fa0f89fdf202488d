"""Programs that work in a shell, run as jobs."""

import json
import sys
from pathlib import Path

import pandas as pd
import pytest

import weir
from weir import WeirError

PARALLEL = """
import multiprocessing
from joblib import Parallel, delayed

if __name__ == "__main__":
    with multiprocessing.Manager() as manager:
        shared = manager.list([1, 2])
        total = sum(Parallel(n_jobs=2)(delayed(abs)(-n) for n in list(shared)))
    with open("/dev/stderr", "w") as log:
        print("done", file=log)
    print(total)
"""

URLS = """
import json, pickle, sys
import fsspec, pandas as pd, weir

base, fs = sys.argv[1], pickle.loads(pickle.dumps(fsspec.filesystem("weir")))
frame = pd.concat(pd.read_csv(f"weir:/{each}") for each in fs.glob(f"{base}/in/*"))
frame.to_parquet(f"weir:/{base}/out/parts", partition_cols=["group"])

def error_of(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        return error.code

report = {
    "rows": weir.dataset(f"weir:/{base}/out/parts").count_rows(),
    "names": fs.ls(base, detail=False),
    "read": [error_of(fs.cat_file, f"{base}/{each}") for each in ("secret", "in/../secret")],
    "write": [error_of(fs.pipe_file, f"{base}/{each}", b"x") for each in ("new", "in/a.csv")],
    "connect": error_of(weir.Client().request, "GET", "/whoami"),
}
with fsspec.open(f"weir:/{base}/report", "w") as file:
    json.dump(report, file)
"""


@pytest.fixture
def lineage(weir_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return weir.Lineage(weir_cluster.client)


def test_runs_multiprocessing_and_joblib(lineage, weir_fs, weir_path):
    Path("job.py").write_text(PARALLEL)
    lineage.run([sys.executable, "job.py"], outputs=f"{weir_path}/sum", stdout=True)
    assert weir_fs.cat_file(f"{weir_path}/sum") == b"3\n"


def test_urls_reach_only_the_declared_files(lineage, weir_fs, weir_path):
    base = weir_path
    weir_fs.pipe(f"{base}/secret", b"x")
    weir_fs.pipe({f"{base}/in/{name}.csv": f"n,group\n1,{name}\n".encode() for name in "ab"})
    weir_fs.pipe(f"{base}/in/other", b"not matched")
    Path("job.py").write_text(URLS)
    files = {"inputs": f"{base}/in/*.csv", "outputs": [f"{base}/out/", f"{base}/report"]}
    lineage.run([sys.executable, "job.py", base], **files)
    assert json.loads(weir_fs.cat_file(f"{base}/report")) == {
        "rows": 2,
        "names": [f"{base}/in", f"{base}/out"],
        "read": ["NotFound"] * 2,
        "write": ["NotPermitted"] * 2,
        "connect": "ConfigInvalid",
    }
    assert sorted(pd.read_parquet(f"weir:/{base}/out/parts").group) == ["a", "b"]


@pytest.mark.parametrize("name", ["model.bin", "model/"])
def test_a_failed_run_leaves_nothing(lineage, weir_fs, weir_path, name):
    with pytest.raises(WeirError, match="its job failed: .*status 1"):
        lineage.run("exit 1", outputs=f"{weir_path}/{name}")
    assert weir_fs.ls(weir_path) == []


def test_fetches_the_files_of_a_failed_run(lineage, weir_path, tmp_path):
    name = Path(weir_path).name
    script = "echo oops; echo 1 > $WEIR_CHECKPOINT_DIR/step; echo x > dump; ln -s dump last; exit 2"
    with pytest.raises(WeirError, match="--failed"):
        lineage.run(script, outputs=f"{weir_path}/model", name=name, resumable=True)
    assert lineage.logs(name).startswith("oops\n")
    failure = lineage.failure(name, save=tmp_path)
    assert failure.exit_code == 2
    assert failure.io.outputs.total_seconds() == 0
    assert failure.files == {"checkpoint/step": 2, "work/dump": 2, "work/last": 0}
    assert (tmp_path / "work/last").read_text() == "x\n"
    assert (tmp_path / "log.txt").read_text().startswith("oops\n")
    lineage.remove(name)
    with pytest.raises(WeirError, match="Cannot find"):
        lineage.failure(name)


def test_replaces_an_existing_file_only_with_force(lineage, weir_fs, weir_path):
    path = f"{weir_path}/a file"
    weir_fs.pipe(path, b"mine\n")
    with pytest.raises(WeirError, match="force"):
        lineage.run("echo new > {out}", outputs=path)
    assert weir_fs.cat_file(path) == b"mine\n"
    lineage.run("echo new > {out}", outputs=path, force=True)
    assert weir_fs.cat_file(path) == b"new\n"
    weir_fs.pipe(path, b"edited\n")
    lineage.record("echo new > {out}", outputs=path, name=Path(weir_path).name)
    lineage.repro(path, force=True)
    assert weir_fs.cat_file(path) == b"new\n"
