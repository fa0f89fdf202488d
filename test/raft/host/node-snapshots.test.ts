import assert from "node:assert/strict";
import { existsSync, statSync } from "node:fs";
import { sleep } from "../../../src/lib/clock.ts";
import { eventually } from "../../support/eventually.ts";
import { type Logger, silentLogger } from "../../../src/lib/logger.ts";
import type { RaftNodeOptions } from "../../../src/raft/host/node.ts";
import { LoopbackCluster } from "../support/loopback-cluster.ts";
import { RaftProxy } from "../support/raft-proxy.ts";

const text = "x".repeat(64 * 1024);

describe("raft node: snapshots", function () {
  this.timeout(60_000);
  let cluster: LoopbackCluster;
  let proxies: RaftProxy[] = [];
  afterEach(async () => {
    for (const proxy of proxies.splice(0)) await proxy.stop();
    await cluster.stop();
  });

  /**
   * Starts a cluster whose last `behind` members lack `count` large entries that the others have
   * compacted. Traffic to those members goes through proxies.
   */
  async function withFollowersBehind(options: {
    masters: number;
    behind: number;
    count: number;
    logger?: Logger;
    tuning?: Partial<RaftNodeOptions>;
  }): Promise<{ late: number[]; startLate: () => Promise<void> }> {
    const { masters, behind, count, logger = silentLogger, tuning } = options;
    cluster = await LoopbackCluster.make(masters, { retainedEntries: 5, ...tuning });
    const late = Array.from({ length: behind }, (_, i) => masters - behind + i);
    proxies = await Promise.all(late.map((place) => RaftProxy.start(cluster.places[place]!.port)));
    const peers = cluster.peers.map((peer, place) => {
      const proxy = proxies[late.indexOf(place)];
      return proxy === undefined ? peer : { ...peer, port: proxy.port };
    });
    const early = cluster.members.map((_, place) => place).filter((each) => !late.includes(each));
    await Promise.all(early.map((place) => cluster.start(place, { peers, logger })));
    await Promise.all(late.map((place) => cluster.start(place)));
    await cluster.initialize();
    await cluster.write("first");
    for (const place of late) {
      if ((await cluster.leader()) === place) {
        await (await cluster.leading()).transferLeadership(cluster.places[early[0]!]!.name);
      }
    }
    for (const place of late) await cluster.crash(place);
    const leader = await cluster.leading();
    for (let i = 0; i < count; i++) {
      await eventually("room for an entry", () => {
        leader.propose(Buffer.from(`${i} ${text}`));
        return true;
      });
    }
    await eventually("all to be applied", () =>
      early.every((place) => cluster.members[place]!.machine.texts.length === count + 1),
    );
    for (const place of early) cluster.members[place]!.machine.flush();
    await eventually("the logs to be compacted", () =>
      early.every((place) => cluster.members[place]!.journal.state.baseIndex > count / 2),
    );
    return {
      late,
      startLate: async () => {
        await Promise.all(late.map((place) => cluster.start(place)));
      },
    };
  }

  /**
   * Writes `count` large entries while a follower installs a snapshot, and waits for the leader to
   * log `awaited`. Memory holds 4 entries and the overflow 64. Returns the snapshot count.
   */
  async function snapshotsBeside(count: number, awaited = ""): Promise<number> {
    let warnings = "";
    const logger = { ...silentLogger, warn: (of: object) => (warnings += JSON.stringify(of)) };
    // Another leader would have no overflow.
    const tuning = { retainedBytes: 2 * text.length, electionTicks: 150 };
    const options = { masters: 3, behind: 1, count: 20, tuning, logger };
    const { startLate } = await withFollowersBehind(options);
    const { machine } = cluster.members[2]!;
    const install = machine.install.bind(machine);
    let installs = 0;
    let isHeld = true;
    machine.install = async (meta, chunks) => {
      installs++;
      await eventually("the commands to be over", () => !isHeld, 50_000);
      await install(meta, chunks);
    };
    await startLate();
    await eventually("the first snapshot", () => installs === 1);
    const { journal, machine: leading } = cluster.members[await cluster.leader()]!;
    for (let i = 1; i <= count; i++) {
      await cluster.write(`later ${i} ${text}`);
      // In so few parts that the speed of the disk does not matter.
      if (i % 10 > 0) continue;
      leading.flush();
      const isForgotten = () => journal.state.baseIndex > leading.appliedIndex - 10;
      await eventually("the log to leave the snapshot behind", isForgotten);
    }
    await eventually(`the warning "${awaited}"`, () => warnings.includes(awaited));
    isHeld = false;
    await cluster.converged();
    assert.deepEqual(machine.texts, leading.texts);
    return installs;
  }

  it("catches up from the log overflow without a second snapshot [slow]", async () => {
    assert.equal(await snapshotsBeside(40), 1);
  });

  it("sends a second snapshot and logs a hint when the overflow is exceeded [slow]", async () => {
    assert.equal(await snapshotsBeside(90, "raise master.retainedBytes"), 2);
  });

  it("lets heartbeats and writes pass while a large one is on a slow connection, within bounded memory [slow]", async () => {
    const { startLate } = await withFollowersBehind({ masters: 3, behind: 1, count: 300 });
    const proxy = proxies[0]!;
    proxy.bytesPer10Ms = 128 * 1024;
    const leading = cluster.members[await cluster.leader()]!;
    const { term } = leading.node!.status;
    await startLate();
    await eventually("the snapshot to be on its way", () => proxy.allSnapshotBytes > 1024 * 1024);
    const before = proxy.messagePieces;
    await cluster.write("meanwhile");
    await eventually("heartbeats", () => proxy.messagePieces > before + 10);
    assert.equal(proxy.openSnapshots, 1, "the snapshot was through before anything was seen");
    // Bytes buffered by both kernels, the sender and the proxy.
    const ahead = leading.machine.snapshotBytesRead - proxy.allSnapshotBytes;
    assert.ok(ahead < 16 * 1024 * 1024, `the sender is ${ahead} bytes ahead of the connection`);
    assert.equal(leading.node!.status.term, term);
    assert.equal((await cluster.converged()).length, 302);
    assert.equal(leading.node!.status.term, term);
    assert.equal(proxy.snapshotBytes.length, 1);
  });

  it("resumes at the chunk where the connection broke [slow]", async () => {
    const { startLate, late } = await withFollowersBehind({ masters: 3, behind: 1, count: 100 });
    const proxy = proxies[0]!;
    proxy.cutAt = 4 * 1024 * 1024;
    // The cut loses the bytes in flight, of which a slow receiver has many.
    const spooled = () => statSync(cluster.spoolOf(late[0]!), { throwIfNoEntry: false })?.size ?? 0;
    proxy.beforeCut = () => eventually("the receiver", () => spooled() > 3.25 * 1024 * 1024);
    await startLate();
    assert.equal((await cluster.converged()).length, 101);
    const size = cluster.members[await cluster.leader()]!.machine.snapshotBytes;
    assert.equal(proxy.snapshotBytes.length, 2);
    assert.ok(proxy.allSnapshotBytes < size + 1024 * 1024, `${proxy.allSnapshotBytes} of ${size}`);
    await eventually("the spool to be removed", () => !existsSync(cluster.spoolOf(late[0]!)));
  });

  it("sends a chunk again whose byte was flipped on the way [slow]", async () => {
    const { startLate } = await withFollowersBehind({ masters: 3, behind: 1, count: 100 });
    const proxy = proxies[0]!;
    proxy.flipAt = 4 * 1024 * 1024;
    await startLate();
    const texts = await cluster.converged();
    assert.deepEqual(
      texts.slice(1),
      Array.from({ length: 100 }, (_, i) => `${i} ${text}`),
    );
    for (const { machine } of cluster.members) assert.deepEqual(machine.texts, texts);
    assert.equal(proxy.flipAt, undefined);
    assert.equal(proxy.snapshotBytes.length, 2);
    const size = cluster.members[0]!.machine.snapshotBytes;
    // Data buffered after the corrupt chunk was sent twice.
    assert.ok(proxy.snapshotBytes[1]! < size - 3 * 1024 * 1024);
  });

  it("leaves nothing behind when the sender dies, and takes the next leader's [slow]", async () => {
    const { startLate, late } = await withFollowersBehind({ masters: 3, behind: 1, count: 300 });
    const proxy = proxies[0]!;
    proxy.bytesPer10Ms = 64 * 1024;
    const leading = await cluster.leader();
    await startLate();
    const spool = cluster.spoolOf(late[0]!);
    await eventually("the snapshot to be on its way", () => existsSync(spool));
    await cluster.crash(leading);
    proxy.bytesPer10Ms = undefined;
    await cluster.write("after");
    assert.equal((await cluster.converged()).length, 302);
    assert.notEqual(await cluster.leader(), leading);
    await eventually("the file to be gone", () => !existsSync(spool));
  });

  it("removes a partial snapshot when the receiver stops [slow]", async () => {
    const { startLate, late } = await withFollowersBehind({ masters: 3, behind: 1, count: 300 });
    proxies[0]!.bytesPer10Ms = 64 * 1024;
    await startLate();
    const spool = cluster.spoolOf(late[0]!);
    await eventually("the snapshot to be on its way", () => existsSync(spool));
    await cluster.crash(late[0]!);
    await eventually("the file to be gone", () => !existsSync(spool));
    proxies[0]!.bytesPer10Ms = undefined;
    await cluster.start(late[0]!);
    assert.equal((await cluster.converged()).length, 301);
  });

  it("serves several followers at once, each with one [slow]", async () => {
    const { startLate } = await withFollowersBehind({ masters: 5, behind: 2, count: 100 });
    for (const proxy of proxies) proxy.bytesPer10Ms = 64 * 1024;
    await startLate();
    await eventually("both to be on their way", () =>
      proxies.every((proxy) => proxy.openSnapshots === 1),
    );
    for (const proxy of proxies) proxy.bytesPer10Ms = undefined;
    assert.equal((await cluster.converged()).length, 101);
    for (const proxy of proxies) assert.equal(proxy.snapshotBytes.length, 1);
  });

  it("continues from the log even if writes during the transfer exceed retention [slow]", async () => {
    cluster = await LoopbackCluster.make(3, { retainedEntries: 20 });
    proxies = [];
    await cluster.startAll();
    await cluster.write("first");
    await cluster.converged();
    const leading = cluster.members[await cluster.leader()]!;
    const late = ((await cluster.leader()) + 1) % 3;
    await cluster.crash(late);
    let isOver = false;
    const writing = (async () => {
      while (!isOver) {
        leading.node!.propose(Buffer.from("x".repeat(50_000)));
        for (const { node, machine } of cluster.members) if (node !== undefined) machine.flush();
        await sleep(10);
      }
    })();
    await eventually("the log to be compacted", () => leading.journal.state.baseIndex > 50);
    const { machine } = cluster.members[late]!;
    const install = machine.install.bind(machine);
    const installed: number[] = [];
    machine.install = async (meta, chunks) => {
      await eventually("more to be written than is kept", () => {
        return leading.machine.appliedIndex > meta.index + 60;
      });
      await install(meta, chunks);
      installed.push(meta.index);
    };
    await cluster.start(late);
    await eventually(
      "it to have caught up",
      () => installed.length > 1 || leading.machine.appliedIndex - machine.appliedIndex < 10,
      20_000,
    );
    assert.equal(installed.length, 1);
    // The transfer no longer blocks compaction.
    await eventually("the log to be compacted again", () => {
      return leading.journal.state.baseIndex > installed[0]!;
    });
    isOver = true;
    await writing;
  });

  it("carries the configuration as of the snapshot index [slow]", async () => {
    const { startLate, late } = await withFollowersBehind({ masters: 3, behind: 1, count: 20 });
    const place = await cluster.addMaster();
    await cluster.start(place);
    await (await cluster.leading()).addMember({ ...cluster.addressOf(place), promote: true });
    await eventually("the promotion", async () =>
      (await cluster.leading()).members().some((m) => m.name === "master-4" && m.role === "voter"),
    );
    await cluster.write("after");
    for (let i = 0; i < 20; i++) await cluster.write(`more ${i}`);
    const applied = cluster.members[await cluster.leader()]!.machine.appliedIndex;
    for (const { machine } of cluster.members) machine.flush();
    await eventually("the logs to be compacted", () =>
      [0, 1, place].every((each) => cluster.members[each]!.journal.state.baseIndex > applied - 15),
    );
    await startLate();
    await cluster.converged();
    const { node } = cluster.members[late[0]!]!;
    const wanted = [1, 2, 3, 4].map((i) => `master-${i} voter`).join();
    // The state machine has the snapshot a moment before the node goes by it.
    await eventually("the members", () => {
      const names = node!.members().map(({ name, role }) => `${name} ${role}`);
      return names.sort().join() === wanted;
    });
  });
});
