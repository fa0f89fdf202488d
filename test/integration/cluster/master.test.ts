import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { sleep } from "../../../src/lib/clock.ts";
import { hasCode, undefinedOn } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId, type SessionId } from "../../../src/lib/ids.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../../src/rpc/leader-discovery/master-connection.ts";
import { eventually } from "../../support/eventually.ts";
import {
  createCommand,
  ListingWorker,
  MasterCluster,
  TestSession,
} from "../support/master-cluster.ts";
import { directoryTopic } from "../../../src/rpc/protocol/master/feed.ts";
import { watchFeed } from "../../support/feed.ts";

const patient = { deadlineMs: 20_000, idempotent: true };

function resolve(connection: MasterConnection, path: string) {
  return connection.call(masterApi.resolve, { path, consistency: "linearizable" }, patient);
}

describe("Masters of a new cluster", function () {
  this.timeout(60_000);
  let cluster: MasterCluster;
  let connection: MasterConnection;
  let worker: ListingWorker | undefined;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-masters-"));
    cluster = await MasterCluster.start(directory);
    connection = cluster.connect();
  });
  afterEach(async () => {
    await worker?.stop();
    worker = undefined;
  });
  after(async () => {
    connection.close();
    await cluster.close();
  });

  it("explain the failure when no worker is available", async () => {
    await assert.rejects(resolve(connection, "/anything"), (error) => {
      assert(hasCode(error, "Unavailable"));
      assert.match(error.message, /no worker is registered; start one with: weir worker/);
      return true;
    });
  });

  it("refuse to register a worker with a different block size", async () => {
    const status = { deadlineMs: 20_000, idempotent: true };
    const identity = { uuid: "odd", host: "here", address: "127.0.0.1:1", tiers: [] };
    const register = (blockSizeBytes: number | undefined) => {
      const asWorker = cluster.connect("worker");
      return asWorker
        .call(masterApi.registerWorker, { ...identity, blockSizeBytes }, status)
        .finally(() => asWorker.close());
    };
    await assert.rejects(register(12_345), (error) => hasCode(error, "ConfigInvalid"));
    const { workers } = await connection.call(
      masterApi.workers,
      { consistency: "linearizable" },
      status,
    );
    assert.deepEqual(workers, []);
    const first = await register(undefined);
    assert.deepEqual(await register(first.blockSizeBytes), first);
  });

  it("report event loop pauses only on request, because watching them costs CPU", async () => {
    const limits = { deadlineMs: 20_000, idempotent: true };
    const ask = (withPauses?: true) =>
      connection.call(masterApi.status, { exact: false, withPauses }, limits);
    assert.equal((await ask()).longestPauseMs, undefined);
    assert.equal(typeof (await ask(true)).longestPauseMs, "number");
  });

  it("declare an unresponsive worker lost, and readmit it when it returns", async () => {
    await connection.call(
      masterApi.status,
      { exact: false },
      { deadlineMs: 20_000, idempotent: true },
    );
    worker = await ListingWorker.start(cluster);
    const workers = async () =>
      (
        await connection.call(
          masterApi.workers,
          { consistency: "linearizable" },
          { deadlineMs: 20_000, idempotent: true },
        )
      ).workers;
    const latest = async () => (await workers()).at(-1)!;
    const first = await latest();
    assert.equal(first.state, "live");
    await worker.stop();
    await eventually("the worker to be lost", async () => (await latest()).state === "lost");
    worker = await ListingWorker.start(cluster);
    const again = await latest();
    assert.deepEqual([again.id, again.state], [first.id, "live"]);
  });

  it("load a UFS directory once, in pages, on first access", async () => {
    const root = join(cluster.directory, "root");
    await mkdir(join(root, "many", "below"), { recursive: true });
    const wanted = Array.from({ length: 2500 }, (_, i) => `entry-${String(i).padStart(5, "0")}`);
    await Promise.all(wanted.map((name) => writeFile(join(root, "many", name), name)));
    await symlink("nowhere", join(root, "many", "link"));
    worker = await ListingWorker.start(cluster);
    const session = await TestSession.open(connection);
    const many = (await resolve(connection, "/many")).status;
    assert.equal(many.loaded, false);
    const lists = await Promise.all(Array.from({ length: 8 }, () => session.list(many.inode)));
    for (const list of lists) {
      assert.deepEqual(
        list.map(({ name }) => name),
        ["below", ...wanted, "link"],
      );
    }
    // An overloaded machine may cause an election, and the new leader restarts the listing.
    for (const term of new Set(worker.listed.map((each) => each.term))) {
      const pages = (path: string) =>
        worker!.listed.filter((each) => each.term === term && each.path === path).length;
      assert(pages("") <= 1, `${pages("")} pages of the root in term ${term}`);
      assert(pages("many") <= 3, `${pages("many")} pages of the directory in term ${term}`);
    }
    const link = (await resolve(connection, "/many/link")).status;
    assert.deepEqual([link.kind, link.target], ["symlink", "nowhere"]);
    await assert.rejects(session.create(many.inode, "entry-00042"), (error) =>
      hasCode(error, "AlreadyExists"),
    );
  });

  it("do not let a wiped master vote or lead, and keep serving without it", async () => {
    worker = await ListingWorker.start(cluster);
    const session = await TestSession.open(connection);
    await session.create(rootInodeId, "before");
    const leader = await cluster.leader(connection);
    const wiped = (leader + 1) % 3;
    await cluster.masters[wiped]!.kill();
    await rm(join(cluster.directory, cluster.masters[wiped]!.name), { recursive: true });
    cluster.masters[wiped]!.start();
    // With the wiped one voting, the other two would have a majority without the leader's log.
    for (let i = 0; i < 20; i++) await session.create(rootInodeId, `after-${String(i)}`);
    const status = await connection.each[wiped]!.call(
      masterApi.status,
      { exact: false },
      { deadlineMs: 2000 },
    ).catch(() => undefined);
    assert(status === undefined || (status.appliedIndex === 0 && status.role === "follower"));
    const names = (await session.list()).map(({ name }) => name);
    assert.equal(names.filter((name) => name.startsWith("after-")).length, 20);
  });
});

