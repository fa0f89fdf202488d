import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import * as fc from "fast-check";
import { InodeWriter } from "../../../src/client/write/inode-writer.ts";
import { WriterCleanup } from "../../../src/client/write/cleanup.ts";
import { WriteBudget } from "../../../src/client/write/budget.ts";
import { WriteFlowControl } from "../../../src/client/write/flow-control.ts";
import type { WriteTargets } from "../../../src/client/write/targets.ts";
import { systemClock } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type {
  InodeId,
  LineageId,
  Position,
  SessionId,
  WorkerId,
  WriteId,
} from "../../../src/lib/ids.ts";
import { memoryFor } from "../../../src/lib/memory/limit.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { ClientCommand } from "../../../src/rpc/protocol/client-commands.ts";
import { type CommandResult, unwrap } from "../../../src/rpc/protocol/command-result.ts";
import type { Extent } from "../../../src/rpc/protocol/types/layouts.ts";
import type { FileStatus, Timestamp } from "../../../src/rpc/protocol/namespace.ts";
import { bulkWriteBytes } from "../../../src/rpc/protocol/bulk-writes.ts";
import { eventually } from "../../support/eventually.ts";
import { MemoryBlocks } from "../../support/fakes/memory-blocks.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { openStuckDisk } from "../stuck-disk.ts";
import { lru } from "../../../src/lib/collections/lru.ts";

const inode = 5 as InodeId;
const blockSizeBytes = 1000;

/** An in-memory fake of a master's state for one file: leases, versions and extents. */
class FakeFile {
  readonly blocks = new MemoryBlocks(blockSizeBytes);
  readonly commands: string[] = [];
  readonly failures: WeirError[] = [];
  /** The [previous, new] version pairs that the writer reported as its own. */
  readonly made: [number, number][] = [];
  status = {
    inode,
    size: 0,
    version: 1,
    kind: "file",
    mtime: { sec: 1, nsec: 0 },
    ctime: { sec: 1, nsec: 0 },
  } as FileStatus;
  extents: Extent[] = [];
  lease: WriteId | undefined;
  session = 1 as SessionId;
  conflicts = 0;
  commits = 0;
  holders = [1, 2];
  /** The already observed write time that the last commit carried, if any. */
  seenAt: Timestamp | undefined;
  /** Number of holders that the last commit requested. */
  wanted: number | undefined;
  /** Workers that the masters reject as holders, which the client does not know yet. */
  readonly refused = new Set<WorkerId>();
  /** Live workers in order of preference. */
  workers = [1, 2] as WorkerId[];
  /** Workers that pass a probe after their stream has failed. */
  healthy: number[] = [];
  /** Holder count from the path policy. Only the lease response includes it. */
  policyHolders: number | undefined;
  /** Whether the policy forbids fewer holders. */
  isStrict: boolean | undefined;
  /** The requested length of each chain. */
  readonly chains: number[] = [];
  readonly cleanup = new WriterCleanup();
  readonly synced = lru<InodeId, number>(100);
  /** Makes the next commit get no response, and be applied late or never. */
  doubt: "late" | "never" | undefined;
  /** A logged commit that will be applied before the next command. */
  late: ClientCommand | undefined;
  /** No leader answers. */
  silent = false;
  receivesRecalls = true;
  /** Number of space requests until write-back frees space. With 0, space is never freed. */
  persists = 0;
  /** Number of commits to reject because part of the file is still being removed. */
  busy = 0;
  /** Applies only part of the next commit, then gives the lease to another session. */
  isCutShort = false;
  /** Most tests tell a flush from an fsync, as only this setting does. */
  riskPowerLoss = true;
  #index = 10;

  get targets(): WriteTargets {
    return {
      session: {
        current: this.session,
        clusterVersion: 18,
        ensure: async () => this.session,
        execute: async (command, operation, options) => {
          const { results, ...at } = await this.#mutate([command], options?.session);
          return { ...unwrap(results[0]!, operation), ...at } as never;
        },
        mutate: (commands, options) => this.#mutate(commands, options?.session),
      },
      blockFiles: this.blocks,
      clock: systemClock,
      logger: silentLogger,
      operationTimeoutMs: 2000,
      budget: new WriteBudget(),
      synced: this.synced,
      defaultWriteReplicas: 2,
      strictWriteReplicas: false,
      riskPowerLoss: this.riskPowerLoss,
      chain: async ({ writeReplicas: wanted }) => {
        this.chains.push(wanted);
        return this.workers.slice(0, wanted);
      },
      distrustUnresponsive: async () => {
        this.workers = this.workers.filter((each) => !this.refused.has(each));
      },
      avoid: (failed) => {
        this.workers = this.workers.filter((each) => !failed.includes(each));
      },
      hasOthers: async (chain) => this.workers.some((each) => !chain.includes(each)),
      stageSealed: () => assert.fail("only durable handles spill"),
      moveToDisk: async (_container, _length, workers) => [...workers],
      isAnyHealthy: async (workers) => workers.some((each) => this.healthy.includes(each)),
      isAnyFull: async () => false,
      spaceOutlook: async () => {
        this.persists -= 1;
        if (this.persists === 0) this.blocks.down.clear();
        return { space: this.persists >= 0 ? "coming" : "none", reason: "nothing can be spilled" };
      },
      blockSizeBytes: async () => blockSizeBytes,
      fetchStatus: async () => this.status,
      recoverIfLost: async () => {
        this.commands.push("recoverIfLost");
      },
      onCommitted: ({ version }, _, from) => this.made.push([from, version]),
      onLeased: () => undefined,
      cleanup: this.cleanup,
      receivesRecalls: () => this.receivesRecalls,
      isStarved: () => false,
      onFailure: (_, error) => this.failures.push(error),
    };
  }

