"""Turns a function call into a stand-alone script.

The script is source text rather than a pickle. A pickled function differs between sessions, so
every job would look changed, and only one Python version can load it, so an upgrade would make
outputs unrecoverable.
"""

import ast
import inspect
import io
import json
import math
import os
import pickle
import symtable
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from glob import has_magic
from types import FunctionType, LazyImportType, ModuleType
from typing import Any

from fsspec.spec import AbstractFileSystem

from weir.client import Client
from weir.discovery import Settings
from weir.errors import WeirError

# This variable is no part of a job's definition, so moving a function does not make it stale.
SOURCE_LINES = "WEIR_SOURCE_LINES"

_FUTURE = "from __future__ import annotations"
# The hook keeps its own copy of `__file__`, which Python deletes before it calls the hook.
_PRELUDE = """\
import os as _os, pathlib as _pathlib, pickle as _pickle, sys as _sys
def _matches(index):
    rest = _sys.argv[_sys.argv.index(f"--in{index}") + 1:]
    return sorted(map(_pathlib.Path, rest[:rest.index("--")]))
def _excepthook(kind, error, trace, script=globals().get("__file__", "<string>")):
    import json, re, traceback
    files = json.loads(_os.environ.get("WEIR_SOURCE_LINES", "{}"))
    def place(match):
        for file, lines in files.items():
            if match[1] in lines:
                return f'File "{file}", line {lines[match[1]]}'
        return match[0]
    text = "".join(traceback.format_exception(kind, error, trace.tb_next or trace))
    _sys.stderr.write(re.sub(f'File "{re.escape(script)}", line ([0-9]+)', place, text))
_sys.excepthook = _excepthook"""


@dataclass(frozen=True)
class In:
    """Marks an argument as an input: a file, a directory or a glob."""

    path: str | os.PathLike[str]


@dataclass(frozen=True)
class Out:
    """Marks an argument as an output: a file, or a directory if the path ends in "/"."""

    path: str | os.PathLike[str]


class Definition:
    """A function with its source, which is read now because its file may be edited later."""

    def __init__(self, function: Callable[..., object]) -> None:
        self.function = function
        self.source = source_of(function)


