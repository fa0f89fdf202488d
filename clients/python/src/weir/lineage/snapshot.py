"""Finds a job's code on this machine, by the same rules as `weir run`.

Missing a file is safe: the job sees only its snapshot, so its first run fails.
"""

import ast
import os
import re
import sys
from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from hashlib import file_digest, sha256
from pathlib import Path
from typing import Any

from weir.errors import WeirError
from weir.lineage import local_state

_MAX_FILES = 500
_MAX_BYTES = 8 * 2**20
_INSTALLED = re.compile(
    r"^/(usr(?!/src/)|s?bin|lib\w*|etc|nix|snap)/|/(node_modules|site-packages|shims)/"
    r"|/lib(64)?/python\d"
)
_SCRIPT = re.compile(r"\.(py|sh|bash|r|jl|pl|rb|lua|awk|sed|sql|[cm]?[jt]s)$", re.IGNORECASE)
_IGNORED = re.compile(r"\..*|__pycache__|node_modules|.*~")


def absolute(path: str | os.PathLike[str]) -> Path:
    """Resolves a path against the working directory without following symbolic links."""
    return Path(os.path.abspath(path))


def is_installed(path: Path) -> bool:
    """Whether a path belongs to the system or to a Python environment, which workers provide."""
    in_environment = path.parent.name == "bin" and _is_environment(path.parent.parent)
    return in_environment or _INSTALLED.search(f"{path}/") is not None


def python_variables() -> dict[str, str]:
    """Returns the variables that give a job this process's Python environment."""
    system = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
    variables = {"PATH": f"{os.path.dirname(sys.executable)}:{system}"}
    if _is_environment(Path(sys.prefix)):
        variables["CONDA_PREFIX" if sys.prefix == sys.base_prefix else "VIRTUAL_ENV"] = sys.prefix
    return variables


class Snapshot:
    """Code files by absolute path. Imports are looked up beside each script and in `roots`."""

    def __init__(self, roots: Iterable[str | Path] = ()) -> None:
        self.files: dict[Path, bytes] = {}
        self._roots = [root for root in map(absolute, roots) if not is_installed(root)]
        self._used_roots: set[Path] = set()

    def add_named(self, argv: Sequence[str], *, shell: bool) -> None:
        """Adds the scripts that a command names, and other files named by a relative path."""
        # A program without a slash is looked up in PATH.
        for argument in argv if shell or "/" in argv[0] else argv[1:]:
            text = re.sub(r">\s*\S+", "", argument)
            quoted = [match[2] for match in re.finditer(r"""(["'])(.*?)\1""", text)]
            for word in [argument, *quoted, *re.findall(r"""[^\s"'`;|&<>()=]+""", text)]:
                if os.path.isfile(word) and not is_installed(absolute(word)):
                    if not os.path.isabs(word) or _is_script(word):
                        self.add_script(absolute(word))
        command = " ".join(argv)
        for name in re.findall(r"python[\d.]* (?:-\w+ )*-m ?([\w.]+)", command):
            self._add_module(f"{name}.__main__", [Path.cwd(), *self._roots])

    def add_tree(self, path: Path) -> None:
        """Adds a file or directory. Skips hidden names, which often hold secrets, and caches."""
        for file in _files_below(path):
            self.add_script(file)

    def add_script(self, path: Path, content: bytes | None = None) -> None:
        """Adds a file and the local modules that it imports. `content` stands in for the file."""
        if path.parent not in self._roots:
            self._roots.append(path.parent)
        self._add(path, content)

    def path_variable(self) -> dict[str, str]:
        """Returns the PYTHONPATH, if any, under which a job finds the modules that were added."""
        roots = dict.fromkeys(str(root) for root in self._roots if root in self._used_roots)
        return {"PYTHONPATH": ":".join(roots)} if roots else {}

    def approve(self, directory: str, declared: Iterable[Path] = ()) -> None:
        """Lets `repro` upload later versions of this code for jobs with this working directory."""
        if code := [f"code {path}" for path in (*self.files, *declared)]:
            local_state.store(directory, [*code, *(f"imports {root}" for root in self._roots)])

    def uploads(self) -> list[dict[str, Any]]:
        """Returns the files in the form of the REST API."""
        return [
            {
                "path": str(path),
                "content": b64encode(content).decode(),
                "mode": 0o755 if os.access(path, os.X_OK) else 0o644,
            }
            for path, content in sorted(self.files.items())
        ]

    def _add(self, path: Path, content: bytes | None = None) -> None:
        if path in self.files:
            return
        if content is None:
            with path.open("rb") as file:
                content = file.read(_MAX_BYTES + 1)
        self.files[path] = content
        if len(self.files) > _MAX_FILES or sum(map(len, self.files.values())) > _MAX_BYTES:
            raise WeirError(
                "InvalidArgument",
                f'Cannot snapshot the code: with "{path}", it exceeds {_MAX_FILES} files or '
                f"{_MAX_BYTES >> 20} MiB. Hint: store data in Weir, and declare it as an input",
            )
        if path.suffix == ".py" or re.match(rb"#!.*python", content):
            for level, name in _imports(content):
                self._add_module(name, path.parents[level - 1 : level] if level else self._roots)

    def _add_module(self, name: str, roots: Sequence[Path]) -> None:
        for root in roots:
            stem = root
            for part in filter(None, name.split(".")):
                stem /= part
                for file in filter(os.path.isfile, (Path(f"{stem}.py"), stem / "__init__.py")):
                    self._used_roots.add(root)
                    self._add(file)


