"""Jobs and loads on a real cluster."""

import importlib
import os
import runpy
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path

import pytest

import weir
from weir import In, Out, WeirError


@pytest.fixture
def lineage(volatile_cluster, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return weir.Lineage(volatile_cluster.client)


@pytest.fixture
def fs(volatile_cluster):
    cluster = volatile_cluster
    return weir.WeirFileSystem(cluster.endpoint, cluster.token, write_type="CACHE_THROUGH")


def ran(steps):
    return [step.name for step in steps if step.result == "ran"]


def test_records_runs_and_draws_commands(lineage, fs):
    first = lineage.record(["seq", "3"], outputs="weir://a/numbers", stdout=True, name="numbers")
    assert first.state == "recorded"
    second = lineage.run('tac "$WEIR_IN_0" >"$WEIR_OUT_0"', inputs="/a/numbers", outputs="/a/tac")
    assert fs.cat_file("/a/tac") == b"3\n2\n1\n"
    assert lineage.get("numbers").state == "done"
    nodes = lineage.graph("/a/tac").nodes
    assert [(node.id, node.parents) for node in nodes] == [(first.id, ()), (second.id, (first.id,))]
    assert nodes[0].name == "numbers"
    lineage.remove(second, cascade=True)
    with pytest.raises(FileNotFoundError):
        lineage.get(second)


def test_accepts_paths_on_the_mount(weir_cluster, weir_path, monkeypatch):
    monkeypatch.chdir(f"{weir_cluster.mount_point}{weir_path}")
    Path("a").write_text("a")
    job = weir.Lineage().run(["cp", "{in}", "{out}"], inputs=Path("a").absolute(), outputs="b/")
    assert (job.inputs, job.outputs) == ((f"{weir_path}/a",), (f"{weir_path}/b/",))


def test_runs_a_function_again_only_after_a_change(lineage, fs):
    separator = "-"

    @lineage.job(name="join")
    def join(sources, target, times=1):
        (target / "text").write_text(separator.join(path.read_text() for path in sources) * times)

    def run(**kwargs):
        job = join.run(In("/b/in/*.txt"), Out("/b/out/"), **kwargs)
        return job.action, fs.cat_file("/b/out/text")

    fs.pipe({"/b/in/1.txt": b"1", "/b/in/2.txt": b"2", "/b/in/other": b"x"})
    assert run() == ("recorded", b"1-2")
    assert run() == ("unchanged", b"1-2")
    assert len(lineage.attempts("join")) == 1
    separator = "+"
    assert run() == ("updated", b"1+2")
    assert run(times=2) == ("updated", b"1+21+2")
    fs.pipe("/b/in/3.txt", b"3")
    assert "3.txt" in str(lineage.status(job="join"))
    assert run(times=2) == ("updated", b"1+2+31+2+3")
    join([], Path.cwd())
    assert Path("text").exists()


def test_recovers_a_function_with_its_recorded_modules(lineage, fs, volatile_cluster, monkeypatch):
    package = Path("lib/greetings").absolute()
    package.mkdir(parents=True)
    (package / "__init__.py").write_text("from .words import greet")
    (package / "words.py").write_text("def greet(): return 'hello'")
    monkeypatch.syspath_prepend(package.parent)
    greet = importlib.import_module("greetings").greet

    @lineage.job
    def write(target):
        target.write_text(greet())

    write.options(name="greet").run(Out("/c/text"))
    (package / "words.py").write_text("from .french import greet")
    (package / "french.py").write_text("def greet(): return 'bonjour'")
    volatile_cluster.wipe_workers()
    lineage.recover("/c/text")
    assert [attempt.state for attempt in lineage.attempts("greet")].count("done") == 2
    assert fs.cat_file("/c/text") == b"hello"
    assert ran(lineage.repro("/c/text")) == ["greet"]
    assert fs.cat_file("/c/text") == b"bonjour"


def test_agrees_with_the_cli_that_code_is_unchanged(lineage, volatile_cluster):
    Path("helper.py").write_text("print(1)")
    Path("main.py").write_text("import helper")
    job = lineage.run(["python", "main.py"], outputs="/d/one", stdout=True, name="one")
    volatile_cluster.cli("repro", "/d/one")
    assert lineage.get("one").id == job.id
    Path("helper.py").write_text("print(2)")
    volatile_cluster.cli("repro", "/d/one")
    assert lineage.get("one").id != job.id


def test_uploads_no_file_that_only_the_server_names(lineage, tmp_path):
    Path("key").write_text("secret")
    job = {"argv": ["true"], "outputs": ["/forged"], "workingDirectory": str(tmp_path)}
    code = [{"path": f"{tmp_path}/key", "content": ""}]
    for forged in ({"code": code}, {"declaredCode": [str(tmp_path)]}):
        id = lineage.client.request("POST", "/lineage/jobs", json=job | forged)["id"]
        for call in (lineage.status, lineage.repro):
            with pytest.raises(PermissionError, match="not recorded on this machine"):
                call("/forged")
        lineage.remove(id)


def test_refuses_to_store_credentials(lineage, fs):
    @lineage.job
    def use(target, value):
        pass

    other = weir.WeirFileSystem(token="other")
    for value in (lineage, other.cat, other.client, other.get_mapper("/"), fs.storage_args):
        with pytest.raises(WeirError, match="credentials"):
            use.record(Out("/leak"), value)


@pytest.mark.parametrize("kind", ["file", "notebook"])
def test_reports_an_edited_function(lineage, monkeypatch, kind):
    def define(body):
        file = Path("steps.py" if kind == "file" else f"cell{len(body)}.py").absolute()
        file.write_text(f"def step(target):\n    {body}\n")
        step = runpy.run_path(str(file))["step"]
        if kind == "notebook":
            del step.__globals__["__file__"]
            monkeypatch.setattr("__main__.step", lineage.job(step), raising=False)
        return lineage.job(step)

    first, second = f"/{kind}/first", f"/{kind}/second"
    define("target.write_text('a')").run(Out(first))
    lineage.run(["cp", "{in}", "{out}"], inputs=first, outputs=second, name=kind)
    define("target.write_text('a')  # comment")
    assert lineage.status(second).stale == ()
    edited = define("target.write_text('bb')")
    assert [job.reasons[0].kind for job in lineage.status(second).stale] == ["code", "upstream"]
    with pytest.raises(WeirError, match='"step" was edited'):
        lineage.repro(second)
    edited.record(Out(first))
    assert ran(lineage.repro(second)) == [None, kind]


USER_PROGRAM = """
import multiprocessing, os, installed, sibling, weir

@weir.Lineage().job(attempts=1)
def report(target):
    with multiprocessing.Pool(1) as pool:
        (target / "text").write_text(f"{pool.apply(os.getuid)} {installed.x} {sibling.x}")

report.run(weir.Out("/ann/report/"))
"""


@pytest.mark.skipif(os.getuid() != 0, reason="the sandbox needs root")
def test_runs_and_recovers_a_function_in_a_users_own_environment(volatile_cluster, fs):
    volatile_cluster.cli("user", "add", "ann", "--ids", "15001:15001")
    token = volatile_cluster.cli("token", "create", "ann").strip()
    fs.client.request("POST", "/files/mkdir", json={"path": "/ann", "mode": "0777"})
    with tempfile.TemporaryDirectory(dir="/tmp") as home:
        # A version manager may reach the interpreter through a link in root's home.
        python = os.path.realpath(sys.executable)
        subprocess.check_call([python, "-m", "venv", "--without-pip", f"{home}/venv"])
        [packages] = Path(home).glob("venv/lib/*/site-packages")
        (packages / "installed.py").write_text("x = 1")
        (packages / "client.pth").write_text("\n".join(sys.path))
        Path(home, "sibling.py").write_text("x = 2")
        Path(home, "main.py").write_text(USER_PROGRAM)
        subprocess.check_call(["chown", "-R", "15001", home])
        env = {"HOME": home, "WEIR_ENDPOINT": volatile_cluster.endpoint, "WEIR_TOKEN": token}
        subprocess.check_call([f"{home}/venv/bin/python", "main.py"], cwd=home, env=env)
        volatile_cluster.wipe_workers()
        assert fs.cat_file("/ann/report/text") == b"15001 1 2"


def test_snapshots_declared_code_without_hidden_files(lineage, fs):
    Path("conf").mkdir()
    for name in ("a", ".secret"):
        Path("conf", name).touch()
    lineage.run("ls -A conf", outputs="/e/list", stdout=True, code="conf")
    assert fs.cat_file("/e/list") == b"a\n"
    Path("conf/a").rename("conf/b")
    lineage.repro("/e/list")
    assert fs.cat_file("/e/list") == b"b\n"


@pytest.mark.parametrize(
    ("resources", "reason"),
    [({"gpus": 64}, "64 GPUs"), ({"partition": "a"}, "Slurm"), ({"image": "a"}, "Kubernetes")],
)
def test_asks_for_resources(lineage, resources, reason):
    @lineage.job(**resources)
    def write(target):
        target.write_text("")

    with pytest.raises(WeirError, match=reason):
        write.run(Out("/resources"))


def test_reports_a_traceback_and_keeps_the_old_output(lineage, fs):
    @lineage.job(attempts=1)
    def invert(target, number):
        target.write_text(str(1 / number))

    invert.run(Out("/f/inverse"), 2)
    with pytest.raises(WeirError, match="(?s)1 / number.*ZeroDivisionError") as failure:
        invert.run(Out("/f/inverse"), 0)
    assert failure.value.code == "JobFailed"
    assert fs.cat_file("/f/inverse") == b"0.5"
    invert.run(Out("/f/inverse"), 4)
    assert fs.cat_file("/f/inverse") == b"0.25"


def test_accepts_a_rerun_with_other_file_names(lineage, fs, volatile_cluster):
    @lineage.job(name="random")
    def write(target):
        (target / uuid.uuid4().hex).write_text("data")

    write.run(Out("/g/parts/"))
    [old] = fs.find("/g/parts")
    volatile_cluster.wipe_workers()
    with pytest.raises(WeirError, match="accept"):
        lineage.recover("/g/parts")
    lineage.accept("random")
    [new] = fs.find("/g/parts")
    assert new != old and fs.cat_file(new) == b"data"


def test_refuses_mistakes_before_recording(lineage):
    with pytest.raises(TypeError, match="nmae"):
        lineage.run("true", outputs="/h", nmae="x")
    with pytest.raises(WeirError, match="absolute"):
        lineage.run("true", outputs="h")
    with pytest.raises(WeirError, match="Out"):
        lineage.job(ran).run([])


def test_loads_with_a_progress_bar(volatile_cluster, fs, tmp_path, capsys):
    client = volatile_cluster.client
    for name in ("1.bin", "2.bin", "other"):
        (tmp_path / name).write_bytes(b"x" * 1000)
    client.request("POST", "/mounts", json={"path": "/i", "uri": f"file://{tmp_path}"})
    assert weir.load("weir://i", pattern="*.bin", client=client) == weir.Loaded(2, 2000, 2000)
    assert "100%" in capsys.readouterr().err
    assert weir.load("/i", progress=False, client=client) == weir.Loaded(3, 3000, 1000)
    assert capsys.readouterr().err == ""
    with pytest.raises(FileNotFoundError):
        weir.load("/missing", client=client)


def test_prints_live_output_and_points_tracebacks_to_this_file(lineage, capsys):
    @lineage.job(name="divide")
    def divide(out, by):
        print("dividing")
        # Comments and blank lines are not in the job's script.

        out.write_text(str(1 / by))

    code = divide.function.__code__
    place = f'File "{code.co_filename}", line {code.co_firstlineno + 5}, in divide'
    with pytest.raises(WeirError) as failure:
        divide.run(Out("/printed/quotient"), 0)
    printed = capsys.readouterr()
    assert printed.out.startswith("divide | dividing\n")
    assert f"divide |   {place}" in printed.err
    assert place in str(failure.value)

    lineage.quiet = True
    divide.run(Out("/printed/quotient"), 2)
    assert capsys.readouterr().out == ""
    assert lineage.logs("divide") == "dividing\n"
    assert lineage.attempts("divide")[-1].started.year >= 2020


def test_moving_a_function_does_not_change_its_job(lineage, tmp_path):
    actions = []
    for padding in ("", "\n\n"):
        (tmp_path / "moved.py").write_text(f"{padding}def moved(out):\n    out.touch()\n")
        job = lineage.job(runpy.run_path(str(tmp_path / "moved.py"))["moved"])
        actions.append(job.run(Out("/printed/moved")).action)
    assert actions == ["recorded", "unchanged"]
