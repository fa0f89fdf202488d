/** Tests how a master exits when its journal becomes unwritable with calls in flight. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { hasCode } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import {
  createCommand,
  ListingWorker,
  MasterCluster,
  TestSession,
} from "../support/master-cluster.ts";

/** Much longer than the test, so that no call ends by timeout. */
const deadlineMs = 600_000;

describe("A master whose journal fails", function () {
  this.timeout(60_000);
  let directory: string;
  let cluster: MasterCluster;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-fatal-"));
  });
  afterEach(async () => {
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  /**
   * Limits the process's file size to `fileBytes` (EFBIG). The default of 128 KiB affects the
   * journal but not the log file. Leaves the master paused, because a background write could
   * otherwise end it before the test has sent its calls.
   */
  async function failJournal(session: TestSession, fileBytes = 131_072): Promise<void> {
    for (let round = 0; round < 10; round++) {
      const names = Array.from({ length: 100 }, (_, i) => `${round}-${i}`.padEnd(250, "-"));
      await session.send(names.map((name) => createCommand(rootInodeId, name)));
    }
    const { pid } = cluster.masters[0]!;
    cluster.masters[0]!.pause();
    await promisify(execFile)("prlimit", ["--pid", String(pid), `--fsize=${fileBytes}`]);
  }

  it("exits immediately with an error status, and leaves no call hanging", async () => {
    cluster = await MasterCluster.start(directory, { count: 1 });
    const connection = cluster.connect();
    const worker = await ListingWorker.start(cluster);
    const { host, rpcPort: port } = cluster.configs[0]!;
    const client = new RpcClient({
      credentials: cluster.credentials(),
      host,
      port,
      logger: silentLogger,
    });
    try {
      const session = await TestSession.open(connection);
      const gone = cluster.masters[0]!.gone();
      // Connect first. Calls that fail before the connection exists are known not to be applied.
      const read = { path: "/", consistency: "linearizable" } as const;
      await client.call(masterApi.resolve, read, { deadlineMs });
      await failJournal(session);

      // Start a feed, and send commands before, during and after the failing journal write.
      const feed = client.stream(masterApi.subscribe, { id: 0 }, new AbortController());
      const held: Promise<unknown>[] = [feed[Symbol.asyncIterator]().next()];
      for (let sequence = 1000; sequence < 1200; sequence++) {
        const commands = [createCommand(rootInodeId, `f${sequence}`)];
        const request = { session: session.id, sequence, acknowledgedBelow: 0, atomic: false };
        held.push(client.call(masterApi.mutate, { ...request, commands }, { deadlineMs }));
      }
      held.push(client.call(masterApi.resolve, read, { deadlineMs }));
      cluster.masters[0]!.resume();
      const ends = await Promise.allSettled(held);

      const commands = ends.slice(1, -1);
      for (const end of commands) {
        assert(end.status === "rejected");
        assert(hasCode(end.reason, "Unavailable", "NotLeader", "DiskFull"), String(end.reason));
        // The write failed, but the entry might still commit, so the outcome must be unknown.
        if (hasCode(end.reason, "Unavailable")) assert.equal(end.reason.outcome, "unknown");
      }
      assert(
        commands.some((end) => end.status === "rejected" && hasCode(end.reason, "Unavailable")),
      );
      assert.equal(ends[0]!.status, "rejected");
      const status = await gone;
      assert(status !== null && status !== 0, `status ${String(status)}`);
      // The limit applies per file, so either the metastore or the journal may reach it first.
      assert.match(
        await cluster.log(0),
        /^Cannot write (to the journal in .*; further writes are disabled|the state to .*: .*)$/m,
      );
    } finally {
      client.close();
      connection.close();
      await worker.stop();
    }
  });

  it("exits with an error status even if its log file is unwritable too", async () => {
    cluster = await MasterCluster.start(directory, { count: 1 });
    const connection = cluster.connect();
    const worker = await ListingWorker.start(cluster);
    try {
      const session = await TestSession.open(connection);
      const gone = cluster.masters[0]!.gone();
      await failJournal(session, 16);
      cluster.masters[0]!.resume();
      await assert.rejects(session.send([createCommand(rootInodeId, "more")], 5000));
      const status = await gone;
      assert(status !== null && status !== 0, `status ${String(status)}`);
    } finally {
      connection.close();
      await worker.stop();
    }
  });
});