class Script:
    """A call of a function, with the modules, functions and values that the function uses.

    Attributes:
        text: The script. Equal code and values give equal text.
        inputs, outputs: The paths of the `In` and `Out` arguments.
        arguments: The script's command line, on which the worker lists the matches of globs.
        params: The arguments that are numbers or booleans. Strings may be secrets.
        functions: The functions that the script defines, with their source.
        source_lines: JSON that gives each source file's line for a line of the script.
    """

    def __init__(self, main: Definition, args: Sequence[object], kwargs: Mapping[str, object]):
        self.inputs: list[str] = []
        self.outputs: list[str] = []
        self.arguments: list[str] = []
        self.functions: dict[FunctionType, str] = {}
        self._main = main
        self._imports: set[str] = set()
        self._statements: list[str] = []
        self._values: dict[str, object] = {}
        # By the index of a function's statement: its file, and its lines by those of the statement.
        self._origins: dict[int, tuple[str, dict[int, int]]] = {}
        if inspect.isgeneratorfunction(main.function):
            raise _refusal("it is a generator", "write the results to an output")
        call = inspect.signature(main.function).bind(*args, **kwargs)
        named = {**_defaults(main.function), **call.arguments, **kwargs}
        self.params = {key: value for key, value in named.items() if isinstance(value, int | float)}
        name = self._expression(main.function)
        line = f"{name}(*{self._expression(call.args)}, **{self._expression(call.kwargs)})"
        imports = [f"import {module} as _module" for module in sorted(self._imports)]
        entry = f"if __name__ == '__main__':\n    {line}\n"
        self.text = "\n".join([_FUTURE, _PRELUDE, *imports, *self._statements, entry])
        self.source_lines = self._source_lines("\n".join([_FUTURE, _PRELUDE, *imports]))

    def _source_lines(self, head: str) -> str:
        files: dict[str, dict[int, int]] = {}
        before = head.count("\n") + 1
        for index, statement in enumerate(self._statements):
            if index in self._origins:
                file, lines = self._origins[index]
                files.setdefault(file, {}).update({before + k: v for k, v in lines.items()})
            before += statement.count("\n") + 1
        text = json.dumps(files, separators=(",", ":"))
        # Linux cannot start a program with a variable of more than 128 KiB.
        return text if len(text) < 100_000 else "{}"

    def _expression(self, value: Any) -> str:
        """Returns source that evaluates to `value`, and emits the definitions that it needs."""
        kind = type(value)
        if value is None or kind in (bool, int, str, bytes):
            return repr(value)
        if kind is float and math.isfinite(value):
            return repr(value)
        if kind in (In, Out):
            return self._local_path(value)
        if kind in (list, tuple):
            items = "".join(f"{self._expression(item)}, " for item in value)
            return f"[{items}]" if kind is list else f"({items})"
        if kind in (set, frozenset):
            return f"{kind.__name__}([{', '.join(sorted(map(self._expression, value)))}])"
        if kind in (dict, frozendict):
            pairs = (f"{self._expression(k)}: {self._expression(v)}" for k, v in value.items())
            display = f"{{{', '.join(pairs)}}}"
            return display if kind is dict else f"frozendict({display})"
        if value is os.environ:
            # A copy would store the caller's secrets with the job.
            return "_os.environ"
        if isinstance(value, Definition):
            return self._define(value.function, value.source)
        if callable(value) and inspect.isfunction(inspect.unwrap(value)) and self._is_own(value):
            is_main = value is self._main.function
            return self._define(value, self._main.source if is_main else source_of(value))
        return f"_pickle.loads({self._pickled(value)!r})"

    def _local_path(self, marker: In | Out) -> str:
        side, paths = ("IN", self.inputs) if isinstance(marker, In) else ("OUT", self.outputs)
        path = os.fspath(marker.path)
        if path not in paths:
            paths.append(path)
        index = paths.index(path)
        if side == "IN" and has_magic(path):
            self.arguments += [f"--in{index}", f"{{in:{index}}}", "--"]
            return f"_matches({index})"
        return f"_pathlib.Path(_os.environ['WEIR_{side}_{index}'])"

    def _is_own(self, value: object) -> bool:
        """Whether `value` is defined in the calling program, which a job must not import."""
        return getattr(value, "__module__", None) in ("__main__", self._main.function.__module__)

    def _define(self, function: Callable[..., object], source: str) -> str:
        plain: FunctionType = inspect.unwrap(function)
        node = parse_function(source)
        if not self._declare(node.name, function):
            return node.name
        self.functions[plain] = source
        first = node.decorator_list[0] if node.decorator_list else node
        shift = plain.__code__.co_firstlineno - first.lineno
        # Keep only the decorators that wrap this object, which excludes the job's own.
        surplus = len(node.decorator_list) - _wrapper_count(function)
        if surplus < 0:
            raise _refusal(f'"{node.name}" is wrapped by a call', "use the @ syntax")
        del node.decorator_list[:surplus]
        # Defaults were evaluated at definition, from variables that may have changed since.
        node.args.defaults = []
        node.args.kw_defaults = [None] * len(node.args.kwonlyargs)
        self._capture_variables(node, plain)
        node.args.defaults = [self._node(value) for value in plain.__defaults__ or ()]
        named = plain.__kwdefaults__ or {}
        node.args.kw_defaults = [
            self._node(named[each.arg]) if each.arg in named else None
            for each in node.args.kwonlyargs
        ]
        text = ast.unparse(node)
        pairs = zip(_statement_lines(parse_function(text)), _statement_lines(node), strict=True)
        lines = {generated: original + shift for generated, original in pairs}
        self._origins[len(self._statements)] = (plain.__code__.co_filename, lines)
        self._statements.append(text)
        return node.name

    def _node(self, value: object) -> ast.expr:
        return ast.parse(self._expression(value), mode="eval").body

    def _capture_variables(self, node: ast.FunctionDef, function: FunctionType) -> None:
        cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
        scope = function.__globals__ | {name: cell.cell_contents for name, cell in cells}
        try:
            table = symtable.symtable(f"{_FUTURE}\n{ast.unparse(node)}", node.name, "exec")
        except SyntaxError as error:
            raise _refusal(f'"{node.name}" cannot run alone', error.msg) from error
        for name in sorted((set(_global_names(table)) & scope.keys()) - {"__name__", "__file__"}):
            value = scope[name]
            # A name from a lazy import is a placeholder until the module's own code uses it.
            if isinstance(value, LazyImportType):
                value = value.resolve()
            if isinstance(value, ModuleType):
                self._imports.update(_submodules(node, name, value))
                statement = f"import {value.__name__} as {name}"
            else:
                statement = f"{name} = {self._expression(value)}"
            if self._declare(name, value.function if isinstance(value, Definition) else value):
                self._statements.append(statement)

    def _declare(self, name: str, value: object) -> bool:
        """Reserves a global name of the script. Returns False if it has this value already."""
        is_new = name not in self._values
        if self._values.setdefault(name, value) is not value:
            raise _refusal(f'it uses two different variables named "{name}"', "rename one")
        return is_new

    def _pickled(self, value: object) -> bytes:
        script = self

        class Pickler(pickle.Pickler):
            def reducer_override(self, part: Any) -> Any:
                if isinstance(part, In | Out):
                    raise _refusal(f"{part} is inside an object", "use a list, tuple or dict")
                if _may_hold_credentials(part):
                    reason = f"its {type(part).__name__} object may contain credentials"
                    raise _refusal(reason, "pass files as In and Out arguments")
                if callable(part) and hasattr(part, "__qualname__"):
                    if script._is_own(part):
                        reason = f'"{part.__qualname__}" is defined in the calling program'
                        raise _refusal(reason, "define it in the function, or in another module")
                    # The import statement makes the snapshot include a local module.
                    script._imports.add(getattr(part, "__module__", None) or "builtins")
                return NotImplemented

        buffer = io.BytesIO()
        try:
            Pickler(buffer, protocol=4).dump(value)
        except (pickle.PicklingError, TypeError, AttributeError) as error:
            raise _refusal(str(error), "create that object in the function") from error
        return buffer.getvalue()


