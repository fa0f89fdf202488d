/** Tests lock delegations and spare write leases, which save the log entries of repeated calls. */
import assert from "node:assert/strict";
import { minCommands, type SavedLocks } from "../../src/client/locks/delegations.ts";
import { MetadataCache } from "../../src/client/metadata/cache.ts";
import { Session } from "../../src/client/session/session.ts";
import { createInodeClient } from "../../src/client/wiring.ts";
import { spareMs } from "../../src/client/write/spare-leases.ts";
import { type Clock, systemClock } from "../../src/lib/clock.ts";
import { loadConfig } from "../../src/lib/config/config.ts";
import { type InodeId, rootInodeId } from "../../src/lib/ids.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { locksOf } from "../../src/master/state/content/locks.ts";
import { endless } from "../../src/rpc/inode-rules/locks.ts";
import { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { blockSizeBytes } from "../master/state/machine-fixture.ts";
import { eventually } from "../support/eventually.ts";
import { MemoryBlocks } from "../support/fakes/memory-blocks.ts";
import { ManualClock } from "../support/manual-clock.ts";
import { StateMaster } from "./state-master.ts";

const range = { family: "fcntl", owner: "p", from: 0, to: endless } as const;
const exclusive = { ...range, isExclusive: true, process: 7 };

describe("a client that keeps using one file", () => {
  let master: StateMaster;
  let masters: MasterConnection;
  /** The clock of `busy`. The other clients use the real one. */
  let clock: ManualClock;
  let clients: ReturnType<typeof connect>[];
  let busy: ReturnType<typeof connect>;
  let other: ReturnType<typeof connect>;
  let inode: InodeId;

  function connect(clientName: string, own: Clock) {
    const shared = { clock: own, logger, masters };
    const session = new Session({ ...shared, clientName, operationTimeoutMs: 60_000 });
    const cache = new MetadataCache(own);
    cache.onLive(true, 0);
    const config = loadConfig({ flags: { "client.writeType": "MUST_CACHE" } });
    const parts = { session, cache, config, blocks: new MemoryBlocks(blockSizeBytes) };
    const files = createInodeClient({
      ...shared,
      ...parts,
      caller: "superuser",
      spareLeases: true,
    });
    return { session, files, isDeaf: false };
  }

  beforeEach(async () => {
    master = await StateMaster.start();
    clock = new ManualClock();
    const address = { host: "127.0.0.1", port: master.port };
    masters = new MasterConnection({ clock: systemClock, logger, masters: [address] });
    clients = [(busy = connect("busy", clock)), (other = connect("other", systemClock))];
    master.onApplied = ({ changes: { recalled, endedWaits } }) => {
      const change = { index: master.machine.index, inodes: [], recalled, endedWaits };
      for (const { files, isDeaf } of clients) if (!isDeaf) files.onChange(change);
    };
    const node = { kind: "file", mode: 0o644, uid: 0, gid: 0 } as const;
    inode = (await busy.files.makeNode(rootInodeId, "file", node)).inode;
  });

  afterEach(async () => {
    for (const { session, files } of clients) {
      await files.close();
      await session.close();
    }
    masters.close();
    await master.stop();
  });

  const countOf = (kind: string) =>
    master.requests.filter(({ commands }) => commands[0]!.kind === kind).length;
  const stored = () => locksOf(master.machine.state, inode);
  const until = (what: string, isDone: () => boolean) =>
    eventually(what, async () => isDone() || undefined);

  async function lockOften(count = minCommands): Promise<void> {
    for (let i = 0; i < count; i++) {
      await busy.files.lock(inode, exclusive);
      await busy.files.unlock(inode, range);
    }
  }

  it("grants the file's locks itself, and reports those that remain after a second", async () => {
    await lockOften(100);
    await busy.files.lock(inode, exclusive);
    assert.equal(countOf("lock") + countOf("unlock"), minCommands);
    assert.equal((await busy.files.testLock(inode, { ...exclusive, owner: "q" }))?.process, 7);
    clock.advance(1000);
    await until("the return", () => stored().delegation === undefined);
    assert.deepEqual(stored().held, [{ ...exclusive, session: busy.session.current }]);
  });

  it("asks for the next delegation at once if the last one was well used", async () => {
    for (let i = 0; i < 3; i++) {
      await lockOften(2 * minCommands);
      clock.advance(1000);
      await until("the return", () => countOf("returnLocks") > i && !stored().delegation);
      await clock.until(busy.files.testLock(inode, exclusive));
    }
    assert.equal(countOf("lock") + countOf("unlock"), minCommands);
  });

  it("lets another client have a lock that it does not hold, and then stays with the masters", async () => {
    await lockOften();
    await other.files.lock(inode, exclusive);
    await assert.rejects(busy.files.lock(inode, exclusive), { code: "Locked" });
    await other.files.unlock(inode, range);
    await lockOften();
    assert.equal(countOf("delegateLocks"), 1);
  });

  for (const call of ["lock", "testLock"] as const) {
    it(`shows a lock that it has granted itself to another client's ${call}`, async () => {
      await lockOften();
      await busy.files.lock(inode, exclusive);
      assert.deepEqual(stored().held, []);
      if (call === "lock")
        await assert.rejects(other.files.lock(inode, exclusive), { code: "Locked" });
      else assert.equal((await other.files.testLock(inode, exclusive))?.isExclusive, true);
    });
  }

  it("leaves a conflict between its own programs to the masters", async () => {
    await lockOften();
    await busy.files.lock(inode, exclusive);
    const second = busy.files.lock(inode, { ...exclusive, owner: "q" }, { waits: true });
    await until("a waiter", () => stored().waiting.length === 1);
    await busy.files.unlock(inode, range);
    await second;
    assert.equal(stored().held[0]!.owner, "q");
  });

  it("gets no delegation while it has a lock on record that a racing unlock has released", async () => {
    const raced = { ...exclusive, owner: "q", to: 1 };
    const locking = busy.files.lock(inode, raced);
    master.onApplied = () => {
      master.onApplied = () => undefined;
      void busy.files.unlock(inode, raced);
    };
    await locking;
    await until("the unlock", () => stored().held.length === 0);
    await lockOften();
    assert.deepEqual([countOf("delegateLocks"), stored().delegation], [1, undefined]);
    await other.files.lock(inode, exclusive);
  });

  it("does not report a lock that is released during the return", async () => {
    await lockOften();
    await busy.files.lock(inode, exclusive);
    clock.advance(1000);
    await clock.until(busy.files.unlock(inode, range));
    assert.deepEqual([stored().held, stored().delegation], [[], undefined]);
  });

  it("sees, at its next lock, what a client without a lock has written", async () => {
    await lockOften();
    const handle = await other.files.open(inode, { read: false, write: true });
    await handle.write(0, Buffer.from("new"));
    await handle.close();
    assert.equal((await busy.files.lock(inode, exclusive)).size, 3);
  });

  it("makes others wait while it is unresponsive, until its session ends", async () => {
    await lockOften();
    busy.isDeaf = true;
    const interrupt = new AbortController();
    const interrupted = other.files.lock(inode, exclusive, {
      waits: true,
      signal: interrupt.signal,
    });
    interrupt.abort();
    await assert.rejects(interrupted, { code: "Cancelled" });
    const locked = other.files.lock(inode, exclusive);
    await until("another recall", () => countOf("recallLocks") > 1);
    await busy.session.close();
    await locked;
  });

  it("leaves its locks to the process that resumes its session", async () => {
    const rows = new Map() as Map<InodeId, Parameters<SavedLocks["set"]>[1]>;
    const saved = () => ({
      inherited: new Map(rows),
      set: rows.set.bind(rows),
      delete: rows.delete.bind(rows),
    });
    await busy.files.saveLocksIn(saved());
    await lockOften();
    await busy.files.lock(inode, exclusive);
    busy.isDeaf = true;
    const next = connect("next", systemClock);
    clients.push(next);
    const session = busy.session.current!;
    await next.session.resume({ session, timeoutMs: 30_000, firstSequence: 1 }, []);
    await next.files.saveLocksIn(saved());
    await assert.rejects(other.files.lock(inode, exclusive), { code: "Locked" });
    assert.equal(rows.size, 0);
  });

  async function append({ files }: typeof busy, count = 1): Promise<void> {
    for (let i = 0; i < count; i++) {
      const handle = await files.open(inode, { read: false, write: true, append: true });
      await handle.write(undefined, Buffer.from("x"));
      await handle.close();
    }
  }
  const file = () => master.machine.inode(inode);

  it("pays one log entry each time that it opens, appends to and closes the file", async () => {
    await append(busy, 50);
    assert.deepEqual([countOf("lease"), countOf("commit"), file().size], [2, 50, 50]);
    clock.advance(spareMs);
    await until("the end of the lease", () => file().lease === undefined);
  });

  it("takes no spare lease for appends that are far apart", async () => {
    for (let i = 0; i < 5; i++) {
      await append(busy);
      assert.equal(file().lease, undefined);
      clock.advance(spareMs);
    }
  });

  it("takes no spare lease ahead of a waiting writer", async () => {
    await append(busy, 3);
    const waiting = append(other);
    await until("a waiter", () => file().leaseQueue !== undefined);
    await append(busy);
    await waiting;
    assert.equal(file().size, 5);
  });

  it("appends at the new end after it has truncated the file", async () => {
    await append(busy, 3);
    await busy.files.truncate(inode, 1);
    await append(busy);
    assert.equal(file().size, 2);
  });

  it("completes an overwrite with the commit of its fsync", async () => {
    await append(busy);
    const handle = await busy.files.open(inode, { read: false, write: true, truncate: true });
    await handle.write(0, Buffer.from("new"));
    await handle.sync();
    assert.deepEqual([file().unfinished, countOf("endDraft")], [undefined, 0]);
    await handle.close();
  });
});
