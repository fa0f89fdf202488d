"""A function becomes a script that behaves like it, and changes only when it does."""

import functools
import os
import subprocess
import sys
import threading
import xml.dom.minidom
from datetime import date
from fractions import Fraction

import pytest

from weir import In, WeirError
from weir.lineage.graph import Graph, Node
from weir.lineage.script import Definition, Script

LIMITS = {"day": date(2020, 1, 2), "max": float("inf"), "tags": {"a"}}


def text_of(function, *args):
    return Script(Definition(function), args, {}).text


@functools.cache
def fibonacci(n: int) -> int:
    return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)


def test_captures_helpers_values_and_modules(capsys):
    step = 3

    def report(combine, first=step, *, last=step):
        text = """a
        b"""
        print(combine(Fraction(1, step), first), last, fibonacci(90), LIMITS, text)
        print([xml.dom.minidom.parseString(f"<{tag}/>").toxml() for tag in "ab"])

    step = 4
    report(max)
    output = subprocess.check_output([sys.executable, "-I", "-c", text_of(report, max)], text=True)
    assert output == capsys.readouterr().out


def test_ignores_comments_positions_and_hash_seeds(tmp_path):
    def text(seed, comment="", factor=2):
        (tmp_path / f"{seed}.py").write_text(
            f"{comment}\nfrom weir.lineage.script import *\nTAGS = set('abcdef')\nK = {factor}\n"
            f"def f():{comment}\n return TAGS, K\nprint(Script(Definition(f), (), {{}}).text)"
        )
        env = os.environ | {"PYTHONHASHSEED": str(seed)}
        return subprocess.check_output([sys.executable, tmp_path / f"{seed}.py"], env=env)

    assert text(1) == text(2, comment="# note\n") != text(3, factor=3)


def test_captures_lazy_imports_that_have_not_been_used(tmp_path):
    (tmp_path / "main.py").write_text(
        "lazy import xml.dom.minidom\nlazy from fractions import Fraction\n"
        "from weir.lineage.script import Definition, Script\n"
        "def f(): print(xml.dom.minidom.parseString('<a/>').firstChild.tagName, Fraction(2, 4))\n"
        "print(Script(Definition(f), (), {}).text)"
    )
    text = subprocess.check_output([sys.executable, tmp_path / "main.py"])
    assert subprocess.check_output([sys.executable, "-I", "-c", text]) == b"a 1/2\n"


def test_finds_inputs_in_a_frozen_dictionary():
    def show(files):
        print(type(files).__name__, files["a"])

    script = Script(Definition(show), [frozendict(a=In("/a"))], {})
    assert script.inputs == ["/a"]
    command = [sys.executable, "-I", "-c", script.text]
    assert subprocess.check_output(command, env={"WEIR_IN_0": "/in"}) == b"frozendict /in\n"


class Settings:
    pass


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (threading.Lock(), "create that object in the function"),
        (Settings(), '"Settings" is defined in the calling program'),
        (lambda: 1, "not a named function"),
    ],
)
def test_refuses_values_that_a_job_could_not_load(value, message):
    with pytest.raises(WeirError, match=message):
        text_of(fibonacci, value)


def test_refuses_a_generator_whose_body_would_never_run():
    def lines():
        yield 1

    with pytest.raises(WeirError, match="generator"):
        text_of(lines)


def test_draws_each_job_in_its_own_place_and_escapes_names():
    parents = {1: (), 2: (1,), 3: (1,), 4: (1, 2, 3)}
    nodes = [Node(id, "<script>", "/a&\x01", "cached", each) for id, each in parents.items()]
    find = xml.dom.minidom.parseString(Graph(tuple(nodes))._repr_svg_()).getElementsByTagName
    assert len({box.getAttribute("transform") for box in find("g")}) == 4
    assert (len(find("path")), find("script")) == (5, [])


COUNT = 1
LOCK = threading.Lock()


def test_captures_only_the_globals_that_a_function_can_read():
    def top(lock: LOCK = None):
        global COUNT
        COUNT += 1
        LOCK = lock  # noqa: N806

        class Settings:
            LIMITS = LIMITS

        return Settings, lambda: LOCK

    text = text_of(top)
    assert "\nCOUNT = 1\n" in text
    assert "\nLIMITS = " in text
    assert "\nLOCK = " not in text