def code_edits(jobs: Iterable[Any]) -> dict[str, object]:
    """Compares the jobs of `GET /lineage/status` with local files, and returns the differences.

    A file that is absent here keeps its recorded version, unless it left a declared directory.
    """
    uploads: dict[object, object] = {}
    removed: set[str] = set()
    for job in jobs:
        recorded = {Path(file["path"]): file["sha256"] for file in job["code"]}
        directory = job.get("workingDirectory", "/")
        approved = set(local_state.load(directory))
        roots = [directory, *{path.parent for path in recorded}]
        snapshot = Snapshot(root for root in roots if f"imports {root}" in approved)
        for path, digest in recorded.items():
            if os.path.isfile(path) and _digest_of(path) != digest:
                if f"code {path}" not in approved:
                    raise _not_approved(path, job)
                snapshot.add_script(path)
        for root in filter(os.path.isdir, map(Path, job["declaredCode"])):
            if f"code {root}" in approved:
                snapshot.add_tree(root)
            elif any(path not in recorded for path in _files_below(root)):
                raise _not_approved(root, job)
            below = [path for path in recorded if path.is_relative_to(root)]
            removed.update(str(path) for path in below if not path.exists())
        snapshot.approve(directory)
        for upload in snapshot.uploads():
            path = Path(upload["path"])
            if path not in recorded:
                uploads[path, job["id"]] = upload | {"job": job["id"]}
            elif sha256(snapshot.files[path]).hexdigest() != recorded[path]:
                uploads[path] = upload
    return {"code": list(uploads.values()), "removedCode": sorted(removed)}


def _not_approved(path: Path, job: Any) -> WeirError:
    return WeirError(
        "NotPermitted",
        f'Cannot use "{path}" as code: job {job["id"]} was not recorded on this machine. '
        "Hint: record it again here. If you do not know the job, remove it and revoke your tokens",
    )


def _digest_of(path: Path) -> str:
    with path.open("rb") as file:
        return file_digest(file, "sha256").hexdigest()


def _files_below(path: Path) -> Iterator[Path]:
    if not path.is_dir():
        yield path
    elif not _is_environment(path):
        for child in sorted(path.iterdir()):
            is_plain = child.is_file() or (child.is_dir() and not child.is_symlink())
            if is_plain and not _IGNORED.fullmatch(child.name):
                yield from _files_below(child)


def _imports(source: bytes) -> Iterator[tuple[int, str]]:
    """Yields each imported name with its number of leading dots."""
    try:
        tree = ast.parse(source)
    except SyntaxError, ValueError:
        return  # The job reports the error.
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            yield from ((0, alias.name) for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from ((node.level, f"{node.module or ''}.{alias.name}") for alias in node.names)


def _is_script(path: str) -> bool:
    with open(path, "rb") as file:
        return _SCRIPT.search(path) is not None or file.read(2) == b"#!"


def _is_environment(directory: Path) -> bool:
    return any(os.path.exists(directory / name) for name in ("pyvenv.cfg", "conda-meta"))
