import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { chmod, chown, mkdir, readFile, rm, stat, symlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { hasCode, WeirError } from "../../src/lib/errors.ts";
import { confined, type Confinement } from "../../src/lineage/sandbox/confinement.ts";
import { LocalRunner } from "../../src/lineage/local-runner.ts";
import type { JobOutcome } from "../../src/lineage/runner.ts";
import { AttemptDirectory, type AttemptOptions, testRunner } from "../contract/runner.ts";
import { withTempDir } from "../support/temp-dir.ts";

const shell = (script: string) => ["/bin/sh", "-c", script];
const killGraceMs = 200;
const paths = ["/usr", "/bin", "/sbin", "/lib", "/lib64", "/etc"];
const confinement: Confinement = {
  user: { uid: 15_001, gid: 15_002 },
  view: { paths, network: false },
};

testRunner("a local process", () => new LocalRunner({ killGraceMs }));

describe("jobs as local processes", () => {
  let attempt: AttemptDirectory;
  beforeEach(async () => {
    attempt = await AttemptDirectory.make();
  });
  afterEach(() => attempt.remove());

  const run = (argv: readonly string[], options?: AttemptOptions) =>
    attempt.run(new LocalRunner({ killGraceMs }), argv, options);
  const work = (name: string) => join(attempt.path, "work", name);
  /** Returns whether the process whose id a job recorded is alive. */
  const isAlive = async (note: string) => {
    const pid = Number(await readFile(work(note), "utf8"));
    assert(pid > 1);
    // A zombie was killed, and nobody has waited for it yet.
    const status = await readFile(`/proc/${pid}/stat`, "utf8").catch(() => "");
    return status !== "" && !/\) [ZX] /.test(status);
  };
  const untilGone = async (note: string) => {
    for (let tries = 0; tries < 500; tries++) {
      if (!(await isAlive(note))) return;
      await new Promise((resolve) => setTimeout(resolve, 10));
    }
    assert.fail("the process is still there");
  };

  it("L2: are killed with all descendants, even those that ignore SIGTERM", async () => {
    const script =
      'trap "" TERM; sh -c \'trap "" TERM; echo $$ > below; while :; do sleep 0.1; done\' & ' +
      "echo $$ > top; while :; do sleep 0.1; done";
    const outcome = await run(shell(script), { timeoutMs: 500 });
    assert.equal(outcome.exitCode, 124);
    await untilGone("top");
    await untilGone("below");
  });

  it("leave nothing running", async () => {
    await run(shell("sleep 60 & echo $! > pid; exit 0"));
    await untilGone("pid");
  });

  it("take {in} as all inputs where it is the whole argument, and as the only one within an argument", async () => {
    await run(["sort", "{in}", "--output={out}"], { inputs: ["2\n", "1\n", "3\n"], outputs: 1 });
    assert.equal(await attempt.output(0), "1\n2\n3\n");
    await assert.rejects(run(["cat", "x{in}"], { inputs: ["1", "2"] }), (thrown) =>
      hasCode(thrown, "InvalidArgument"),
    );
  });

  it("must produce regular files", async () => {
    await assert.rejects(run(shell('ln -s /etc/passwd "$WEIR_OUT_0"'), { outputs: 1 }), (thrown) =>
      hasCode(thrown, "JobFailed"),
    );
  });

  it("are rejected if their limits cannot be enforced", async () => {
    await assert.rejects(run(["true"], { memoryBytes: 2 ** 30 }), (thrown) =>
      hasCode(thrown, "NotSupported"),
    );
  });

  it("may run only allowlisted programs, including through symlinks", async () => {
    const runner = new LocalRunner({ confinement: { programs: ["/usr/bin/s*t", "/bin/true"] } });
    const options = { inputs: ["b\na\n"], outputs: 1 };
    await attempt.run(runner, ["sort", "-o", "{out}", "{in}"], options);
    assert.equal(await attempt.output(0), "a\nb\n");
    await assert.rejects(attempt.run(runner, shell("true")), (thrown) => {
      assert(thrown instanceof WeirError);
      assert.match(
        thrown.message,
        /Cannot run "\/bin\/sh": .* may run only \/usr\/bin\/s\*t, \/bin\/true/,
      );
      return thrown.code === "NotPermitted";
    });
  });
});

