/** Serves a mount from this process, so that its data threads can be observed and ended. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { lstat, mkdtemp, readdir, readlink, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { mock } from "node:test";
import { promisify } from "node:util";
import { type Delivery, ReadPlan } from "../../../src/client/executor/read-plan.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { emptyBacklog } from "../../../src/fuse/kernel/handover.ts";
import { SavedState } from "../../../src/fuse/saved-state.ts";
import { type RunningMount, startFuse } from "../../../src/fuse/server.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { ignoring } from "../../../src/lib/os/file-io.ts";
import { LocalCluster } from "../../support/local-cluster.ts";

const MiB = 1024 * 1024;
const size = 32 * MiB;

/** Compares two files, after dropping the kernel's pages of the first. */
const compare = `dd if="$0" iflag=nocache count=0 status=none && dd if="$0" bs=1M status=none | cmp - "$1"`;

for (const place of ["local", "remote"]) {
  describe(`a mount's large reads of ${place} data [needs: fuse] [needs: root]`, function () {
    this.timeout(180_000);
    let directory: string;
    let cluster: LocalCluster;
    let client: WeirClient;
    let mount: RunningMount;

    before(async () => {
      directory = await mkdtemp("/dev/shm/weir-threaded-");
      cluster = await LocalCluster.start({ directory, masters: 1, workers: 1 });
      const { config: plain } = cluster;
      const config = {
        ...plain,
        client: { ...plain.client, dataThreads: 1, shortCircuit: place === "local" },
        fuse: { ...plain.fuse, passthrough: "off" as const },
      };
      const threadModule = "fuse/threads/mount-thread";
      client = await WeirClient.connect({ config, logger: silentLogger, name: "t", threadModule });
      const content = randomBytes(size);
      await writeFile(join(directory, "root", "cached"), content);
      await client.writeFile("/dirty", content, { writeType: "MUST_CACHE" });
      mount = await startFuse(config, client.inodes, silentLogger, {
        descriptor: undefined,
        state: new SavedState(),
        backlog: emptyBacklog(),
        threads: client.threads,
      });
    });
    after(async () => {
      mock.restoreAll();
      await mount?.stop();
      await client?.close();
      await cluster?.close();
      await rm(directory, { recursive: true, force: true });
    });

    const read = (name: string) => {
      const paths = [join(directory, "mnt", name), join(directory, "root", "cached")];
      return promisify(execFile)("sh", ["-c", compare, ...paths]);
    };
    const startThread = async () => {
      let thread;
      while ((thread = await client.threads!.acquireForLong()) === undefined) await read("cached");
      thread.release();
    };

    it("pass no data through the main thread, whether it is cold, cached or dirty", async () => {
      await startThread();
      // oxlint-disable-next-line typescript/unbound-method -- It is called with its `this`.
      const { run } = ReadPlan.prototype;
      let [planned, deliveredHere] = [0, 0];
      mock.method(ReadPlan.prototype, "run", function (this: ReadPlan, delivery: Delivery) {
        planned += this.length;
        const counted: Delivery["here"] = (pieces) => {
          deliveredHere += this.length;
          return delivery.here(pieces);
        };
        return run.call(this, { ...delivery, here: counted });
      });
      const before = checksummedBytes();
      for (const name of ["cached", "cached", "dirty"]) await read(name);
      mock.restoreAll();
      // A stream starts with a few small reads.
      const most = (3 * size) / 10;
      assert.ok(planned >= 3 * size - most, `${planned} bytes were planned`);
      assert.ok(deliveredHere <= most, `the main thread delivered ${deliveredHere} bytes`);
      assert.ok(checksummedBytes() - before <= most, "the main thread verified the bytes");
    });

    it("return the right bytes if a thread ends during its replies, and leak no pipe", async () => {
      // Only a splicer has a pipe open for both reading and writing.
      const isSplicers = async (path: string) =>
        (await readlink(path)).startsWith("pipe:") && ((await lstat(path)).mode & 0o600) === 0o600;
      const pipes = async () => {
        const paths = (await readdir("/proc/self/fd")).map((fd) => `/proc/self/fd/${fd}`);
        // Other descriptors are closed meanwhile.
        const found = await Promise.all(paths.map((path) => ignoring(isSplicers(path), "ENOENT")));
        return found.filter(Boolean).length;
      };
      await client.threads!.restart();
      const before = await pipes();
      for (const lastCall of [1, 20]) {
        await startThread();
        const [thread] = client.threads!.threads;
        const call = thread!.call.bind(thread) as (name: string, ...args: unknown[]) => unknown;
        let replies = 0;
        const counted: typeof call = (name, ...args) => {
          const calling = call(name, ...args);
          if (name === "reply" && ++replies === lastCall) void thread!.terminate();
          return calling;
        };
        Object.assign(thread!, { call: counted });
        await Promise.all([read("cached"), read("dirty")]);
        assert.ok(replies >= lastCall);
      }
      await client.threads!.restart();
      // The main thread opens its own when it first takes over.
      assert.ok((await pipes()) <= Math.max(before, 1));
    });
  });
}