describe("Masters", function () {
  this.timeout(60_000);
  let cluster: MasterCluster;
  let connection: MasterConnection;
  let worker: ListingWorker;
  let session: TestSession;
  /** A directory for each test. */
  let home: InodeId;
  let path: string;
  let count = 0;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-masters-"));
    // With a longer grace period, keepalive probes could notice a paused leader before the followers do.
    cluster = await MasterCluster.start(directory, { master: { electionGraceTicks: 48 } });
    connection = cluster.connect();
    worker = await ListingWorker.start(cluster);
  });
  beforeEach(async () => {
    for (const master of cluster.masters) master.resume();
    await cluster.startAll();
    session = await TestSession.open(connection);
    const name = `test-${String(++count)}`;
    path = `/${name}`;
    home = (await session.create(rootInodeId, name, "directory")).status!.inode;
  });
  after(async () => {
    await worker.stop();
    connection.close();
    await cluster.close();
  });

  it("print only log lines and the readiness line at startup", async () => {
    const lines = (await cluster.masters[0]!.log()).trimEnd().split("\n");
    const others = lines.filter((line) => !/^(READY )?[{]/.test(line));
    assert.deepEqual(others, []);
  });

  it("create, list, rename and remove names consistently", async () => {
    const directory = (await session.create(home, "data", "directory")).status!.inode;
    await Promise.all(
      Array.from({ length: 50 }, (_, i) => session.create(directory, `file-${String(i)}`)),
    );
    await session.do({
      kind: "rename",
      sourceParent: directory,
      sourceName: "file-7",
      targetParent: home,
      targetName: "seven",
      noReplace: true,
    });
    await session.do({ kind: "unlink", parent: directory, name: "file-8", held: false });
    const names = (await session.list(directory)).map(({ name }) => name);
    assert.equal(names.length, 48);
    assert(!names.includes("file-7") && !names.includes("file-8"));
    assert.equal((await resolve(connection, `${path}/seven`)).parent, home);
    await assert.rejects(resolve(connection, `${path}/data/file-7`), (error) =>
      hasCode(error, "NotFound"),
    );
    const states = await cluster.settled(connection);
    assert.equal(new Set(states.map(({ stateHash }) => stateHash)).size, 1);
    assert.equal(states.filter(({ role }) => role === "leader").length, 1);
  });

  it("apply each acknowledged create exactly once when the leader is killed under load", async () => {
    const directory = (await session.create(home, "d", "directory")).status!.inode;
    const acknowledged = new Map<string, InodeId>();
    let next = 0;
    let stop = false;
    const writers = Array.from({ length: 16 }, async () => {
      while (!stop) {
        const name = `f${String(next++)}`;
        acknowledged.set(name, (await session.create(directory, name)).status!.inode);
      }
    });
    for (let round = 0; round < 2; round++) {
      const before = acknowledged.size;
      await eventually("creates to flow", () => acknowledged.size > before + 200);
      const leader = await cluster.leader(connection);
      await cluster.masters[leader]!.kill();
      const atKill = acknowledged.size;
      await eventually("creates to flow again", () => acknowledged.size > atKill + 200);
      cluster.masters[leader]!.start();
      await cluster.masters[leader]!.ready();
    }
    stop = true;
    await Promise.all(writers);
    const listed = new Map(
      (await session.list(directory)).map(({ name, status }) => [name, status.inode]),
    );
    assert.deepEqual(listed, acknowledged);
    const states = await cluster.settled(connection);
    assert.equal(new Set(states.map(({ stateHash }) => stateHash)).size, 1);
  });

  it("lose nothing when all of them are killed and restarted", async () => {
    const directory = (await session.create(home, "kept", "directory")).status!.inode;
    await Promise.all(
      Array.from({ length: 300 }, (_, i) => session.create(directory, `f${String(i)}`)),
    );
    await Promise.all(cluster.masters.map((master) => master.kill()));
    await cluster.startAll();
    session = await TestSession.open(connection);
    assert.equal((await session.list(directory)).length, 300);
    await session.create(directory, "one more");
    assert.equal((await session.list(directory)).length, 301);
    const states = await cluster.settled(connection);
    assert.equal(new Set(states.map(({ stateHash }) => stateHash)).size, 1);
  });

  it("R12: answer a repeated request with the first result, on the next leader too", async () => {
    const { session } = await connection.call(
      masterApi.openSession,
      { clientName: "test" },
      { deadlineMs: 20_000, idempotent: true },
    );
    const send = () =>
      connection.call(
        masterApi.mutate,
        {
          session,
          sequence: 1,
          acknowledgedBelow: 0,
          atomic: false,
          commands: [createCommand(home, "lock")],
        },
        { deadlineMs: 20_000, idempotent: true },
      );
    // Post-op attributes reflect the current state, so exclude them from the comparison.
    const executed = ({ position, results }: Awaited<ReturnType<typeof send>>) => {
      return { position, results };
    };
    const first = await send();
    assert.deepEqual(executed(await send()), executed(first));
    await cluster.masters[await cluster.leader(connection)]!.kill();
    assert.deepEqual(executed(await send()), executed(first));
    assert(first.results[0]!.ok);
  });

  it("R8: a new leader serves reads that reflect every write acknowledged before", async () => {
    for (let round = 0; round < 3; round++) {
      const name = `n${String(round)}`;
      await session.create(home, name);
      const leader = await cluster.leader(connection);
      await cluster.masters[leader]!.kill();
      const listed = await session.list(home);
      assert(listed.some((entry) => entry.name === name));
      cluster.masters[leader]!.start();
      await cluster.masters[leader]!.ready();
    }
  });

  it("stream every change in order without file names, and each serve stale reads", async () => {
    const request = { inode: home, consistency: "linearizable" } as const;
    const within = { deadlineMs: 10_000, idempotent: true };
    const { appliedIndex } = await connection.call(masterApi.getStatus, request, within);
    const feeds = await Promise.all(
      connection.each.map((master) =>
        despiteElections(() => watchFeed(master, [directoryTopic(home)], appliedIndex)),
      ),
    );
    const made: InodeId[] = [];
    for (const name of ["a", "b", "c", "d"]) {
      made.push((await session.create(home, name)).status!.inode);
    }
    for (const feed of feeds) {
      const changes = await despiteElections(feed.changes).finally(feed.close);
      assert.deepEqual(
        changes.flatMap(({ links = [] }) => links.map(([, child]) => child)),
        made,
      );
    }
    for (const master of connection.each) {
      const { status } = await master.call(
        masterApi.lookup,
        { parent: home, name: "a", consistency: "stale" },
        { deadlineMs: 5000 },
      );
      assert.equal(status.kind, "file");
    }
  });

  it("each serve linearizable reads that reflect all acknowledged writes", async () => {
    for (let round = 0; round < 20; round++) {
      const name = `read-${String(round)}`;
      await session.create(home, name);
      const request = { parent: home, name, consistency: "linearizable" } as const;
      for (const master of connection.each) {
        const { status } = await despiteElections(() =>
          master.call(masterApi.lookup, request, { deadlineMs: 10_000 }),
        );
        assert.equal(status.kind, "file");
      }
    }
  });

  it("keep serving while a follower is paused, and let it catch up", async () => {
    const leader = await cluster.leader(connection);
    const stopped = (leader + 1) % cluster.masters.length;
    const term = async () =>
      (
        await connection.each[leader]!.call(
          masterApi.status,
          { exact: false },
          { deadlineMs: 10_000 },
        )
      ).term;
    const before = await term();
    cluster.masters[stopped]!.pause();
    // Overflow the socket buffers and replication window, so the leader must rely on the other
    // follower.
    const name = "x".repeat(200);
    await Promise.all(
      Array.from({ length: 2000 }, (_, i) => session.create(home, `${name}${String(i)}`)),
    );
    assert.equal((await resolve(connection, `${path}/${name}1999`)).parent, home);
    assert.equal(await term(), before);
    cluster.masters[stopped]!.resume();
    const states = await cluster.settled(connection);
    assert.equal(new Set(states.map(({ stateHash }) => stateHash)).size, 1);
  });

  it("keep serving when the leader is paused, and readmit it as a follower", async () => {
    await session.create(home, "before");
    const leader = await cluster.leader(connection);
    cluster.masters[leader]!.pause();
    await session.create(home, "meanwhile");
    cluster.masters[leader]!.resume();
    const states = await cluster.settled(connection);
    assert.equal(new Set(states.map(({ stateHash }) => stateHash)).size, 1);
    const names = (await session.list(home)).map(({ name }) => name);
    assert.deepEqual(names, ["before", "meanwhile"]);
  });

  it("lose their clients to a new leader when paused, and serve nothing stale on resuming", async () => {
    await session.create(home, "before");
    const leader = await cluster.leader(connection);
    const other = cluster.connect();
    try {
      cluster.masters[leader]!.pause();
      const asked = connection.call(
        masterApi.pathOf,
        { inode: home },
        { deadlineMs: 30_000, idempotent: false },
      );
      // The election must trigger the switch. A timeout alone would take much longer.
      const left = assert.rejects(asked, /it is unresponsive, and the other masters follow/);
      await session.create(home, "meanwhile");
      await left;
      // This request waits in the paused master's socket. On resuming, that master briefly believes
      // it is still the leader.
      const late = other.each[leader]!.call(
        masterApi.resolve,
        { path: `${path}/meanwhile`, consistency: "linearizable" },
        { deadlineMs: 30_000 },
      );
      cluster.masters[leader]!.resume();
      await late.catch((error: unknown) => assert(hasCode(error, "NotLeader"), String(error)));
    } finally {
      other.close();
    }
  });
});

