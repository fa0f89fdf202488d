/** Tests the way out of a log entry that crashes every master. */
import assert from "node:assert/strict";
import { mkdtemp, readdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openThreadedFiles } from "../../../src/journal/files.ts";
import { openJournal } from "../../../src/journal/journal.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Entry } from "../../../src/raft/types.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import {
  createCommand,
  ListingWorker,
  MasterCluster,
  TestSession,
} from "../support/master-cluster.ts";
import { weirIn } from "../support/weir-command.ts";

describe("A log entry that crashes every master", function () {
  this.timeout(120_000);
  let cluster: MasterCluster;
  let connection: MasterConnection;
  let worker: ListingWorker;

  before(async () => {
    cluster = await MasterCluster.start(await mkdtemp(join(tmpdir(), "weir-skip-")));
    connection = cluster.connect();
    worker = await ListingWorker.start(cluster);
  });
  after(async () => {
    connection.close();
    await worker.stop();
    await cluster.close();
  });

  const backupOf = (place: number) => join(cluster.directory, `backup-${place}`);
  const skip = (place: number, { index, term }: { index: number; term: number }) =>
    weirIn({}, [
      ...["journal", "skip", cluster.dataDir(place)],
      ...["--index", `${index}`, "--term", `${term}`, "--backup", backupOf(place)],
    ]);

  /** Appends an undecodable entry to the stopped masters' logs, as a faulty leader would have. */
  async function plant(): Promise<Entry> {
    const journals = await Promise.all(
      cluster.masters.map((_, place) =>
        openJournal({
          directory: join(cluster.dataDir(place), "journal"),
          openFiles: openThreadedFiles,
          segmentBytes: 2 ** 26,
          reservedDiskBytes: 0,
          clock: systemClock,
          logger: silentLogger,
        }),
      ),
    );
    const logs = journals.map(({ state }) => state.entries);
    const longest = logs.reduce((a, b) => (b.length > a.length ? b : a));
    const { index, term } = longest.at(-1)!;
    const entry = {
      index: index + 1,
      term,
      kind: "command",
      payload: Uint8Array.of(0xc1),
    } as Entry;
    for (const [place, journal] of journals.entries()) {
      await journal.append({ entries: [...longest.slice(logs[place]!.length), entry] });
      await journal.close();
    }
    return entry;
  }

  it("is skipped offline, after which the masters agree and have everything else", async () => {
    await (await TestSession.open(connection)).send([createCommand(rootInodeId, "before")]);
    await cluster.settled(connection);
    assert.match((await skip(0, { index: 1000, term: 1 })).stderr, /stop that master first/);
    for (const master of cluster.masters) master.pause();
    await Promise.all(cluster.masters.map((master) => master.kill()));
    const entry = await plant();

    for (const master of cluster.masters) master.start();
    const first = await Promise.race(
      cluster.masters.map((master, place) => master.gone().then(() => place)),
    );
    const named = `log entry ${entry.index} of term ${entry.term}: .*weir journal skip`;
    assert.match(await cluster.log(first), new RegExp(named));
    await Promise.all(cluster.masters.map((master) => master.kill()));

    for (const place of cluster.masters.keys()) {
      assert.equal((await skip(place, entry)).stderr, "");
      assert.ok((await readdir(backupOf(place))).includes("journal"));
    }
    assert.match((await skip(0, entry)).stderr, /exists/, "a backup is never overwritten");
    await cluster.startAll();
    await (await TestSession.open(connection)).send([createCommand(rootInodeId, "after")]);
    const statuses = await cluster.settled(connection);
    assert.equal(new Set(statuses.map(({ stateHash }) => stateHash)).size, 1);
    for (const path of ["/before", "/after"]) {
      const request = { path, consistency: "linearizable" } as const;
      await connection.call(masterApi.resolve, request, { deadlineMs: 20_000, idempotent: true });
    }

    await cluster.masters[0]!.stop();
    assert.match((await skip(0, entry)).stderr, /this master has applied it/);
  });
});