  /** Returns the content of the committed version. */
  content(): Buffer {
    const bytes = Buffer.alloc(this.status.size);
    for (const { fileOffset, length, writeId, blockIndex, offset } of this.extents) {
      const blockFile = this.blocks.blockFiles.get(`${inode}.${writeId}`)!;
      const start = blockIndex * blockSizeBytes + offset;
      assert(offset + length <= blockSizeBytes && start + length <= blockFile.length);
      blockFile.copy(bytes, fileOffset, start, start + length);
    }
    return bytes;
  }

  async #mutate(commands: readonly ClientCommand[], session: SessionId | undefined) {
    await new Promise((resolve) => setImmediate(resolve));
    if (session !== undefined && session !== this.session)
      throw new WeirError("SessionExpired", "Cannot: expired");
    if (this.silent) throw noAnswer();
    this.applyLate();
    const [first] = commands;
    if (first?.kind === "commit" && this.doubt !== undefined) {
      if (this.doubt === "late") this.late = first;
      this.doubt = undefined;
      throw noAnswer();
    }
    const index = ++this.#index;
    return {
      index,
      requestedAtMs: systemClock.monotonicMs(),
      position: (index * 1024) as Position,
      results: commands.map((command, place) => this.#apply(command, index * 1024 + place)),
    };
  }

  applyLate(): void {
    const { late } = this;
    this.late = undefined;
    if (late !== undefined) this.#apply(late, 0);
  }

  #apply(command: ClientCommand, position: number): CommandResult {
    this.commands.push(command.kind);
    if (command.kind === "lease") {
      if (this.conflicts-- > 0) return { ok: false, code: "LeaseConflict", detail: "held" };
      this.lease ??= position as WriteId;
      const { policyHolders: writeReplicas, isStrict: strictWriteReplicas } = this;
      const status = { ...this.status, writeReplicas, strictWriteReplicas };
      return { ok: true, writeId: this.lease, status };
    }
    if (command.kind === "releaseLease") {
      assert.equal(command.writeId, this.lease);
      this.lease = undefined;
      return { ok: true };
    }
    if (command.kind === "truncate") {
      const { size } = command;
      this.extents = this.extents
        .filter((each) => each.fileOffset < size)
        .map((each) => ({ ...each, length: Math.min(each.length, size - each.fileOffset) }));
      return this.#next({ size });
    }
    if (command.kind !== "commit") throw new Error(`unexpected ${command.kind}`);
    if (this.busy-- > 0) return { ok: false, code: "Busy", detail: "being taken away" };
    if (command.writeId !== this.lease) return { ok: false, code: "LeaseLost", detail: "fenced" };
    if (command.baseVersion !== this.status.version) {
      return { ok: false, code: "VersionConflict", detail: "moved" };
    }
    if (command.holders.some((each) => this.refused.has(each))) {
      return { ok: false, code: "Stale", detail: "it is to keep nothing new" };
    }
    if (command.sealOnly === true) return { ok: true, status: this.status };
    this.commits++;
    if (this.isCutShort) {
      this.lease = undefined;
      this.extents = [...this.extents, ...command.extents];
      this.#next({ size: command.size });
      return { ok: false, code: "Busy", detail: "done in part" };
    }
    // Extents are applied in order, so later ones override earlier ones.
    this.extents = [...this.extents, ...command.extents];
    if (command.extents.length > 0) assert.deepEqual(command.holders, this.holders);
    this.wanted = command.wanted;
    if (command.release) this.lease = undefined;
    this.seenAt = command.seenAt;
    return this.#next({ size: command.size, mtime: command.mtime ?? { sec: 99, nsec: 0 } });
  }

  #next(changes: Partial<FileStatus>): CommandResult {
    this.status = { ...this.status, ...changes, version: this.status.version + 1 };
    return { ok: true, status: this.status };
  }
}

function noAnswer(): WeirError {
  return new WeirError("DeadlineExceeded", "Cannot: no answer", { outcome: "unknown" });
}

/** Yields to the event loop so that work waiting only on the fakes can finish. */
async function turns(): Promise<void> {
  for (let i = 0; i < 10; i++) await new Promise((resolve) => setImmediate(resolve));
}

async function read(writer: InodeWriter, file: FakeFile): Promise<Buffer> {
  const target = Buffer.alloc(writer.size);
  const base = file.content();
  for (const { offset, length } of writer.overlay(target, 0)) {
    target.set(base.subarray(offset, offset + length), offset);
  }
  return target;
}