describe("Masters with short timeouts", function () {
  this.timeout(60_000);

  it("expire an idle session and reject its later requests", async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-masters-"));
    const cluster = await MasterCluster.start(directory, {
      count: 1,
      master: { sessionTimeoutMs: 1000 },
    });
    const connection = cluster.connect();
    const worker = await ListingWorker.start(cluster);
    try {
      const keep = (session: SessionId) =>
        connection.call(
          masterApi.keepSession,
          { session },
          { deadlineMs: 20_000, idempotent: true },
        );
      const [kept, silent] = [
        await TestSession.open(connection),
        await TestSession.open(connection),
      ];
      await silent.create(rootInodeId, "while it lived");
      await eventually("the silent session to end", async () => {
        // Any request would renew the session, so stay idle beyond the timeout before each check.
        for (let i = 0; i < 10; i++) {
          await keep(kept.id);
          await sleep(200);
        }
        try {
          await silent.create(rootInodeId, `at ${String(performance.now())}`);
          return false;
        } catch (error) {
          if (hasCode(error, "SessionExpired")) return true;
          throw error;
        }
      });
      await assert.rejects(keep(silent.id), (error) => hasCode(error, "SessionExpired"));
      await kept.create(rootInodeId, "kept");
    } finally {
      await worker.stop();
      connection.close();
      await cluster.close();
    }
  });
});

/** Repeats a read on one master if a leader change interrupts it. Other errors are thrown. */
async function despiteElections<T>(read: () => Promise<T>): Promise<T> {
  for (let retries = 0; retries < 100; retries++) {
    const response = await read().catch(undefinedOn("NotLeader"));
    if (response !== undefined) return response;
    await sleep(100);
  }
  return read();
}
