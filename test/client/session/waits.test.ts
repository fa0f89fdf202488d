/** Tests how several clients of one master wait for a write lease or a lock. */
import assert from "node:assert/strict";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { Session } from "../../../src/client/session/session.ts";
import { createInodeClient } from "../../../src/client/wiring.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import type { AppliedEntry } from "../../../src/master/state/machine.ts";
import { endless } from "../../../src/rpc/inode-rules/locks.ts";
import { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { blockSizeBytes } from "../../master/state/machine-fixture.ts";
import { eventually } from "../../support/eventually.ts";
import { MemoryBlocks } from "../../support/fakes/memory-blocks.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import { StateMaster } from "../state-master.ts";

const own = { mode: 0o644, uid: 0, gid: 0 };
const line = Buffer.from("x");
const timeoutMs = 120_000;

describe("a waiting client", () => {
  let master: StateMaster;
  let masters: MasterConnection;
  let clock: ManualClock;
  let clients: ReturnType<typeof connect>[];
  let inode: InodeId;

  function connect(clientName: string) {
    const flags = { "client.writeType": "MUST_CACHE", "client.operationTimeoutMs": "2min" };
    const shared = { clock, logger, masters };
    const session = new Session({ ...shared, clientName, operationTimeoutMs: timeoutMs });
    const cache = new MetadataCache(clock);
    cache.onLive(true, 0);
    const blocks = new MemoryBlocks(blockSizeBytes);
    const parts = { session, cache, blocks, config: loadConfig({ flags }) };
    const files = createInodeClient({ ...shared, ...parts, caller: "superuser" });
    return { session, cache, files, isDeaf: false };
  }

  beforeEach(async () => {
    master = await StateMaster.start();
    clock = new ManualClock();
    const address = { host: "127.0.0.1", port: master.port };
    masters = new MasterConnection({ clock: systemClock, logger, masters: [address] });
    clients = ["a", "b", "c", "d"].map(connect);
    // Every notification overtakes the response to the request that caused it.
    master.onApplied = ({ changes: { recalled, endedWaits } }: AppliedEntry) => {
      for (const { files, isDeaf, session } of clients) {
        const isHolder = (id: InodeId) =>
          master.machine.inode(id).lease?.session === session.current;
        const { index } = master.machine;
        if (!isDeaf)
          files.onChange({ index, inodes: [], recalled: recalled?.filter(isHolder), endedWaits });
      }
    };
    inode = (await clients[0]!.files.makeNode(rootInodeId, "file", { ...own, kind: "file" })).inode;
  });

  afterEach(async () => {
    for (const { session, files } of clients) {
      await clock.until(files.close());
      await session.close();
    }
    masters.close();
    await master.stop();
  });

  const open = (i: number) =>
    clients[i]!.files.open(inode, { read: false, write: true, append: true });
  const queue = () => master.machine.inode(inode).leaseQueue?.waiters ?? [];
  const untilQueued = (count: number) =>
    eventually(`${count} waiters`, async () => queue().length === count || undefined);
  const commandsOf = (i: number) =>
    master.requests
      .filter(({ session }) => session === clients[i]!.session.current)
      .flatMap(({ commands }) => commands.map(({ kind }) => kind));

  /** Lets a session without a client take the lease. Returns a function that releases it. */
  function hold(): () => void {
    const { machine } = master;
    const session = machine.openSession();
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    return () => {
      machine.done({ kind: "releaseLease", inode, writeId }, session);
      master.onApplied(machine.applied.at(-1)!);
    };
  }

  async function pass(seconds: number): Promise<void> {
    for (let i = 0; i < seconds; i++) {
      clock.advance(1000);
      await turn();
    }
  }

  it("gets the write lease in arrival order, with two requests however long it waits", async () => {
    const release = hold();
    const served: number[] = [];
    const writes: Promise<unknown>[] = [];
    for (const i of [2, 0, 3, 1]) {
      writes.push((await open(i)).write(0, line).then(() => served.push(i)));
      await untilQueued(writes.length);
    }
    const before = master.calls.length;
    await pass(100);
    assert.deepEqual(
      master.calls.slice(before).filter((name) => name !== "keepSession"),
      [],
    );
    release();
    await clock.until(Promise.all(writes));
    assert.deepEqual(served, [2, 0, 3, 1]);
    for (const i of served)
      assert.equal(commandsOf(i).filter((kind) => kind === "lease").length, 2);
  });

  it("is served while two others never stop writing", async () => {
    let isOver = false;
    const keepWriting = async (handle: FileHandle) => {
      while (!isOver) {
        await handle.write(0, line);
        await turn();
      }
    };
    const busy = [keepWriting(await open(0)), keepWriting(await open(1))];
    await untilQueued(1);
    const handle = await open(2);
    for (let i = 0; i < 3; i++) await clock.until(handle.write(0, line).then(() => handle.flush()));
    isOver = true;
    await clock.until(Promise.all(busy));
    assert.ok(commandsOf(2).filter((kind) => kind === "lease").length <= 6);
  });

  for (const trouble of ["has a gap", "is down"]) {
    it(`keeps its place if its change feed ${trouble}`, async () => {
      const release = hold();
      const first = (await open(0)).write(0, line);
      await untilQueued(1);
      const second = (await open(1)).write(0, line);
      await untilQueued(2);
      const client = clients[0]!;
      client.isDeaf = true;
      client.files.onGap();
      await eventually("a retry", async () => commandsOf(0).length === 3 || undefined);
      release();
      if (trouble === "has a gap") client.files.onGap();
      else client.cache.onLive(false, 0);
      await clock.until(first);
      assert.equal(master.machine.inode(inode).size, 0);
      await clock.until(Promise.all([second, client.files.flushWriters()]));
    });
  }

  it("leaves the queue when it gives up", async () => {
    hold();
    const refused = assert.rejects((await open(1)).write(0, line), { code: "LeaseConflict" });
    await untilQueued(1);
    await pass(timeoutMs / 1000 + 1);
    await refused;
    await untilQueued(0);
    assert.deepEqual(commandsOf(1), ["lease", "lease", "endLeaseWait"]);
  });

  it("gets a lease that a second open of the file has taken and never used", async () => {
    const create = () =>
      clients[0]!.files.create(rootInodeId, "file", { ...own, exclusive: false });
    await create();
    await clients[0]!.files.flushWriters();
    await create();
    await clock.until((await open(1)).write(0, line));
  });

  it("sends nothing while it waits for a lock", async () => {
    const lock = {
      family: "flock",
      owner: "p",
      from: 0,
      to: endless,
      process: 1,
      isExclusive: true,
    } as const;
    await clients[0]!.files.lock(inode, lock);
    const locked = clients[1]!.files.lock(inode, lock, { waits: true });
    await eventually("a wait", async () => master.calls.includes("testLock") || undefined);
    await pass(100);
    await clients[0]!.files.unlock(inode, lock);
    await locked;
    assert.deepEqual(commandsOf(1), ["lock"]);
    assert.equal(master.calls.filter((name) => name === "testLock").length, 2);
  });
});
