/** Contract tests that every job runner must pass. */
import assert from "node:assert/strict";
import { chmod, lstat, mkdir, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { hasCode, WeirError } from "../../src/lib/errors.ts";
import type { JobOutcome, JobRunner, OutputSink } from "../../src/lineage/runner.ts";
import type { Job } from "../../src/rpc/protocol/lineage/jobs.ts";
import { eventually } from "../support/eventually.ts";

export interface AttemptOptions extends Partial<Job> {
  /** Contents of the input files. */
  readonly inputs?: readonly string[];
  /** Number of output files. */
  readonly outputs?: number;
  readonly signal?: AbortSignal;
  readonly log?: OutputSink;
}

/** A directory laid out as a worker prepares it for a job attempt. */
export class AttemptDirectory {
  readonly path: string;

  private constructor(path: string) {
    this.path = path;
  }

  static async make(): Promise<AttemptDirectory> {
    const path = await mkdtemp(join(tmpdir(), "weir-job-"));
    // The job may run as a different user.
    await chmod(path, 0o711);
    return new AttemptDirectory(path);
  }

  async run(
    runner: JobRunner,
    argv: readonly string[],
    {
      inputs = [],
      outputs = 0,
      log,
      signal = new AbortController().signal,
      ...of
    }: AttemptOptions = {},
  ): Promise<JobOutcome> {
    const [from, to, directory] = ["tree/in", "tree/out", "work"].map((each) =>
      join(this.path, each),
    );
    for (const each of [from!, to!, directory!]) await mkdir(each, { recursive: true });
    const paths = inputs.map((_, index) => ({ path: join(from!, `in-${index}`) }));
    for (const [index, { path }] of paths.entries()) await writeFile(path, inputs[index]!);
    return runner.run({
      job: { argv, environment: {}, timeoutMs: 20_000, captureStdout: false, ...of },
      inputs: paths,
      outputs: Array.from({ length: outputs }, (_, index) => ({ path: join(to!, `out-${index}`) })),
      root: this.path,
      directory: directory!,
      log,
      signal,
    });
  }

  output(index: number): Promise<string> {
    return readFile(join(this.path, "tree/out", `out-${index}`), "utf8");
  }

  outputs(): Promise<string[]> {
    return readdir(join(this.path, "tree/out")).catch(() => []);
  }

  /** Reads a file from the job's working directory once it ends with a newline. */
  async note(name: string): Promise<string> {
    for (let tries = 0; tries < 6000; tries++) {
      const content = await readFile(join(this.path, "work", name), "utf8").catch(() => "");
      if (content.endsWith("\n")) return content.trim();
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    return assert.fail(`${name} did not come`);
  }

  async remove(): Promise<void> {
    await rm(this.path, { recursive: true, force: true });
  }
}

const shell = (script: string) => ["/bin/sh", "-c", script];

export function testRunner(name: string, make: () => JobRunner): void {
  describe(`${name} as a job runner`, () => {
    let attempt: AttemptDirectory;
    let runner: JobRunner;
    beforeEach(async () => {
      attempt = await AttemptDirectory.make();
      runner = make();
    });
    afterEach(() => attempt.remove());
    const run = (argv: readonly string[], options?: AttemptOptions) =>
      attempt.run(runner, argv, options);

    it("substitutes file paths for placeholders and collects the outputs", async () => {
      const options = { inputs: ["c\nb\n", "a\n"], outputs: 1 };
      const outcome = await run(["sort", "-o", "{out:0}", "{in:0}", "{in:1}"], options);
      assert.equal(outcome.exitCode, 0, outcome.stderrTail);
      assert(outcome.durationMs >= 0);
      assert.equal(await attempt.output(0), "a\nb\nc\n");
    });

    it("passes paths and variables verbatim, and provides a writable directory", async () => {
      const script =
        'pwd > here; printf "%s %s %s" "$(cat "$WEIR_IN_0")" "$ODD" "$(cat here)" > "$WEIR_OUT_0"';
      const odd = 'it\'s $(id) "`x`"\n;';
      const environment = { ODD: odd };
      await run(shell(script), { inputs: ["x"], outputs: 1, environment });
      assert.equal(await attempt.output(0), `x ${odd} ${join(attempt.path, "work")}`);
    });

    it("substitutes placeholders in a shell script, without a time limit", async () => {
      const options = { inputs: ["b\n", "a\n"], outputs: 1, shell: true, timeoutMs: undefined };
      const outcome = await run(['sort {in} > "{out}"; echo note > /dev/stderr'], options);
      assert.deepEqual([await attempt.output(0), outcome.stderrTail], ["a\nb\n", "note\n"]);
    });

    it("provides a TMPDIR in the scratch space that is short enough for sockets", async () => {
      await run(shell('echo "$TMPDIR" > "$TMPDIR/name"'));
      const name = await attempt.note("name");
      assert.match(name, /^(\/\.tmp|\/(tmp|dev\/shm)\/weir-job-[0-9a-f]{16})$/);
      await assert.rejects(lstat(name), { code: "ENOENT" });
    });

    it("gives a job the umask 022, whatever its own", async () => {
      const before = process.umask(0o077);
      const options = { outputs: 1, captureStdout: true };
      await run(shell("umask"), options).finally(() => process.umask(before));
      const { mode } = await lstat(join(attempt.path, "tree/out/out-0"));
      assert.deepEqual([await attempt.output(0), mode & 0o777], ["0022\n", 0o644]);
    });

    it("passes arguments to the program unchanged", async () => {
      await run(["printf", "%s", "$(id) ; `x` * {y}"], { outputs: 1, captureStdout: true });
      assert.equal(await attempt.output(0), "$(id) ; `x` * {y}");
    });

    it("runs a shell script on request, with the remaining words as its arguments", async () => {
      const text = 'sort "$WEIR_IN_0" | tr a "$1" > "$WEIR_OUT_0"; pwd >> "$WEIR_OUT_0"';
      const options = { inputs: ["c\na\n"], outputs: 1, shell: true, directory: "build/parts" };
      const outcome = await run([text, "x"], options);
      assert.equal(outcome.exitCode, 0, outcome.stderrTail);
      assert.equal(await attempt.output(0), `x\nc\n${join(attempt.path, "work/build/parts")}\n`);
    });

    it("captures standard output as output 0, however long it is", async () => {
      await run(["head", "-c", "5000000", "/dev/zero"], { outputs: 1, captureStdout: true });
      assert.equal((await attempt.output(0)).length, 5_000_000);
    });

    it("L1: respects the exit code: a job that fails leaves no outputs", async () => {
      const script = 'echo half > "$WEIR_OUT_0"; echo broken >&2; exit 3';
      const outcome = await run(shell(script), { outputs: 1 });
      assert.equal(outcome.exitCode, 3);
      assert.match(outcome.stderrTail, /broken\n$/);
      assert.deepEqual(await attempt.outputs(), []);
    });

    it("L1: treats a missing output after exit 0 as a failure", async () => {
      const script = 'echo only one > "$WEIR_OUT_0"; echo hm >&2';
      await assert.rejects(run(shell(script), { outputs: 2 }), (thrown) => {
        assert(thrown instanceof WeirError);
        assert.match(thrown.message, /out-1".*hm/);
        return thrown.code === "JobFailed";
      });
    });

    it("L2: does not block on verbose output, and keeps its tail", async () => {
      const chatter = "head -c 3000000 /dev/zero | tr '\\0' x";
      const outcome = await run(
        shell(`${chatter} >&2; ${chatter}; echo done; echo the end >&2; exit 1`),
      );
      assert.equal(outcome.exitCode, 1);
      assert.match(outcome.stderrTail, /x+the end\n$/);
      assert.match(outcome.stdoutTail, /x+done\n$/);
      assert(outcome.stderrTail.length < 10_000 && outcome.stdoutTail.length < 10_000);
    });

    it("passes on what a job prints while it runs", async () => {
      const printed = { stdout: "", stderr: "" };
      const log: OutputSink = { write: (stream, bytes) => (printed[stream] += bytes.toString()) };
      const script = "echo out; printf err >&2; until [ -e go ]; do sleep 0.05; done; echo end";
      const running = run(shell(script), { log });
      await eventually("the output", () => printed.stdout !== "" && printed.stderr !== "");
      await writeFile(join(attempt.path, "work", "go"), "");
      await running;
      assert.deepEqual(printed, { stdout: "out\nend\n", stderr: "err" });
    });

    it("L2: kills a job at its timeout, even if it ignores the termination signal", async () => {
      const script = 'trap "" TERM; echo busy >&2; while :; do sleep 0.1; done';
      const outcome = await run(shell(script), { timeoutMs: 1000 });
      assert.equal(outcome.exitCode, 124);
      assert.match(outcome.stderrTail, /busy\n[^]*Ended after 1 s, its timeout/);
    });

    it("stops a cancelled job and fails it regardless of its exit status", async () => {
      const controller = new AbortController();
      const script = 'trap "exit 0" TERM; echo half > "$WEIR_OUT_0"; echo > ready; sleep 60 & wait';
      const running = run(shell(script), { outputs: 1, signal: controller.signal });
      await attempt.note("ready");
      controller.abort();
      await assert.rejects(running, (thrown) => hasCode(thrown, "Cancelled"));
      assert.deepEqual(await attempt.outputs(), []);
      await assert.rejects(run(["true"], { signal: controller.signal }), (thrown) =>
        hasCode(thrown, "Cancelled"),
      );
    });

    it("does not wait for a job's background processes", async () => {
      assert.equal((await run(shell("sleep 60 & exit 0"))).exitCode, 0);
    });

    it("reports a fatal signal as an exit status", async () => {
      assert.equal((await run(shell("sh -c 'kill -9 $$'; exit $?"))).exitCode, 137);
    });

    it("gives a clear error for a command that cannot be run", async () => {
      await assert.rejects(run(["no-such-program-here"]), (thrown) => {
        assert(thrown instanceof WeirError);
        assert.match(thrown.message, /Cannot run "no-such-program-here": there is no such program/);
        return thrown.code === "JobFailed";
      });
      await assert.rejects(run([]), (thrown) => hasCode(thrown, "InvalidArgument"));
      await assert.rejects(run(["cat", "{in:1}"], { inputs: ["1"] }), (thrown) =>
        hasCode(thrown, "InvalidArgument"),
      );
    });
  });
}