describe("the writer of a file", () => {
  let file: FakeFile;
  let writer: InodeWriter;

  beforeEach(() => {
    file = new FakeFile();
    writer = new InodeWriter(file.targets, file.status);
  });

  afterEach(() => {
    writer.abandon();
  });

  it("fails a flush, and commits nothing, if an assertion fails", async () => {
    const open = file.blocks.openBlockFile.bind(file.blocks);
    file.blocks.openBlockFile = async (...all) => ({ ...(await open(...all)), length: 0 });
    await writer.write(0, Buffer.from("data"));
    await assert.rejects(writer.flush({ release: true, sync: true }), {
      code: "Internal",
      message: /assertion failed/,
    });
    assert.equal(file.commits, 0);
    await assert.rejects(writer.write(0, Buffer.from("more")), { code: "Internal" });
  });

  it("reports only the first failure if its session ends during an upload", async () => {
    const expired = new WeirError("SessionExpired", "Cannot: expired");
    const open = file.blocks.openBlockFile.bind(file.blocks);
    file.blocks.openBlockFile = (...all) => open(...all).finally(() => writer.lose(expired));
    await writer.write(0, Buffer.from("data"));
    await assert.rejects(writer.flush({ release: true, sync: false }), expired);
    assert.deepEqual(file.failures, [expired]);
  });

  it("gives up a write id that arrives after it has failed", async () => {
    const lost = new WeirError("Lost", "Cannot: a lock was lost");
    const { targets } = file;
    const mutate: WriteTargets["session"]["mutate"] = (...all) =>
      targets.session.mutate(...all).finally(() => writer.lose(lost));
    writer = new InodeWriter({ ...targets, session: { ...targets.session, mutate } }, file.status);
    file.refused.add(1 as WorkerId);
    await writer.write(0, Buffer.from("data"));
    await assert.rejects(writer.flush({ release: true, sync: false }), lost);
    await turns();
    assert.deepEqual([file.commits, file.lease], [0, undefined]);
  });

  it("reports an unknown outcome when only the first part of a long write was committed", async () => {
    const budget = Object.defineProperty(new WriteBudget(), "commitBytes", { value: 1000 });
    const onCommitted = () => (file.session = 2 as SessionId);
    writer = new InodeWriter({ ...file.targets, budget, onCommitted }, file.status);
    const written = writer.write(0, Buffer.alloc(1500));
    await assert.rejects(
      written.then(() => writer.flush({ release: true, sync: false })),
      { outcome: "unknown" },
    );
    assert.equal(file.status.size, 1000);
  });

  it("reports the versions it created, but not another client's version seen by a truncate", async () => {
    await writer.write(0, Buffer.from("hello"));
    await writer.flush({ release: true, sync: false });
    assert.deepEqual(file.made, [[1, 2]]);
    file.status = { ...file.status, version: 3 };
    await writer.sizes.truncate(5);
    const [from, to] = file.made.at(-1)!;
    assert.equal(from, to, "version 3 was made by somebody else");
  });

  it("publishes nothing before a flush, then everything in one commit", async () => {
    await writer.write(0, Buffer.from("hello "));
    await writer.write(6, Buffer.from("world"));
    assert.equal(file.content().toString(), "");
    assert.equal((await read(writer, file)).toString(), "hello world");
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "hello world");
    assert.deepEqual(file.commands, ["lease", "commit"]);
    assert.equal(file.lease, undefined);
  });

  it("moves a large write to other workers if the local disk hangs permanently", async () => {
    await withTempDir(async (directory) => {
      const { blockFiles, disk } = await openStuckDisk(directory, 1 as WorkerId, file.blocks);
      writer = new InodeWriter({ ...file.targets, blockFiles }, file.status);
      const bytes = randomBytes(3_000_000);
      await writer.write(0, bytes.subarray(0, 5000));
      await writer.flush({ release: false, sync: false });
      assert.ok((await readFile(join(directory, "blockFile"))).equals(bytes.subarray(0, 5000)));
      const answer = disk.hang();
      file.holders = [2];
      await writer.write(5000, bytes.subarray(5000));
      await writer.flush({ release: true, sync: false });
      assert.ok(file.content().equals(bytes));
      assert.deepEqual(file.failures, []);
      answer();
    });
  });

  it("commits continuous unflushed writes after five seconds, and keeps the lease", async () => {
    const clock = new ManualClock();
    writer = new InodeWriter({ ...file.targets, clock }, file.status);
    for (let second = 0; second <= 7; second++) {
      assert.equal(file.commits, second < 5 ? 0 : 1, `after ${String(second)} s`);
      await writer.write(undefined, Buffer.from("line\n"));
      clock.advance(1000);
      await turns();
    }
    assert.ok(file.content().toString().startsWith("line\nline\n"));
    assert.notEqual(file.lease, undefined);
  });

  it("needs only one commit for a new file, because create grants the lease", async () => {
    file.lease = 77 as WriteId;
    const created = new InodeWriter(file.targets, file.status, {
      lease: { session: file.session, writeId: 77 as WriteId },
    });
    await created.write(0, Buffer.from("x"));
    await created.flush({ release: true, sync: false });
    assert.deepEqual(file.commands, ["commit"]);
    created.abandon();
  });

  it("keeps an explicitly set mtime until the next write", async () => {
    await writer.write(0, Buffer.from("x"));
    await writer.setModified(async () => ({
      status: { ...file.status, mtime: { sec: 42, nsec: 0 } },
    }));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.status.mtime.sec, 42);
    await writer.write(0, Buffer.from("y"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.status.mtime.sec, 99);
  });

  it("commits the time of a write even if it is first observed during the commit", async () => {
    await writer.write(0, Buffer.from("x"));
    const { mtime, ctime } = writer.pendingStatus();
    assert.deepEqual(mtime, ctime);
    await writer.flush({ release: false, sync: false });
    assert.deepEqual(file.seenAt, mtime);
    writer.pendingStatus();
    await writer.write(0, Buffer.from("y"));
    await writer.flush({ release: true, sync: false });
    assert.notEqual(file.seenAt, undefined);
  });

  it("uses the holder count from the lease response", async () => {
    file.workers = [1, 2, 3] as WorkerId[];
    file.policyHolders = 3;
    file.holders = [1, 2, 3];
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    await writer.sizes.truncate(0, { lease: true });
    await writer.write(0, Buffer.from("y"));
    await writer.flush({ release: true, sync: false });
    file.policyHolders = undefined;
    file.holders = [1, 2];
    await writer.write(0, Buffer.from("z"));
    await writer.flush({ release: true, sync: false });
    assert.deepEqual(file.chains, [3, 3, file.targets.defaultWriteReplicas]);
  });

  it("replaces a worker that dropped out of the chain before committing", async () => {
    file.workers = [1, 2, 3] as WorkerId[];
    file.blocks.unreliable.add(2 as WorkerId);
    file.holders = [1, 3];
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: false, sync: false });
    await writer.write(1, Buffer.from("y"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "xy");
    assert.equal(file.wanted, 2);
  });

  it("rewrites the data to other workers if the masters reject a holder", async () => {
    file.workers = [1, 2, 3] as WorkerId[];
    await writer.write(0, Buffer.from("published "));
    await writer.flush({ release: false, sync: false });
    file.refused.add(1 as WorkerId);
    file.holders = [2, 3];
    await writer.write(10, Buffer.from("once"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "published once");
    assert.equal(file.commits, 2);
    assert.deepEqual(file.failures, []);
  });

  it("commits with too few holders without waiting, and reports the desired count", async () => {
    file.blocks.unreliable.add(2 as WorkerId);
    file.holders = [1];
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "x");
    assert.equal(file.wanted, 2);
    assert.deepEqual(file.commands, ["lease", "commit"]);
  });

  for (const isStrict of [false, true]) {
    it(`resends to a healthy worker whose streams fail (strict: ${isStrict})`, async () => {
      Object.assign(file, { isStrict, healthy: [1, 2] });
      file.blocks.unreliable.add(2 as WorkerId);
      const distrustUnresponsive = async () => {
        if (file.chains.length === 3) file.blocks.unreliable.clear();
      };
      const operationTimeoutMs = 20_000;
      writer = new InodeWriter(
        { ...file.targets, distrustUnresponsive, operationTimeoutMs },
        file.status,
      );
      await writer.write(0, Buffer.from("x"));
      await writer.flush({ release: true, sync: false });
      assert.deepEqual([file.content().toString(), file.chains], ["x", [2, 2, 2, 2]]);
    });
  }

  it("gives up on a healthy worker whose streams always fail, and says so", async () => {
    Object.assign(file, { holders: [1], healthy: [1, 2] });
    file.blocks.unreliable.add(2 as WorkerId);
    const warnings: string[] = [];
    const logger = { ...silentLogger, warn: (_: object, text: string) => void warnings.push(text) };
    writer = new InodeWriter({ ...file.targets, logger, operationTimeoutMs: 500 }, file.status);
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.deepEqual([file.content().toString(), file.workers], ["x", [1]]);
    assert.match(warnings.at(-1)!, /fewer replicas/);
  });

  it("replaces a failed worker even if the first attempt was slow", async () => {
    Object.assign(file, { workers: [1, 2, 3], holders: [1, 3] });
    file.blocks.unreliable.add(2 as WorkerId);
    let nowMs = 0;
    const clock = { ...systemClock, monotonicMs: () => nowMs };
    const chain: typeof file.targets.chain = (request) => {
      nowMs = 0.6 * file.targets.operationTimeoutMs;
      return file.targets.chain(request);
    };
    writer = new InodeWriter({ ...file.targets, clock, chain }, file.status);
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.deepEqual([file.content().toString(), file.chains], ["x", [2, 2]]);
  });

  it("has a whole timeout to replace a failed worker after a slow first attempt", async () => {
    Object.assign(file, { workers: [1, 2, 3], holders: [1, 3] });
    file.blocks.unreliable.add(2 as WorkerId);
    const operationTimeoutMs = 30_000;
    let [nowMs, attempts] = [0, 0];
    const clock = { ...systemClock, monotonicMs: () => nowMs };
    const chain: typeof file.targets.chain = (request) => {
      nowMs += [29_000, 12_000][attempts++] ?? 0;
      if (attempts === 2) throw new WeirError("Internal", "Cannot choose workers: overloaded");
      return file.targets.chain(request);
    };
    writer = new InodeWriter({ ...file.targets, clock, chain, operationTimeoutMs }, file.status);
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.deepEqual([file.content().toString(), file.chains], ["x", [2, 2]]);
  });

  it("returns to a healthy first worker whose stream has failed during a sync", async () => {
    file.healthy = [1, 2];
    await writer.write(0, Buffer.from("first"));
    await writer.flush({ release: false, sync: false });
    file.blocks.failAfter = 1;
    await writer.flush({ release: false, sync: true });
    await writer.write(5, Buffer.from(" second"));
    await writer.flush({ release: true, sync: false });
    assert.deepEqual([file.content().toString(), file.chains], ["first second", [2, 2]]);
  });

  it("waits until its deadline for enough holders under a strict policy [slow]", async () => {
    file.isStrict = true;
    file.holders = [1];
    file.workers = [1 as WorkerId];
    await writer.write(0, Buffer.from("x"));
    const flushed = writer.flush({ release: false, sync: true });
    setTimeout(() => {
      file.holders = [1, 2];
      file.workers = [1, 2] as WorkerId[];
    }, 50);
    await flushed;
    assert.equal(file.content().toString(), "x");
    assert.equal(file.commits, 1);

    file.workers = [1 as WorkerId];
    await writer.flush({ release: true, sync: false });
    const hurried = new InodeWriter({ ...file.targets, operationTimeoutMs: 300 }, file.status);
    await hurried.write(0, Buffer.from("y"));
    const late = hurried.flush({ release: true, sync: true });
    await assert.rejects(late, /only 1 of 2 required replicas were written/);
    assert.equal(file.content().toString(), "x");
  });

  it("waits for a job's output before a partial write, but not before a full overwrite", async () => {
    const commandsOf = async (change: (writer: InodeWriter) => Promise<void>) => {
      const derived = new FakeFile();
      derived.status = { ...derived.status, size: 5, lineageId: 3 as LineageId };
      const changing = new InodeWriter(derived.targets, derived.status);
      await change(changing);
      changing.abandon();
      return derived.commands;
    };
    const x = Buffer.from("x");
    assert.deepEqual(await commandsOf((of) => of.write(undefined, x)), ["recoverIfLost", "lease"]);
    assert.deepEqual(await commandsOf((of) => of.sizes.truncate(3)), ["recoverIfLost", "truncate"]);
    const replaced = await commandsOf(async (of) => {
      await of.sizes.truncate(0);
      await of.write(0, x);
    });
    assert.deepEqual(replaced, ["truncate", "lease"]);
  });

  it("waits for a lease that another session holds", async () => {
    file.conflicts = 3;
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "x");
  });

  it("commits and releases the lease when another session waits, then reacquires it", async () => {
    await writer.write(0, Buffer.from("mine"));
    writer.recall();
    await writer.flush({ release: false, sync: false });
    assert.equal(file.content().toString(), "mine");
    assert.equal(file.lease, undefined);
    file.conflicts = 1;
    await writer.write(4, Buffer.from(" again"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "mine again");
    writer.recall();
    assert.deepEqual(file.failures, []);
  });

  it("keeps a recalled lease for the rest of a split append, but not for ever", async () => {
    const clock = new ManualClock();
    writer = new InodeWriter({ ...file.targets, clock }, file.status);
    const pass = async (ms: number) => {
      for (let left = ms; left > 0; left -= 5) clock.advance(5);
      await turns();
    };
    await writer.write(undefined, Buffer.from("occasion"), undefined, true);
    writer.onRecalled();
    await pass(500);
    assert.equal(file.commits, 0);
    await writer.write(undefined, Buffer.from("al\n"));
    await pass(10);
    assert.deepEqual([file.content().toString(), file.lease], ["occasional\n", undefined]);
    await writer.write(undefined, Buffer.from("last"), undefined, true);
    writer.onRecalled();
    await pass(1010);
    assert.equal(file.lease, undefined);
  });

  it("renews its lease instead of releasing it if it misses a recall during a copy", async () => {
    const data = Buffer.alloc(bulkWriteBytes, "x");
    await writer.write(0, data);
    const before = file.lease;
    writer.missedRecall();
    await writer.flush({ release: false, sync: false });
    assert.ok(file.lease !== undefined && file.lease !== before);
    await writer.write(data.length, Buffer.from("end"));
    await writer.flush({ release: true, sync: false });
    assert.ok(file.content().equals(Buffer.concat([data, Buffer.from("end")])));
  });

  it("permanently reports lost writes to all callers after its lease is revoked", async () => {
    await writer.write(0, Buffer.from("mine"));
    file.lease = undefined;
    await assert.rejects(writer.flush({ release: true, sync: false }), { code: "LeaseLost" });
    await assert.rejects(writer.write(4, Buffer.from("x")), { code: "LeaseLost" });
    assert.equal(file.failures.length, 1);
    assert.equal(file.content().toString(), "");
  });

  it("does not retain a lease while it cannot receive recalls [slow]", async () => {
    file.receivesRecalls = false;
    await writer.write(0, Buffer.from("mine"));
    await eventually("the lease to be let go", async () => file.lease === undefined || undefined);
    assert.equal(file.content().toString(), "mine");
  });

  it("retries a commit while an earlier truncation is being cleaned up", async () => {
    await writer.write(0, Buffer.from("x"));
    file.busy = 2;
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "x");
  });

  it("keeps the data of a commit that was partly applied and then rejected", async () => {
    await writer.write(0, Buffer.from("named"));
    file.isCutShort = true;
    await assert.rejects(writer.flush({ release: true, sync: false }), { code: "LeaseLost" });
    assert.equal(file.content().toString(), "named");
  });

  it("fails at its deadline and remains usable", async () => {
    file.conflicts = Number.POSITIVE_INFINITY;
    writer = new InodeWriter({ ...file.targets, operationTimeoutMs: 30 }, file.status);
    await assert.rejects(writer.write(0, Buffer.from("x")), { code: "LeaseConflict" });
    file.conflicts = 0;
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "x");
  });

  it("rewrites all data under a new write id if the chain fails at any step [slow]", async () => {
    for (let step = 1; step <= 5; step++) {
      file = new FakeFile();
      writer = new InodeWriter(file.targets, file.status);
      const data = Buffer.alloc(3_000_000, `${step}abcdefg`);
      file.blocks.failAfter = step;
      await writer.write(0, data.subarray(0, 2_500_000));
      await writer.write(2_500_000, data.subarray(2_500_000));
      await writer.flush({ release: true, sync: true });
      assert(file.content().equals(data), `failed at step ${step}`);
      assert.equal(file.blocks.failAfter, 0, "it did fail");
      assert.deepEqual(file.failures, []);
    }
  });

  it("tracks whether released data may be unsynced", async () => {
    const file = new FakeFile();
    file.status = { ...file.status, writeType: "MUST_CACHE" };
    const writer = new InodeWriter(file.targets, file.status);
    await writer.write(0, Buffer.from("one"));
    await writer.flush({ release: false, sync: false });
    await writer.flush({ release: false, sync: true });
    assert(writer.durability.isSynced);
    await writer.write(3, Buffer.from("two"));
    // This is the flush that an idle writer performs.
    await writer.flush({ release: true, sync: false });
    await writer.write(6, Buffer.from("three"));
    await writer.flush({ release: false, sync: true });
    assert(!writer.durability.isSynced);
    writer.durability.synced(file.status.version);
    assert(writer.durability.isSynced);
    await writer.sizes.truncate(0);
    await writer.write(0, Buffer.from("four"));
    await writer.flush({ release: true, sync: true });
    assert(writer.durability.isSynced);
  });

  it("remembers that a synced and closed file is on disk", async () => {
    const file = new FakeFile();
    file.status = { ...file.status, writeType: "MUST_CACHE" };
    for (const [at, text] of ["one", "two"].entries()) {
      const writer = new InodeWriter(file.targets, file.status);
      await writer.write(3 * at, Buffer.from(text));
      await writer.flush({ release: false, sync: true });
      assert(writer.durability.isSynced, text);
      await writer.flush({ release: true, sync: false });
    }
    const writer = new InodeWriter(file.targets, file.status);
    await writer.write(6, Buffer.from("three"));
    await writer.flush({ release: true, sync: false });
    assert(!new InodeWriter(file.targets, file.status).durability.isSynced);
  });

  it("syncs data before every commit after the first fsync", async () => {
    const file = new FakeFile();
    const commitsBeforeMove: number[] = [];
    const moveToDisk: WriteTargets["moveToDisk"] = async (_container, _length, workers) => {
      commitsBeforeMove.push(file.commits);
      return [...workers];
    };
    const writer = new InodeWriter({ ...file.targets, moveToDisk }, file.status);
    for (const sync of [true, false]) {
      await writer.write(0, Buffer.from("one"));
      await writer.flush({ release: true, sync });
    }
    assert.deepEqual(commitsBeforeMove, [0, 1]);
    assert(writer.durability.isSynced);
  });

  describe("with default settings", () => {
    /** Returns a writer whose syncs and spills are recorded among the commands. */
    function durableWriter({ hasDisk }: { hasDisk: boolean }, status: Partial<FileStatus> = {}) {
      file.status = { ...file.status, nlink: 1, ...status };
      const targets: WriteTargets = {
        ...file.targets,
        riskPowerLoss: false,
        moveToDisk: async (_id, _length, workers) => {
          file.commands.push("sync");
          return hasDisk ? [...workers] : [];
        },
        stageSealed: async () => void file.commands.push("spill"),
      };
      writer = new InodeWriter(targets, file.status);
    }
    async function writeAndFlush(release: boolean) {
      file.commands.length = 0;
      await writer.write(0, Buffer.from("data"));
      await writer.flush({ release, sync: false });
      return file.commands.filter((each) => each !== "lease").join(" ");
    }

    it("syncs before every commit, also before one that no close has asked for", async () => {
      durableWriter({ hasDisk: true });
      assert.equal(await writeAndFlush(false), "sync commit");
      assert.equal(await writeAndFlush(true), "commit");
      assert.equal(await writeAndFlush(true), "sync commit");
      assert(writer.durability.isSynced && !writer.durability.owesSync);
    });

    it("without a disk, leaves a new file to write-back, and spills what replaces it", async () => {
      durableWriter({ hasDisk: false });
      assert.equal(await writeAndFlush(true), "sync commit");
      assert(writer.durability.owesSync);
      writer.durability.synced(file.status.version);
      assert.equal(await writeAndFlush(true), "sync commit spill commit");
      assert(!writer.durability.owesSync);
    });

    for (const status of [{ writeType: "MUST_CACHE" }, { nlink: 0 }] as const) {
      it(`syncs nothing of a file with ${JSON.stringify(status)}`, async () => {
        durableWriter({ hasDisk: true }, status);
        assert.equal(await writeAndFlush(true), "commit");
        assert(!writer.durability.owesSync);
      });
    }
  });

  it("commits earlier when many files are written, to stay within the mount's memory limit", async () => {
    const budget = new WriteBudget();
    const alone = budget.shareBytes;
    const writers = Array.from({ length: 64 }, () => ({}));
    for (const each of writers) budget.hold(each);
    assert(writers.length * budget.shareBytes <= Math.min(8 * alone, memoryFor("writes")));
    for (const each of writers) budget.release(each);
    assert.equal(budget.shareBytes, alone);
    const file = new FakeFile();
    const targets = {
      ...file.targets,
      budget: Object.defineProperty(budget, "shareBytes", { value: 5 }),
    };
    const writer = new InodeWriter(targets, file.status);
    await writer.write(0, Buffer.from("abc"));
    assert.equal(file.commits, 0);
    await writer.write(3, Buffer.from("def"));
    assert.equal(file.commits, 1);
  });

  it("uses a new write id if a worker may have stored a small file without acknowledging it", async () => {
    const file = new FakeFile();
    const openBlockFile = file.blocks.openBlockFile.bind(file.blocks);
    const tried: WriteId[] = [];
    file.blocks.openBlockFile = async (chain, blockFile, options) => {
      const { whole } = options as { whole?: { content: Uint8Array } };
      tried.push(blockFile.writeId);
      assert.equal(whole?.content.length, 3);
      if (tried.length === 1) throw new WeirError("Unavailable", "Cannot hear the answer");
      return openBlockFile(chain, blockFile, options);
    };
    const writer = new InodeWriter(file.targets, file.status);
    await writer.write(0, Buffer.from("abc"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "abc");
    assert.equal(new Set(tried).size, 2);
  });

  it("keeps committed data when a later chain fails in the same block file", async () => {
    await writer.write(0, Buffer.from("first"));
    await writer.flush({ release: false, sync: true });
    file.blocks.failAfter = 2;
    await writer.write(5, Buffer.from(" second"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "first second");
  });

  it("leaves the file unchanged and notifies every handle if all chains fail", async () => {
    await writer.write(0, Buffer.from("old"));
    await writer.flush({ release: true, sync: false });
    const clock = new ManualClock();
    const blockFiles: WriteTargets["blockFiles"] = {
      openBlockFile: async () => {
        // Three attempts are rejected, and the deadline aborts the fourth.
        clock.advance(0.3 * file.targets.operationTimeoutMs);
        throw new WeirError("Unavailable", "Cannot write: the worker died");
      },
    };
    writer = new InodeWriter({ ...file.targets, clock, blockFiles }, file.status);
    await writer.write(0, Buffer.from("new and longer"));
    const why = { code: "Unavailable", message: /the worker died/ };
    await assert.rejects(clock.until(writer.flush({ release: true, sync: false })), why);
    await assert.rejects(writer.write(0, Buffer.from("x")), why);
    assert.equal(file.failures.length, 1);
    assert.equal(file.content().toString(), "old");
  });

  for (const release of [true, false]) {
    it(`keeps the data of a commit with an unknown outcome (release: ${release})`, async () => {
      await writer.write(0, Buffer.from("acknowledged"));
      await writer.flush({ release: true, sync: false });
      await writer.write(0, Buffer.from("overwritten!"));
      file.doubt = "late";
      await assert.rejects(writer.flush({ release, sync: false }), { code: "DeadlineExceeded" });
      assert.equal(file.failures.length, 1);
      await turns();
      file.applyLate();
      assert.equal(file.content().toString(), "overwritten!");
      assert.equal(file.lease, undefined);
    });
  }

  it("extends a short file without truncating concurrent appends", async () => {
    file.status = { ...file.status, size: 200, version: 7 };
    await writer.sizes.extend(150);
    assert.equal(file.status.size, 200);
    await writer.sizes.extend(250);
    await writer.write(undefined, Buffer.from("x"));
    await writer.sizes.extend(251);
    await writer.flush({ release: true, sync: false });
    assert.equal(file.status.size, 251);
  });

  it("switches to other workers if the first one times out", async () => {
    const clock = new ManualClock();
    const blockFiles: WriteTargets["blockFiles"] = {
      openBlockFile: async (chain, blockFile, options) => {
        if (chain[0] !== 1) return file.blocks.openBlockFile(chain, blockFile, options);
        clock.advance(file.targets.operationTimeoutMs);
        assert(options.signal.aborted);
        throw new WeirError("Cancelled", "Cannot: it was cancelled", { outcome: "unknown" });
      },
    };
    file.holders = [2];
    writer = new InodeWriter({ ...file.targets, clock, blockFiles }, file.status);
    await writer.write(0, Buffer.from("kept"));
    await clock.until(writer.flush({ release: true, sync: false }));
    assert.equal(file.content().toString(), "kept");
  });

  it("discards the data of a commit that was definitely not applied", async () => {
    await writer.write(0, Buffer.from("x"));
    const moved = { ...file.status, version: file.status.version + 1 };
    file.status = moved;
    await writer.write(1, Buffer.from("y"));
    file.lease = undefined;
    await assert.rejects(writer.flush({ release: true, sync: false }), { code: "LeaseLost" });
    assert.equal(file.blocks.blockFiles.size, 0);
  });

  it("never reuses the write id of a commit with an unknown outcome", async () => {
    await writer.write(0, Buffer.from("old"));
    file.doubt = "never";
    await assert.rejects(writer.flush({ release: true, sync: false }), {
      code: "DeadlineExceeded",
    });
    const inDoubt = file.lease!;
    // The lease release gets no response either.
    file.silent = true;
    await turns();
    file.silent = false;
    assert.equal(file.lease, inDoubt);
    const next = new InodeWriter(file.targets, file.status);
    await next.write(0, Buffer.from("new"));
    assert.notEqual(file.lease, inDoubt);
    await next.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "new");
    next.abandon();
  });

  it("syncs committed data on the remaining holders if the head of the chain died", async () => {
    await writer.write(0, Buffer.from("first"));
    await writer.flush({ release: false, sync: false });
    file.blocks.down.add(1 as WorkerId);
    await writer.flush({ release: false, sync: true });
    assert.deepEqual(file.failures, []);
    file.holders = [2];
    await writer.write(5, Buffer.from(" second"));
    await writer.flush({ release: true, sync: true });
    assert.equal(file.content().toString(), "first second");
  });

  it("reports unsynced data after a sync that reached no holder, and remains usable", async () => {
    await writer.write(0, Buffer.from("first"));
    await writer.flush({ release: false, sync: false });
    file.blocks.down.add(1 as WorkerId);
    file.blocks.down.add(2 as WorkerId);
    await writer.flush({ release: false, sync: true });
    assert.equal(writer.durability.isSynced, false);
    file.blocks.down.clear();
    file.holders = [2];
    await writer.write(5, Buffer.from(" second"));
    await writer.flush({ release: true, sync: true });
    assert.equal(writer.durability.isSynced, false, "the first block file still needs a sync");
    assert.equal(file.content().toString(), "first second");
  });

  it("fails with NoSpace when successive chains are full [slow]", async () => {
    writer = new InodeWriter({ ...file.targets, operationTimeoutMs: 300 }, file.status);
    file.blocks.down.add(1 as WorkerId);
    file.blocks.failWith = new WeirError("NoSpace", "Cannot write: the tiers are full");
    await writer.write(0, Buffer.from("x"));
    await assert.rejects(writer.flush({ release: true, sync: false }), { code: "NoSpace" });
  });

  it("waits while write-back frees space", async () => {
    file.blocks.down.add(1 as WorkerId);
    file.blocks.failWith = new WeirError("NoSpace", "Cannot write: the tiers are full");
    file.persists = 1;
    await writer.write(0, Buffer.from("x"));
    await writer.flush({ release: true, sync: false });
    assert.equal(file.content().toString(), "x");
  });

  it("ends with its session", async () => {
    await writer.write(0, Buffer.from("x"));
    file.session = 2 as SessionId;
    await assert.rejects(writer.flush({ release: true, sync: false }), { code: "SessionExpired" });
    assert.equal(file.content().length, 0);
  });

  it("commits in the background, and blocks writes at its buffer limit [slow]", async () => {
    const chunk = Buffer.alloc(8 * 1024 * 1024, 1);
    // 64 MiB.
    const maxChunks = 8;
    const write = async (chunks: number) => {
      for (let i = 0; i < chunks; i++) await writer.write(undefined, chunk);
    };
    await write(maxChunks);
    assert.equal(file.commits, 0, "no write has waited for the masters");
    await eventually("a commit that nobody asked for", async () => file.commits === 1);
    assert.notEqual(file.seenAt, undefined, "its times may have been shown meanwhile");
    await write(maxChunks + 1);
    assert.equal(file.commits, 2);
    await writer.flush({ release: true, sync: false });
    assert.equal(file.status.size, (2 * maxChunks + 1) * chunk.length);
  });

  it("A3, A4: matches a local file under random writes, appends, truncates, flushes and faults [slow]", async () => {
    const step = fc.oneof(
      fc.record({
        kind: fc.constant("write" as const),
        offset: fc.nat(5000),
        length: fc.integer({ min: 1, max: 3000 }),
      }),
      fc.record({
        kind: fc.constant("append" as const),
        length: fc.integer({ min: 1, max: 3000 }),
      }),
      fc.record({ kind: fc.constant("truncate" as const), size: fc.nat(6000) }),
      fc.record({ kind: fc.constant("flush" as const), release: fc.boolean() }),
      fc.record({ kind: fc.constant("fail" as const), after: fc.integer({ min: 1, max: 4 }) }),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 14 }), async (steps) => {
        file = new FakeFile();
        writer = new InodeWriter(file.targets, file.status);
        let model = Buffer.alloc(0);
        let fill = 0;
        const put = (offset: number, data: Buffer) => {
          const longer = Buffer.alloc(Math.max(model.length, offset + data.length));
          model.copy(longer);
          data.copy(longer, offset);
          model = longer;
        };
        for (const each of steps) {
          switch (each.kind) {
            case "write":
            case "append": {
              const data = Buffer.alloc(each.length, ++fill);
              const offset = each.kind === "write" ? each.offset : undefined;
              await writer.write(offset, data);
              put(offset ?? model.length, data);
              break;
            }
            case "truncate": {
              await writer.sizes.truncate(each.size);
              const cut = Buffer.alloc(each.size);
              model.copy(cut);
              model = cut;
              break;
            }
            case "flush":
              await writer.flush({ release: each.release, sync: false });
              break;
            case "fail":
              file.blocks.failAfter = each.after;
              break;
          }
          assert.equal(writer.size, model.length);
          assert((await read(writer, file)).equals(model));
        }
        file.blocks.failAfter = 0;
        await writer.flush({ release: true, sync: false });
        assert(file.content().equals(model));
        writer.abandon();
      }),
      { numRuns: 60 },
    );
  }).timeout(30_000);
});

