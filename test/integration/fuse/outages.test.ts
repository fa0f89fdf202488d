/** Tests that calls on a mount succeed although masters or workers pause, or data threads crash. */
import assert from "node:assert/strict";
import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer, text } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { WeirClient } from "../../../src/client/client.ts";
import { mountedAt } from "../../../src/fuse/mount-point.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { isSilent } from "../../../src/rpc/protocol/worker-silence.ts";
import { eventually } from "../../support/eventually.ts";
import { type ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";

const operationTimeoutMs = 5000;
const sessionTimeoutMs = 8000;
/** Longer than both timeouts, so that an outage outlasts them. */
const outageMs = 9000;
const size = 3_000_000;
const crashPreload = fileURLToPath(
  new URL("../../support/crash-data-threads.cjs", import.meta.url),
);

/** Writes a file under a lock, and after a line on its input writes more, syncs and closes it. */
const writer = `
import fcntl, os, signal, sys
signal.signal(signal.SIGINT, signal.SIG_DFL)
fd = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
fcntl.flock(fd, fcntl.LOCK_EX)
os.write(fd, b"a" * ${size})
print(flush=True)
input()
os.write(fd, b"b" * ${size})
os.fsync(fd)
os.close(fd)
`;

/** Like `writer`, but the first half is acknowledged before the wait. */
const syncingWriter = writer.replace("print(", "os.fsync(fd)\nprint(");

interface Program {
  readonly child: ChildProcessWithoutNullStreams;
  /** Resolves with "ok", the fatal signal or the error output. */
  readonly outcome: Promise<string>;
}

describe("a mount during an outage [needs: fuse] [slow]", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let mount: ControlledProcess;
  let client: WeirClient;
  const programs: Program[] = [];

  function start(command: string, ...args: string[]): Program {
    // Start outside the mount, because `spawn` blocks until the child has changed its directory.
    const child = spawn(command, args, { cwd: directory });
    const outcome = Promise.all([once(child, "exit"), text(child.stderr)]).then(([, errors]) =>
      child.exitCode === 0 ? "ok" : (child.signalCode ?? errors),
    );
    programs.push({ child, outcome });
    return { child, outcome };
  }

  async function startWriter(name: string): Promise<Program> {
    const program = start("python3", "-c", writer, `mnt/${name}`);
    await once(program.child.stdout, "readable");
    return program;
  }

  async function assertSucceed(...waiting: Program[]): Promise<void> {
    const outcomes = await Promise.all(waiting.map(({ outcome }) => outcome));
    assert.deepEqual(outcomes, Array<string>(waiting.length).fill("ok"));
  }

  async function assertWritten(name: string): Promise<void> {
    const expected = Buffer.concat([Buffer.alloc(size, "a"), Buffer.alloc(size, "b")]);
    assert.ok(expected.equals(await buffer(client.readFile(`/${name}`))));
  }

  async function whilePaused(paused: readonly ControlledProcess[], action: () => Promise<unknown>) {
    for (const each of paused) each.pause();
    try {
      await action();
    } finally {
      for (const each of paused) each.resume();
    }
  }

  const isAnySilent = async () => (await client.replicas.workers()).some(isSilent);
  const untilAllRespond = () => eventually("all heartbeats", async () => !(await isAnySilent()));

  /** Creating this file crashes a data thread of the named process. */
  const triggerOf = (name: string) => join(directory, `crash-${name}`);
  const crashable = (name: string) => ({
    NODE_OPTIONS: `${process.env["NODE_OPTIONS"] ?? ""} --require ${JSON.stringify(crashPreload)}`,
    CRASH_TRIGGER: triggerOf(name),
  });

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-fuse-outages-"));
    const settings = {
      WEIR_FUSE_TRANSPORT: "kernel",
      WEIR_CLIENT_OUTAGE_TIMEOUT_MS: "300000",
      WEIR_CLIENT_OPERATION_TIMEOUT_MS: String(operationTimeoutMs),
    };
    cluster = await LocalCluster.start({
      directory,
      startTimeoutMs: 60_000,
      overrides: {
        master: { workerTimeoutMs: 600_000, sessionTimeoutMs },
        worker: { dataThreads: 2 },
      },
      environmentOf: crashable,
    });
    // Not with `beside`: the mount's short timeout would have to cover the cluster's start.
    mount = cluster.process("fuse", "fuse", [], settings);
    mount.start();
    await mount.ready(60_000);
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });

  after(async () => {
    for (const { child } of programs) child.kill("SIGKILL");
    await client?.close();
    await mount?.stop();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("keeps all data and both replicas when data threads crash", async () => {
    const remote = cluster.process("remote", "fuse", [], {
      WEIR_FUSE_TRANSPORT: "kernel",
      WEIR_FUSE_MOUNT_POINT: join(directory, "remote"),
      WEIR_CLIENT_SHORT_CIRCUIT: "false",
      WEIR_CLIENT_DATA_THREADS: "2",
      WEIR_CLIENT_WRITE_TYPE: "MUST_CACHE",
    });
    let files = 0;
    /** Repeats `work` until one victim has crashed: a thread that is starting gets no work. */
    async function untilCrash(
      victims: readonly ControlledProcess[],
      work: (file: string, trigger: () => Promise<unknown>) => Promise<void>,
    ): Promise<void> {
      const paths = victims.map(({ name }) => triggerOf(name));
      // Not `eventually`, which would retry after a failed assertion.
      for (let tries = 0; tries < 100; tries++) {
        await work(`file-${files++}`, () => Promise.all(paths.map((path) => writeFile(path, ""))));
        const hasCrashed = !paths.every((path) => existsSync(path));
        await Promise.all(paths.map((path) => rm(path, { force: true })));
        if (hasCrashed) return;
        await sleep(200);
      }
      assert.fail("no data thread has crashed");
    }
    remote.start();
    try {
      await remote.ready(60_000);
      for (const victim of [remote, ...cluster.workers]) {
        await untilCrash([victim], async (file, trigger) => {
          const program = start("python3", "-c", syncingWriter, `remote/${file}`);
          await once(program.child.stdout, "readable");
          await trigger();
          program.child.stdin.end("\n");
          await assertSucceed(program);
          const { segments } = await client.replicas.locations(`/${file}`);
          for (const { locations } of segments) assert.equal(locations.length, 2);
          await assertWritten(file);
        });
      }
      const content = randomBytes(4 * size);
      await writeFile(join(directory, "original"), content);
      for (const victims of [[remote], cluster.workers]) {
        await untilCrash(victims, async (file, trigger) => {
          // With one replica, the read has no other worker to turn to.
          await client.writeFile(`/${file}`, content, {
            writeType: "MUST_CACHE",
            writeReplicas: 1,
          });
          await trigger();
          await assertSucceed(start("cmp", "original", `remote/${file}`));
        });
      }
      for (const each of [remote, ...cluster.workers])
        assert.match(await each.log(), /data thread failed/);
    } finally {
      await remote.stop();
    }
  });

  it("waits for a quorum up to the limit, but lets killed programs exit", async () => {
    const config = { ...cluster.config, client: { ...cluster.config.client, operationTimeoutMs } };
    const limited = await WeirClient.connect({ config, logger: silentLogger, name: "limited" });
    limited.waitOutOutages(outageMs);
    const [kept, killed, interrupted] = await Promise.all([
      startWriter("quorum"),
      startWriter("killed"),
      startWriter("interrupted"),
    ]);
    const waiting = [kept];
    await whilePaused(cluster.masters.slice(0, 2), async () => {
      const exceeded = assert.rejects(limited.stat("/"), { code: "Unavailable" });
      kept.child.stdin.end("\n");
      waiting.push(start("mkdir", "mnt/made"), start("df", "mnt"));
      interrupted.child.stdin.end("\n");
      // This program is in no call, but its exit closes a file.
      killed.child.kill("SIGKILL");
      assert.equal(await killed.outcome, "SIGKILL");
      interrupted.child.kill("SIGINT");
      assert.equal(await interrupted.outcome, "SIGINT");
      await exceeded;
    }).finally(() => limited.close());
    await assertSucceed(...waiting);
    await assertWritten("quorum");
  });

  it("keeps its session, locks and write leases while all masters are paused", async () => {
    const program = await startWriter("frozen");
    await whilePaused(cluster.masters, () => sleep(outageMs));
    program.child.stdin.end("\n");
    await assertSucceed(program);
    await assertWritten("frozen");
  });

  it("waits while all workers are silent", async () => {
    await client.writeFile("/dirty", randomBytes(size), { writeType: "MUST_CACHE" });
    const program = await startWriter("silent");
    const waiting = [program];
    await whilePaused(cluster.workers, async () => {
      program.child.stdin.end("\n");
      waiting.push(start("cp", "mnt/dirty", "copy"), start("sync", "mnt/dirty"));
      waiting.push(start("sh", "-ec", "echo small > mnt/small"));
      await sleep(outageMs);
    });
    await assertSucceed(...waiting);
    await assertSucceed(start("cmp", "mnt/dirty", "copy"));
    await assertWritten("silent");
  });

  it("uses a silent worker for no new write, and does not wait for it to free a file", async () => {
    await client.writeFile("/cached", randomBytes(size), { writeType: "CACHE_THROUGH" });
    const warnings: unknown[] = [];
    const logger = { ...silentLogger, warn: (details: unknown) => void warnings.push(details) };
    const config = { ...cluster.config, client: { ...cluster.config.client, shortCircuit: false } };
    for (const [place, worker] of cluster.workers.entries()) {
      await untilAllRespond();
      await whilePaused([worker], async () => {
        await eventually("its silence", isAnySilent);
        // A new client has seen no failure from which to learn.
        const fresh = await WeirClient.connect({ config, logger, name: "fresh" });
        await fresh.writeFile(`/avoids-${place}`, randomBytes(size)).finally(() => fresh.close());
        await client.replicas.free("/cached");
      });
    }
    assert.deepEqual(warnings, []);
  });

  it("finishes an open write on the other holder while either one is silent", async () => {
    for (const worker of cluster.workers) {
      await untilAllRespond();
      const program = await startWriter(worker.name);
      await whilePaused([worker], async () => {
        program.child.stdin.end("\n");
        await assertSucceed(program);
      });
      await assertWritten(worker.name);
    }
  });

  it("ends the waiting calls when it is stopped", async () => {
    const program = await startWriter("stopped");
    await whilePaused(cluster.masters, async () => {
      program.child.stdin.end("\n");
      await mount.stop();
      assert.match(await program.outcome, /Error/);
    });
    assert.equal(await mountedAt(cluster.config.fuse.mountPoint), undefined);
  });
});
