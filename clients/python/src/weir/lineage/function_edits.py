"""Detects edits to the functions from which a job's script was generated."""

import ast
import json
import os
import sys
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

from weir.errors import WeirError
from weir.lineage import local_state
from weir.lineage.script import Script, parse_function, source_of

SCRIPT_SUFFIX = ".weir-job.py"


def remember_functions(path: Path, script: Script) -> None:
    """Notes where each function of the script at `path` is defined, and a hash of its source."""
    entries = []
    for function, source in script.functions.items():
        # A notebook has no file, and each execution of a cell has another name.
        file = function.__code__.co_filename if "__file__" in function.__globals__ else None
        node = parse_function(source)
        entries.append(json.dumps([file and os.path.abspath(file), node.name, _digest_of(node)]))
    local_state.store(f"{sha256(script.text.encode()).hexdigest()} {path}", entries, replace=True)


def edited_functions(job: Any) -> Iterator[str]:
    """Yields the names of the edited functions of a job of `GET /lineage/status`.

    A function that cannot be found counts as unchanged, like a script that is absent here.
    """
    for script in job["code"]:
        if job["own"] and script["path"].endswith(SCRIPT_SUFFIX):
            entries = sorted(local_state.load(f"{script['sha256']} {script['path']}"))
            for file, name, digest in map(json.loads, entries):
                if file or job["workingDirectory"] == os.getcwd():
                    found = _definitions(file, name)
                    if found and digest not in map(_digest_of, found):
                        yield name


def _definitions(file: str | None, name: str) -> list[ast.FunctionDef]:
    try:
        if file is None:
            return [parse_function(source_of(vars(sys.modules["__main__"])[name]))]
        nodes = ast.walk(ast.parse(Path(file).read_bytes()))
        return [node for node in nodes if isinstance(node, ast.FunctionDef) and node.name == name]
    except KeyError, OSError, SyntaxError, WeirError:
        return []


def _digest_of(node: ast.FunctionDef) -> str:
    """Ignores comments, layout and decorators, which hold options such as labels."""
    return sha256("\n".join(map(ast.unparse, [node.args, *node.body])).encode()).hexdigest()
