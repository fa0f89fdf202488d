/** Tests that a mount and a worker keep within their memory limit, however many programs read. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { workerTuning } from "../../../src/cli/start/local-config.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { unmount } from "../../../src/lib/os/unmount.ts";
import { eventually } from "../../support/eventually.ts";
import { withCluster } from "../../support/local-cluster.ts";
import { keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";

const MiB = 1024 ** 2;
const limitMiB = 512;
/** Compiled code, the oldest data thread and the pool of message buffers stay. */
const keptMiB = 144;
const set = { files: 200, perDirectory: 200, fileBytes: 4 * MiB };

/** Each thread reads the start of one file. All pause together, so that their windows fill. */
const readers = `
import os, struct, sys, threading
from concurrent.futures import ThreadPoolExecutor
paths = sys.argv[1:]
together = threading.Barrier(len(paths), timeout=150)
def read(number):
    fd = os.open(paths[number], os.O_RDONLY)
    for step in range(2):
        assert struct.unpack_from("<II", os.read(fd, ${MiB})) == (number, 256 * step)
        together.wait()
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    os.close(fd)
with ThreadPoolExecutor(len(paths)) as pool: list(pool.map(read, range(len(paths))))
`;

function anonymousMiB(pid: number): number {
  const status = readFileSync(`/proc/${pid}/status`, "latin1");
  return Math.round(Number(/^RssAnon:\s+(\d+)/m.exec(status)![1]) / 1024);
}

describe("a memory limit [needs: fuse]", function () {
  this.timeout(240_000);

  it("holds in a mount and a worker under 200 readers, and they return the memory", async () => {
    await using cleanup = new AsyncDisposableStack();
    const directory = await mkdtemp(join(tmpdir(), "weir-memory-"));
    cleanup.defer(() => rm(directory, { recursive: true, force: true }));
    const bucket = await SyntheticBucket.start({ latencyMs: 30 });
    cleanup.defer(() => bucket.close());
    const environmentOf = (name: string) => ({
      ...(name.startsWith("worker") && workerTuning),
      WEIR_MEMORY_LIMIT_BYTES: `${limitMiB}MiB`,
      // The defaults of a machine with many cores.
      WEIR_WORKER_DATA_THREADS: "4",
      WEIR_CLIENT_DATA_THREADS: "2",
      WEIR_CLIENT_SHORT_CIRCUIT: "false",
    });
    const quotaBytes = { MEM: 64 * MiB, SSD: 4096 * MiB };
    const options = { directory, masters: 1, workers: 1, environmentOf, quotaBytes } as const;
    await withCluster(options, async (cluster) => {
      await using running = new AsyncDisposableStack();
      const admin = await WeirClient.connect({ config: cluster.config, logger, name: "test" });
      running.defer(() => admin.close());
      const mounted = { options: bucket.mountOptions, readOnly: true };
      await admin.mounts.add("/set", `s3://${bucket.add(set)}`, mounted);
      const mountPoint = join(directory, "mnt");
      await mkdir(mountPoint);
      const mount = cluster.process("fuse", "fuse", ["--mount", mountPoint]);
      running.defer(() =>
        mount.end().finally(() => unmount(mountPoint, { lazy: true }).catch(() => undefined)),
      );
      mount.start();
      await mount.ready(60_000);

      const pids = [mount.servers[0]!.pid, cluster.workers[0]!.pid!];
      const resting = pids.map(anonymousMiB);
      let peaks = resting;
      const sample = () => (peaks = pids.map((pid, i) => Math.max(peaks[i]!, anonymousMiB(pid))));
      running.use(setInterval(sample, 50));
      const paths = Array.from({ length: set.files }, (_, file) =>
        join(mountPoint, "set", keyOf(set, file)),
      );
      await promisify(execFile)("python3", ["-c", readers, ...paths]);
      const isReturned = (pid: number, i: number) => anonymousMiB(pid) <= resting[i]! + keptMiB;
      await eventually("the memory's return", () => pids.every(isReturned), 120_000);
      assert.ok(Math.max(...peaks) <= limitMiB, `The mount and the worker had ${peaks.join()} MiB`);
    });
  });
});