describe("the writer of a large file whose workers stall", () => {
  const chunk = Buffer.alloc(1024 * 1024);

  /** Returns the MiB buffered in a stall, if workers accepted `before` MiB until `agoMs` ago. */
  async function takenAfter(before: number, agoMs: number): Promise<number> {
    const { targets, status } = new FakeFile();
    const clock = new ManualClock();
    let isStopped = false;
    const openBlockFile: WriteTargets["blockFiles"]["openBlockFile"] = async (...how) => {
      const blockFile = await targets.blockFiles.openBlockFile(...how);
      const write = blockFile.write.bind(blockFile);
      blockFile.write = (...batch) => (isStopped ? new Promise(() => undefined) : write(...batch));
      return blockFile;
    };
    const writer = new InodeWriter({ ...targets, clock, blockFiles: { openBlockFile } }, status);
    const isTaken = async () => {
      const writing = writer.write(undefined, chunk).then(() => true);
      const [answer] = await Promise.all([Promise.race([writing, turns()]), turns()]);
      return answer === true;
    };
    for (let i = 0; i < before; i++) assert(await isTaken());
    clock.advance(agoMs);
    isStopped = true;
    let count = 0;
    while (await isTaken()) count++;
    writer.abandon();
    return count;
  }

  it("buffers little, so that it can commit in time if its lease is recalled", async () => {
    assert.equal(await takenAfter(0, 0), 8);
    assert.equal(await takenAfter(15, 200), 8);
  });

  it("buffers as much as the workers recently accepted, to absorb a short pause", async () => {
    assert.equal(await takenAfter(15, 100), 15);
  });

  it("buffers at most 32 MiB at any throughput, even if a commit starts meanwhile [slow]", async () => {
    assert.equal(await takenAfter(30, 0), 32);
    assert.equal(await takenAfter(48, 0), 32);
  });

  it("lets a fast writer commit less often, and buffer what a commit's pause holds up", () => {
    const [clock, MiB] = [new ManualClock(), 1024 * 1024];
    const flow = new WriteFlowControl(clock);
    const limits = () => [flow.wantedBytes / MiB, flow.pausedLimitBytes / MiB];
    flow.taken(400 * MiB);
    clock.advance(100);
    assert.deepEqual(limits(), [600, 200]);
    clock.advance(100);
    assert.deepEqual(limits(), [64, 32]);
  });
});