describe("jobs with a user of their own [needs: root]", () => {
  testRunner("a confined process", () => new LocalRunner({ killGraceMs, confinement }));

  let attempt: AttemptDirectory;
  beforeEach(async () => {
    attempt = await AttemptDirectory.make();
  });
  afterEach(() => attempt.remove());
  const tell = async (script: string): Promise<{ text: string; outcome: JobOutcome }> => {
    const runner = new LocalRunner({ killGraceMs, confinement });
    const outcome = await attempt.run(runner, shell(`{ ${script}; } > "$WEIR_OUT_0" 2>&1`), {
      inputs: ["x"],
      outputs: 1,
      environment: { LD_PRELOAD: "/no/such/library.so" },
    });
    return { text: outcome.exitCode === 0 ? await attempt.output(0) : "", outcome };
  };

  it("have no rights of the worker, see no process but their own, and cannot change the machine", async () => {
    const script =
      'id -u; id -g; id -G; ls /proc | grep -c "^[0-9]"; grep -h "^CapEff\\|^NoNewPrivs" /proc/self/status; ' +
      "touch /etc/x /usr/x /x; wc -l < /proc/net/dev";
    const { text } = await tell(script);
    const [uid, gid, groups, processes, caps, noNewPrivs] = text
      .split("\n")
      .filter((line) => !line.includes("LD_PRELOAD"));
    assert.deepEqual([uid, gid, groups], ["15001", "15002", "15002"]);
    assert(Number(processes) < 10, text);
    assert.match(caps!, /^CapEff:\s+0+$/);
    assert.match(noNewPrivs!, /1$/);
    assert.equal(text.match(/cannot touch/g)?.length, 3, text);
  });

  it("can open /dev/stdout and /dev/stderr, as other jobs can", async () => {
    const script = shell("echo a >/dev/stdout; echo b >/dev/stderr; echo c >/dev/stderr");
    for (const options of [{}, { confinement }]) {
      const { stdoutTail, stderrTail } = await attempt.run(new LocalRunner(options), script);
      assert.deepEqual([stdoutTail, stderrTail], ["a\n", "b\nc\n"]);
    }
  });

  it("have the worker read only the modules that they could read", () =>
    withTempDir(async (host) => {
      const at = (name: string) => join(host, name);
      await chmod(host, 0o755);
      await mkdir(at("seen"), { mode: 0o755 });
      const modes = { "seen/open": 0o644, "seen/group": 0o640, "seen/closed": 0o600, other: 0o644 };
      for (const [name, mode] of Object.entries(modes)) await writeFile(at(name), "", { mode });
      await chown(at("seen/group"), 0, 15_002);
      await symlink(at("other"), at("seen/link"));
      execFileSync("mkfifo", [at("seen/fifo")]);
      const view = { paths: [at("seen")], network: false };
      const runner = new LocalRunner({ confinement: { view } });
      const open = await runner.hostFilesOf(undefined, confinement.user);
      const readable: string[] = [];
      for (const name of [...Object.keys(modes), "seen/link", "seen/fifo", "seen"]) {
        await using file = await open(at(name));
        if (file !== undefined) readable.push(name);
      }
      assert.deepEqual(readable, ["seen/open", "seen/group"]);
    }));

  it("cannot probe for host files through links in their environment", () =>
    withTempDir(async (host) => {
      const venv = join(host, "venv");
      await chmod(host, 0o755);
      for (const name of ["bin", "closed"]) await mkdir(join(venv, name), { recursive: true });
      await chmod(join(venv, "closed"), 0o750);
      await chown(venv, 15_001, 15_002);
      await writeFile(join(venv, "pyvenv.cfg"), "");
      const python = join(venv, "bin/python");
      const answer = (...argv: string[]) =>
        attempt
          .run(new LocalRunner({ confinement }), argv, { environment: { VIRTUAL_ENV: venv } })
          .then(({ exitCode }) => exitCode, String);
      const probe = async () => [await answer(python), await answer("ls", venv)];
      for (const secret of [join(host, "secret"), join(venv, "closed/secret")]) {
        await symlink(secret, python);
        const whenMissing = await probe();
        await writeFile(secret, "");
        assert.deepEqual(await probe(), whenMissing);
        await rm(python);
      }
      await chown(join(venv, "closed"), 0, 15_002);
      await symlink("/bin/true", join(venv, "closed/true"));
      assert.equal(await answer(join(venv, "closed/true")), 0);
    }));

  it("end with a worker that is killed", async () => {
    const { user } = confinement;
    const job = {
      command: ["/bin/sh", "-c", "echo begun; exec sleep 60"],
      directory: attempt.path,
      environment: {},
      variables: {},
    } as const;
    for (const how of [confinement, { user }]) {
      const { command, environment } = confined(job, attempt.path, how);
      const worker = spawn("/bin/sh", ["-c", '"$@" & wait', "sh", ...command], {
        env: environment,
        stdio: ["ignore", "pipe", "inherit"],
      });
      await once(worker.stdout, "data");
      worker.kill("SIGKILL");
      // The event fires once no process holds the worker's stdout.
      await once(worker, "close");
    }
  });

  it("see only their own and world-readable files", async () => {
    const { text } = await tell(
      `ls -d /root /home ${import.meta.dirname} /usr/bin; ls /; echo > /dev/null`,
    );
    assert.equal(text.match(/No such file/g)?.length, 3, text);
    assert.match(text, /^\/usr\/bin$/m);
    // Only the files that the worker will read belong to the job.
    assert.equal((await stat(join(attempt.path, "tree/out/out-0"))).uid, 15_001);
  });
});

describe("a job's process", () => {
  it("does not get files that the worker inherited", () => {
    const program = `
      import { runProcess } from "${new URL("../../src/lineage/job-process.ts", import.meta.url).href}";
      import { OutputTails } from "${new URL("../../src/lineage/output-tails.ts", import.meta.url).href}";
      const output = new OutputTails();
      const start = { command: ["/bin/ls", "-l", "/proc/self/fd"], directory: "/", environment: {} };
      const options = { timeoutMs: 60000, output, signal: new AbortController().signal };
      await runProcess(start, options);
      console.log(output.texts().stdoutTail);`;
    const node = [process.execPath, "--import=tsx", "--input-type=module", "-e", program];
    const listing = execFileSync("bash", ["-c", 'exec "$@" 200</etc/passwd', "bash", ...node]);
    assert.match(listing.toString(), /^(?!.*passwd).* 0 -> /s);
  });
});
