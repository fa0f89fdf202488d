/**
 * Runs the Dask client in a Python child process, because tasks are pickled functions. Requests and
 * responses are JSON lines, in order. The child exits with the worker, and Dask drops its tasks.
 */
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { EngineConfig } from "../../lib/config/engine-config.ts";
import { WeirError } from "../../lib/errors.ts";
import { engineTimeoutMs } from "./engine.ts";
import { refusals } from "./node-script.ts";

export type DaskSettings = Pick<EngineConfig<"dask">, "scheduler" | "python" | "resources">;

/** Exit status if Dask is not installed. */
const noDask = 78;

const program = `
import json, os, subprocess, sys
answers, sys.stdout = sys.stdout, sys.stderr
try:
    from distributed import Client
except ImportError:
    sys.exit(${noDask})

def run(command, uid, gid):
    if os.getuid() not in (0, uid):
        return ${refusals.otherUser}
    user = {} if os.getuid() == uid else dict(user=uid, group=gid, extra_groups=[])
    quiet = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.DEVNULL)
    return subprocess.call(command, cwd="/", env={"PATH": os.environ.get("PATH", os.defpath)}, **user, **quiet)

def ping():
    pass

def submit(name, *arguments):
    futures[name] = client.submit(run, *arguments, key=name, resources=settings["resources"] or None)

def state(name):
    future = futures.get(name)
    if future is None:
        return None
    if future.status == "finished":
        return dict(kind="exited", exitCode=future.result(timeout=10))
    if future.status == "error":
        return dict(kind="lost", detail=repr(future.exception(timeout=10)))
    return dict(kind="inFlight" if future.status == "pending" else "lost", detail="it is " + future.status)

def remove(name):
    if name in futures:
        futures.pop(name).release()

settings, futures = json.loads(sys.argv[1]), {}
client = Client(settings["scheduler"], timeout=10)
for line in sys.stdin:
    if client.status != "running":
        print("the connection to its scheduler broke", flush=True)
        break
    call, *arguments = json.loads(line)
    try:
        answer = dict(value=globals()[call](*arguments))
    except Exception as error:
        answer = dict(error=repr(error))
    print(json.dumps(answer), file=answers, flush=True)
os._exit(0)
`;

export class DaskClient {
  readonly #settings: DaskSettings;
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #responses: AsyncIterator<string, undefined>;
  /** Resolves when the process is gone, with the reason. */
  readonly ended: Promise<WeirError>;

  constructor(settings: DaskSettings) {
    this.#settings = settings;
    // Python imports modules from its working directory, so start it in "/", where no stray file
    // can shadow a module.
    const child = spawn(settings.python, ["-c", program, JSON.stringify(settings)], { cwd: "/" });
    this.#child = child;
    this.#responses = createInterface(child.stdout)[Symbol.asyncIterator]();
    let lastErrorLine = "";
    createInterface(child.stderr).on("line", (line) => (lastErrorLine = line));
    child.stdin.on("error", () => undefined);
    this.ended = new Promise((resolve) => {
      child.on("error", ({ message }) => resolve(this.#unusable(message)));
      child.once("close", (status) => {
        if (status === noDask) resolve(this.#unusable('it cannot import "distributed"'));
        else resolve(this.#unavailable(status === null ? "it did not respond" : lastErrorLine));
      });
    });
  }

  /**
   * Calls a function of the Python program and returns its result.
   * @throws WeirError `ConfigInvalid` if Python or Dask is missing; otherwise `Unavailable`
   */
  async call(name: "ping" | "submit" | "state" | "remove", ...args: unknown[]): Promise<unknown> {
    this.#child.stdin.write(`${JSON.stringify([name, ...args])}\n`);
    const timer = setTimeout(() => void this.close(), engineTimeoutMs);
    const { value: line } = await this.#responses.next().finally(() => clearTimeout(timer));
    if (line === undefined) throw await this.ended;
    const { value, error } = JSON.parse(line) as { value?: unknown; error?: string };
    if (error !== undefined) throw this.#unavailable(error);
    return value;
  }

  async close(): Promise<void> {
    if (this.#child.pid !== undefined) this.#child.kill("SIGKILL");
    await this.ended;
  }

  #unusable(reason: string): WeirError {
    return new WeirError(
      "ConfigInvalid",
      `Cannot use "worker.engine.python" "${this.#settings.python}": ${reason}; expected a Python with Dask, both matching the cluster's versions`,
    );
  }

  #unavailable(reason: string): WeirError {
    return new WeirError(
      "Unavailable",
      `Cannot use Dask at "${this.#settings.scheduler}" (worker.engine.scheduler): ${reason}`,
    );
  }
}
