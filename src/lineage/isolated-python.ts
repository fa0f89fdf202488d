/**
 * Handles `python -I`, `-E` and `-S`, which load no `sitecustomize` from `PYTHONPATH`, and so would
 * report no imports (import-report.ts). Nor would `PYTHONPATH=src python`.
 *
 * Where such an interpreter begins the job's command, it gets a `-c` that installs the hook and then runs
 * the program. Anywhere else, rewriting the text could change the job's result, as in `echo python -I`.
 * Such a job's imports count as unknown, as do those of one whose scripts replace `PYTHONPATH`.
 */
import { inflateSync } from "node:zlib";
import type { CodeFile } from "../rpc/protocol/lineage/job-code.ts";
import type { Job } from "../rpc/protocol/lineage/jobs.ts";
import { quoted } from "./sandbox/confinement.ts";

const program = /^([\w./+@-]*\/)?python(3[\d.]*t?)?$/;
const assignment = /^\w+=[\w./:+@,=-]*$/;
/** Options without a value. A word may end with -c or -m, whose value follows. */
const switches = /^-([bBdEIOPqRsSuv]*)([cm]?)$/;
/** An interpreter and its options in a script, a `#!` line or a list of arguments. */
const mention =
  /(?:\bpython(?:3[\d.]*t?)?|\bsys\.executable|\$\{?PYTHON\}?)(?:["',\s]+(?:-[WX]["',\s]*[^\s"',]+|-[bBdOPqRsuv]+)){0,8}["',\s]+-[bBdOPqRsuv]*[EIS][bBdEIOPqRsSuv]*[cm]?(?![\w-])/;

/** Commands that drop the inherited `PYTHONPATH`. A value that mentions the old one keeps it. */
const replacesInShell =
  /(?<![\w${])PYTHONPATH(=| *:?= )(?!.*PYTHONPATH)|\b(unset( +[\w-]+)*|env +-u) +PYTHONPATH\b|\benv +(-i?|--ignore-environment) .*python/;
/** The same in Python, where a docstring often shows such a command, and a value may span lines. */
const replacesInPython =
  /(["']PYTHONPATH["'](\] *=(?!=)|:)|[(,[]\s*(f?["'])?PYTHONPATH=)(?!.{0,200}PYTHONPATH)|(pop\(|del [\w.]+\[)["']PYTHONPATH/s;
const startsProcesses = /\b(subprocess|multiprocessing|os\.(system|popen|exec|spawn))/;

/** Python code that runs the rest of a command line as the interpreter would, after `-c`. */
export const runProgram = `\
import runpy
from pkgutil import get_importer

main = sys.modules["__main__"].__dict__
first, *rest = sys.argv[1:] or [""]
# After "PYTHONPATH=src python", the processes that the program starts would report nothing.
inherited = os.environ.get("PYTHONPATH", "")
if here not in inherited.split(":"):
    os.environ["PYTHONPATH"] = here + (inherited and ":" + inherited)


def search_first(path):
    if not (sys.flags.isolated or getattr(sys.flags, "safe_path", False)):
        sys.path[0] = path


if first == "-c":
    sys.argv[:] = ["-c", *rest[1:]]
    exec(compile(rest[0], "<string>", "exec"), main)
elif first == "-m":
    sys.argv[:] = ["-m", *rest[1:]]
    search_first(os.getcwd())
    runpy._run_module_as_main(rest[0])
elif first in ("", "-"):
    sys.argv[:] = [first, *rest]
    exec(compile(sys.stdin.buffer.read(), "<stdin>", "exec"), main)
elif get_importer(first) is not None:
    sys.argv[:] = [first, *rest]
    sys.path[: sys.path[0] == ""] = [os.path.abspath(first)]
    runpy._run_module_as_main("__main__", False)
else:
    sys.argv[:] = [first, *rest]
    search_first(os.path.dirname(os.path.realpath(first)))
    path = os.path.abspath(first)
    with open(path, "rb") as script:
        source = script.read()
    try:
        report(path)
    except Exception:
        pass
    main.update(__file__=path, __loader__=SourceFileLoader("__main__", path))
    exec(compile(source, path, "exec"), main)
`;

/** Returns the job's arguments with such an interpreter at their start set to run `launcher`. */
export function withLauncher({ argv, shell }: Job, launcher: string): readonly string[] {
  const path = `bytes.fromhex("${Buffer.from(launcher).toString("hex")}")`;
  const code = `exec(__import__("pathlib").Path(${path}.decode()).read_text(), dict(__file__=${path}.decode()))`;
  if (shell !== true) {
    const start = startOf(argv);
    return start ? [...start.before, "-c", code, ...start.after, ...argv.slice(start.count)] : argv;
  }
  const [script = "", ...rest] = argv;
  const words = script.split(" ");
  const start = startOf(words);
  if (start === undefined) return argv;
  const launch = [...start.before, "-c", quoted(code), ...start.after];
  return [[...launch, ...words.slice(start.count)].join(" "), ...rest];
}

/**
 * Splits the first `count` words, an isolated interpreter and its options, where the launcher goes.
 * Returns undefined for any other command.
 */
function startOf(words: readonly string[]) {
  const at = words.findIndex((word, i) => !assignment.test(word) && !(i === 0 && word === "env"));
  if (!program.test(words[at] ?? "")) return undefined;
  const before = words.slice(0, at + 1);
  let [count, isIsolated] = [at + 1, before.some((word) => word.startsWith("PYTHONPATH="))];
  for (; words[count]?.startsWith("-") === true && words[count] !== "-"; count++) {
    const word = words[count]!;
    const option = /^-[WX]$/.test(word) ? [word, words[++count] ?? ""] : [word];
    if (/^-[WX] ?[\w:.=,]+$/.test(option.join(" "))) {
      before.push(...option);
      continue;
    }
    const [, letters, last] = switches.exec(word) ?? [];
    if (letters === undefined) return undefined;
    isIsolated ||= /[EIS]/.test(letters);
    if (letters !== "") before.push(`-${letters}`);
    if (last) return isIsolated ? { before, after: [`-${last}`], count: count + 1 } : undefined;
  }
  return isIsolated ? { before, after: [], count } : undefined;
}

/** Returns whether a job, as recorded, seems to start such an interpreter that gets no launcher. */
export function hidesImports({ argv, shell }: Job, code: readonly CodeFile[]): boolean {
  const words = shell === true ? [...(argv[0] ?? "").split(" "), ...argv.slice(1)] : argv;
  const texts = code.flatMap(({ path, size, data, isExecutable }) =>
    data !== undefined && (isExecutable || /\.(py|sh|bash|mk)$|\/Makefile$/.test(path))
      ? { path, text: inflateSync(data, { maxOutputLength: size + 1 }).toString() }
      : [],
  );
  const command = { path: "", text: words.slice(startOf(words)?.count).join(" ") };
  return [command, ...texts].some(({ path, text: commented }) => {
    const text = commented.replace(/^[ \t]*#(?!!).*$/gm, "");
    if (mention.test(text)) return true;
    if (!path.endsWith(".py") && !/^#!.*python/.test(text)) return replacesInShell.test(text);
    return replacesInPython.test(text) && startsProcesses.test(text);
  });
}
