/** Tests file locks with two clients and one master. */
import assert from "node:assert/strict";
import type { InodeClient } from "../../../src/client/inode-client.ts";
import { createInodeClient } from "../../../src/client/wiring.ts";
import { MetadataCache } from "../../../src/client/metadata/cache.ts";
import { Session } from "../../../src/client/session/session.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { type ErrorCode, hasCode, WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { locksOf, maxHeld } from "../../../src/master/state/content/locks.ts";
import { endless } from "../../../src/rpc/inode-rules/locks.ts";
import { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { eventually } from "../../support/eventually.ts";
import { MemoryBlocks } from "../../support/fakes/memory-blocks.ts";
import { blockSizeBytes } from "../../master/state/machine-fixture.ts";
import { StateMaster } from "../state-master.ts";

const range = { family: "fcntl", owner: "p", from: 0, to: endless } as const;
const exclusive = { ...range, isExclusive: true, process: 7 };

async function refused(code: ErrorCode, called: Promise<unknown>): Promise<void> {
  await assert.rejects(called, (thrown) => hasCode(thrown, code), `wanted ${code}`);
}

/** Creates a named client that receives change notifications. */
function clientOf(masters: MasterConnection, clientName: string) {
  const common = { clock: systemClock, logger: silentLogger };
  const blocks = new MemoryBlocks(blockSizeBytes);
  const config = loadConfig({ flags: { "client.writeType": "MUST_CACHE" } });
  const session = new Session({ ...common, masters, clientName, operationTimeoutMs: 5000 });
  const cache = new MetadataCache(systemClock);
  const files = createInodeClient({
    caller: "superuser",
    ...common,
    masters,
    session,
    cache,
    blocks,
    config,
  });
  cache.onLive(true, 0);
  return { session, files };
}

function connectionTo({ port }: StateMaster): MasterConnection {
  const masters = [{ host: "127.0.0.1", port }];
  return new MasterConnection({ clock: systemClock, logger: silentLogger, masters });
}

const own = { mode: 0o644, uid: 0, gid: 0 };

describe("file locks", () => {
  let master: StateMaster;
  let connection: MasterConnection;
  let clients: { readonly session: Session; readonly files: InodeClient }[];
  let one: InodeClient;
  let two: InodeClient;
  let file: InodeId;

  beforeEach(async () => {
    master = await StateMaster.start();
    connection = connectionTo(master);
    clients = ["one", "two"].map((name) => clientOf(connection, name));
    [one, two] = clients.map(({ files }) => files) as [InodeClient, InodeClient];
    master.onApplied = ({ changes }) => {
      const { inodes, recalled, endedWaits } = changes;
      const told = { index: master.machine.index, inodes, names: [], recalled, endedWaits };
      setImmediate(() => clients.forEach(({ files }) => files.onChange(told)));
    };
    file = (await one.makeNode(rootInodeId, "file", { ...own, kind: "file" })).inode;
  });

  afterEach(async () => {
    for (const { session, files } of clients) {
      await files.close();
      await session.close();
    }
    connection.close();
    await master.stop();
  });

  const waiting = () =>
    eventually("somebody to wait", async () =>
      locksOf(master.machine.state, file).waiting.length > 0 ? true : undefined,
    );

  it("make the previous owner's writes visible through handles that were already open", async () => {
    const old = await two.open(file, { read: true, write: true });
    await one.lock(file, exclusive);
    const handle = await one.open(file, { read: true, write: true });
    await handle.write(0, Buffer.from("written"));
    await refused("Locked", two.lock(file, exclusive));
    const locked = two.lock(file, exclusive, { waits: true });
    await waiting();
    await one.unlock(file, range);
    assert.equal((await locked).size, 7);
    assert.equal(old.status.size, 7);
    assert.equal((await one.testLock(file, exclusive))?.process, 0, "it runs elsewhere");
    assert.equal((await two.testLock(file, { ...exclusive, owner: "q" }))?.process, 7);
    await old.close();
    await handle.close();
  });

  it("stay intact if a partial unlock would exceed the file's lock limit [slow]", async () => {
    const shared = { ...exclusive, isExclusive: false };
    const { session } = clients[1]!;
    const others = Array.from({ length: maxHeld - 1 }, (_, i) => {
      return {
        kind: "lock",
        inode: file,
        ...shared,
        from: 2 * i,
        to: 2 * i + 1,
        waits: false,
      } as const;
    });
    for (let at = 0; at < others.length; at += 64) await session.mutate(others.slice(at, at + 64));
    await one.lock(file, shared);
    await refused("TooManyLocks", one.unlock(file, { ...range, from: 10, to: 20 }));
    await session.mutate([{ kind: "unlock", inode: file, ...range }]);
    // The owner also keeps its existing locks after an unrelated failure.
    const follow = () => Promise.reject(new WeirError("Unavailable", "Cannot follow"));
    await refused("Unavailable", one.lock(file, { ...shared, from: 12, to: 14 }, { follow }));
    await one.lock(file, { ...shared, owner: "q" });
    const held = locksOf(master.machine.state, file).held.filter(({ owner }) => owner === "p");
    assert.deepEqual(
      held.map(({ from, to }) => [from, to]),
      [[0, endless]],
    );
  });

  it("cause no requests when none are held", async () => {
    master.calls.length = 0;
    await one.unlock(file, range);
    assert.deepEqual(master.calls, []);
  });

  it("stop waiting on an interrupt, without blocking other waiters", async () => {
    await one.lock(file, exclusive);
    const interrupt = new AbortController();
    const locked = two.lock(file, exclusive, { waits: true, signal: interrupt.signal });
    await waiting();
    interrupt.abort();
    await refused("Cancelled", locked);
    await one.unlock(file, range);
    await one.lock(file, exclusive);
  });

  it("stop waiting when their client closes", async () => {
    await one.lock(file, exclusive);
    const locked = refused("Unavailable", two.lock(file, exclusive, { waits: true }));
    await waiting();
    master.refuses = "testLock";
    await clients[1]!.session.close();
    two.onGap();
    await locked;
  });

  it("are lost with the session, after which the former owner's writes fail", async () => {
    const handle = await one.open(file, { read: true, write: true });
    await one.lock(file, exclusive);
    const { session } = clients[0]!;
    const expired = session.current!;
    master.machine.done({ kind: "closeSession", session: expired });
    await two.lock(file, exclusive);
    await one.mkdir(rootInodeId, "next", { mode: 0o755, uid: 0, gid: 0 });
    assert.notEqual(session.current, expired);
    await refused("SessionExpired", handle.write(0, Buffer.from("late")));
    await refused("Locked", one.lock(file, exclusive));
    await refused("SessionExpired", handle.close());
  });

  it("are not left held after an interrupt if another thread closed the file", async () => {
    await one.lock(file, exclusive);
    const interrupt = new AbortController();
    const locked = two.lock(file, exclusive, { waits: true, signal: interrupt.signal });
    await waiting();
    const told = master.onApplied;
    master.onApplied = () => undefined;
    await two.unlock(file, range);
    interrupt.abort();
    await refused("Cancelled", locked);
    master.onApplied = told;
  });

  it("are released if granted just before an interrupt and the grant cannot be confirmed", async () => {
    await one.lock(file, exclusive);
    const interrupt = new AbortController();
    const locked = two.lock(file, exclusive, { waits: true, signal: interrupt.signal });
    await waiting();
    master.onApplied = () => undefined;
    // The waiter's first query may still be on its way, and must not confirm the grant either.
    master.refuses = "testLock";
    await one.unlock(file, range);
    interrupt.abort();
    await refused("Unavailable", locked);
    master.refuses = undefined;
    await eventually("the lock to be given back", async () =>
      locksOf(master.machine.state, file).held.length === 0 ? true : undefined,
    );
  });

  it("do not count as lost when a session that only requested them ends", async () => {
    const handle = await two.open(file, { read: true, write: true });
    await one.lock(file, exclusive);
    await refused("Locked", two.lock(file, exclusive));
    master.machine.done({ kind: "closeSession", session: clients[1]!.session.current! });
    await two.mkdir(rootInodeId, "next", { mode: 0o755, uid: 0, gid: 0 });
    await handle.write(0, Buffer.from("on"));
    await handle.close();
  });

  it("are rolled back if the file cannot be refreshed after a new lock", async () => {
    const part = { ...exclusive, from: 10, to: 20 };
    await one.lock(file, { ...part, isExclusive: false });
    const follow = () => Promise.reject(new WeirError("Stale", "Cannot follow"));
    await refused("Stale", one.lock(file, exclusive, { follow }));
    const left = await eventually("the new lock to be given back", async () => {
      const { held } = locksOf(master.machine.state, file);
      return held.every(({ isExclusive }) => isExclusive) ? undefined : held;
    });
    assert.deepEqual(
      left.map(({ from, to }) => [from, to]),
      [[10, 20]],
    );
    await one.unlock(file, range);
    await two.lock(file, exclusive);
  });
});
