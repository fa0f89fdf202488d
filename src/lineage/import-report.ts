/**
 * Finds the local Python modules that a job imports from outside its code snapshot, for example after
 * `pip install -e` or `sys.path.insert`. Only the interpreter knows what is imported, so a
 * `sitecustomize` module reports it. Any command may start Python, so every job gets that module.
 *
 * A module is hashed when it is loaded. At the job's end, the hash could be that of an edit which the
 * user has made meanwhile, and a process that is killed would report nothing.
 */
import { chmod, constants, mkdir, open, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import type { Job } from "../rpc/protocol/lineage/jobs.ts";
import { createFor } from "./attempt-steps.ts";
import { runProgram, withLauncher } from "./isolated-python.ts";
import type { JobAttempt } from "./runner.ts";

/** The report is the job's word, so the worker reads only this much of it. */
const maxReportBytes = 1024 * 1024;
/** The hex digits of a module's SHA-256 that are kept. */
export const moduleHashLength = 16;

export interface ImportReport {
  /** Each is a hash, a space and an absolute path. A module that has changed meanwhile may have several. */
  readonly entries: readonly string[];
  readonly isComplete: boolean;
}

const hook = (ownDirectories: readonly string[]) => `\
import atexit, os, sys, time
from importlib.machinery import SourceFileLoader

here = os.path.dirname(os.path.abspath(__file__))
own = [${ownDirectories.map((path) => `os.fsdecode(bytes.fromhex("${Buffer.from(path).toString("hex")}"))`).join(", ")}]
own += [os.path.dirname(os.__file__), os.environ.get("TMPDIR") or here]
known = tuple(os.path.join(form(each), "") for each in own for form in (str, os.path.realpath))
started, reported = time.time(), set()


def report(path, is_late=False):
    path = os.path.abspath(path)
    names = path.split("/")
    installed = "site-packages" in names or "dist-packages" in names
    launcher = names[-2] == "bin" and not path.endswith(".py")
    if installed or launcher or path.startswith(known) or (is_late and path in reported):
        return False
    from hashlib import sha256

    reported.add(path)
    with open(path, "rb") as file:
        digest = sha256(file.read()).hexdigest()[:${moduleHashLength}]
        if is_late and os.fstat(file.fileno()).st_ctime > started:
            digest = "changed"
    entry = os.fsencode(digest + " " + path) + b"\\0"
    # The job may start thousands of processes that import the same modules.
    with open(os.path.join(here, "report"), "a+b") as file:
        file.seek(0)
        if entry not in file.read():
            file.write(entry)
    return True


# Python trusts bytecode if its source has the same size and the same mtime in whole seconds. After
# a quick edit, the job would run the old code under the hash of the new.
def drop_older_bytecode(path):
    from importlib.util import cache_from_source

    cached = cache_from_source(path)
    if os.path.exists(cached) and os.stat(cached).st_mtime_ns <= os.stat(path).st_ctime_ns:
        os.remove(cached)


def get_code(self, fullname, original=SourceFileLoader.get_code):
    is_reported = False
    try:
        is_reported = report(self.path)
        if is_reported:
            drop_older_bytecode(self.path)
    except Exception:
        if is_reported:
            return self.source_to_code(self.get_data(self.path), self.path)
    return original(self, fullname)


# Other loaders have loaded the main script and extension modules.
def report_rest():
    for module in list(sys.modules.values()):
        try:
            # Plain attribute access would load a lazy module.
            report(object.__getattribute__(module, "__dict__")["__file__"], is_late=True)
        except Exception:
            pass


SourceFileLoader.get_code = get_code
atexit.register(report_rest)
sys.path[:] = [each for each in sys.path if os.path.abspath(each) != here]
`;

/** Steps aside, and runs the module that this one hides. */
const runHidden = `\
this = sys.modules.pop("sitecustomize")
try:
    import sitecustomize
except ImportError:
    pass
finally:
    sys.modules.setdefault("sitecustomize", this)
`;

/** Returns the job set up to report its imports. */
export async function watchImports({
  job,
  root,
  user,
}: Pick<JobAttempt, "job" | "root" | "user">): Promise<Job> {
  const { environment, mount } = job;
  // The directory stays the worker's, so that the job cannot replace the report with a link.
  const directory = join(root, "imports");
  const [script, launcher] = [join(directory, "sitecustomize.py"), join(directory, "launch")];
  const watch = hook(mount === undefined ? [root] : [root, mount.point]);
  const argv = withLauncher(job, launcher);
  await mkdir(directory);
  await writeFile(script, watch + runHidden);
  await Promise.all([chmod(directory, 0o755), chmod(script, 0o644)]);
  if (argv !== job.argv)
    await writeFile(launcher, watch + runProgram).then(() => chmod(launcher, 0o644));
  await (await createFor(user, join(directory, "report"))).close();
  const PYTHONPATH = [directory, environment["PYTHONPATH"]].filter(Boolean).join(":");
  return { ...job, argv, environment: { ...environment, PYTHONPATH } };
}

/** Returns what a job has reported so far. */
export async function readImportReport(root: string): Promise<ImportReport> {
  const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;
  await using file = await open(join(root, "imports/report"), flags).catch(() => undefined);
  const { size = 0 } = (await file?.stat()) ?? {};
  if (size === 0) return { entries: [], isComplete: true };
  const content = await text(file!.createReadStream({ end: maxReportBytes, autoClose: false }));
  return { entries: content.split("\0").slice(0, -1), isComplete: size <= maxReportBytes };
}