def _may_hold_credentials(value: object) -> bool:
    if isinstance(value, AbstractFileSystem):
        return bool(value.storage_args or value.storage_options)
    return isinstance(value, Client | Settings)


def source_of(function: Callable[..., object]) -> str:
    plain = inspect.unwrap(function)
    if not inspect.isfunction(plain) or plain.__name__ == "<lambda>":
        raise _refusal(f"{function!r} is not a named function", 'define it with "def"')
    try:
        source = inspect.getsource(plain)
        is_found = parse_function(source).name == plain.__code__.co_name
    except WeirError:
        raise
    except OSError, SyntaxError:
        is_found = False
    if not is_found:
        hint = "define it in a file or notebook, and reload the file after editing it"
        raise _refusal(f'the source of "{plain.__name__}" is not available', hint)
    return source


def parse_function(source: str) -> ast.FunctionDef:
    # Removing the indentation of a nested function would change its multi-line strings.
    node = ast.parse(f"if True:\n{source}" if source[0].isspace() else source).body[0]
    node = node.body[0] if isinstance(node, ast.If) else node
    if not isinstance(node, ast.FunctionDef):
        raise _refusal("it is not an ordinary function", 'use "def" without "async"')
    return node


def _statement_lines(node: ast.AST) -> list[int]:
    return [
        each.lineno for each in ast.walk(node) if isinstance(each, ast.stmt | ast.ExceptHandler)
    ]


def _wrapper_count(function: object) -> int:
    return 1 + _wrapper_count(function.__wrapped__) if hasattr(function, "__wrapped__") else 0


def _global_names(table: symtable.SymbolTable) -> Iterator[str]:
    """Yields the names that the code may look up in the module's globals."""
    # Outside a function, a local name is looked up in the globals until it has been assigned.
    is_function = isinstance(table, symtable.Function)
    for symbol in table.get_symbols():
        is_hidden = symbol.is_free() or (is_function and symbol.is_local())
        if symbol.is_declared_global() or (symbol.is_referenced() and not is_hidden):
            yield symbol.get_name()
    for child in table.get_children():
        yield from _global_names(child)


def _submodules(node: ast.AST, variable: str, module: ModuleType) -> Iterator[str]:
    """Yields the submodules that are used as attributes, such as `pyarrow.parquet`."""
    for each in ast.walk(node):
        if isinstance(each, ast.Attribute):
            first, *names = ast.unparse(each).split(".")
            if first != variable or not all(name.isidentifier() for name in names):
                continue
            # Look the attribute up, so that a lazy submodule counts whether it was loaded or not.
            value: object = module
            for name in names:
                value = getattr(value, name, None) if isinstance(value, ModuleType) else None
            if (dotted := ".".join([module.__name__, *names])) in sys.modules:
                yield dotted


def _refusal(reason: str, hint: str) -> WeirError:
    return WeirError("InvalidArgument", f"Cannot record the function: {reason}. Hint: {hint}")


def _defaults(function: Callable[..., object]) -> dict[str, object]:
    return {name: each.default for name, each in inspect.signature(function).parameters.items()}
