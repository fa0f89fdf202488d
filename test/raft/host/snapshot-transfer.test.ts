import assert from "node:assert/strict";
import { readFile, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import * as fc from "fast-check";
import type { Clock } from "../../../src/lib/clock.ts";
import { type ErrorCode, WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Driver } from "../../../src/raft/host/driver.ts";
import { FramedSocket } from "../../../src/raft/host/network/framed-socket.ts";
import type { SnapshotMachine } from "../../../src/raft/host/snapshot-transfer/protocol.ts";
import type { HeldSnapshot } from "../../../src/raft/host/node-options.ts";
import { SnapshotReceiver } from "../../../src/raft/host/snapshot-transfer/receiver.ts";
import { SnapshotSender } from "../../../src/raft/host/snapshot-transfer/sender.ts";
import type { Transport } from "../../../src/raft/host/network/transport.ts";
import { zeroIndex } from "../../../src/raft/types.ts";
import { eventually } from "../../support/eventually.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { wire, type WireFault } from "../support/wire.ts";

/** Events and faults before and during one transfer. */
interface Attempt {
  /** The state moves on. */
  readonly isNewer: boolean;
  readonly restarts: "nobody" | "sender" | "receiver";
  /** Both sides have timed out and discarded the partial transfer. */
  readonly isLate: boolean;
  /** A byte of what the receiver has spooled changes on its disk. */
  readonly rotsAt: number | undefined;
  readonly fault: WireFault | undefined;
  /** The chunk size, which should stay the same for one snapshot. */
  readonly chunkBytes: number;
}

const usualChunkBytes = 40;
const attempt: fc.Arbitrary<Attempt> = fc.record({
  isNewer: fc.boolean(),
  restarts: fc.constantFrom("nobody", "nobody", "nobody", "sender", "receiver"),
  isLate: fc.integer({ min: 0, max: 5 }).map((drawn) => drawn === 5),
  rotsAt: fc.oneof(
    { weight: 3, arbitrary: fc.constant(undefined) },
    { weight: 1, arbitrary: fc.nat(400) },
  ),
  fault: fc.option(
    fc.record({
      kind: fc.constantFrom("cut", "cut", "hang", "flip"),
      way: fc.constantFrom("there", "there", "there", "back"),
      afterBytes: fc.nat(600),
    }),
    { freq: 5, nil: undefined },
  ),
  chunkBytes: fc.constantFrom(usualChunkBytes, usualChunkBytes, usualChunkBytes, 25),
});
const refusals = fc.constantFrom<ErrorCode | undefined>(
  undefined,
  undefined,
  "Corrupt",
  "Unavailable",
);
const clean: Attempt = {
  isNewer: false,
  restarts: "nobody",
  isLate: false,
  rotsAt: undefined,
  fault: undefined,
  chunkBytes: usualChunkBytes,
};

/** The state at an index: no two have a piece in common. */
function stateAt(index: number, isFiles = false): Buffer {
  return Buffer.from(`${index}${isFiles ? "/" : " "}`.repeat(100));
}

class Transfers {
  /** The sender's applied index. */
  index = 10;
  /** The receiver's applied index. */
  appliedIndex = 0;
  /** Snapshots that are held. */
  held = 0;
  attempt = clean;
  /** The time that passes before each attempt. */
  stepMs = 60_000;
  connections = 0;
  #nowMs = 0;
  /** Why the receiver cannot install files. */
  refusal: ErrorCode | undefined;
  /** The formats of the attempted installs, in order. */
  readonly forms: ("files" | "rows")[] = [];
  readonly #directory: string;
  readonly #timers = new Set<() => void>();
  #sender: SnapshotSender;
  #receiver: SnapshotReceiver;
  #whenOver: () => void = () => undefined;

  constructor(directory: string) {
    this.#directory = directory;
    this.#sender = this.#makeSender();
    this.#receiver = this.#makeReceiver();
  }

  async run(attempt: Attempt): Promise<void> {
    this.attempt = attempt;
    this.#nowMs += this.stepMs;
    if (attempt.isNewer) this.index += 10;
    if (attempt.restarts === "sender") {
      await this.#sender.stop();
      this.#sender = this.#makeSender();
    }
    if (attempt.restarts === "receiver") {
      await this.#receiver.stop();
      await writeFile(this.#spoolPath, "left by who was killed");
      this.#receiver = this.#makeReceiver();
      await SnapshotReceiver.clear(dirname(this.#spoolPath));
    }
    if (attempt.isLate) for (const fire of [...this.#timers]) fire();
    if (attempt.rotsAt !== undefined) await this.#rot(attempt.rotsAt);
    const over = new Promise<void>((resolve) => {
      this.#whenOver = resolve;
    });
    this.#sender.send("b");
    // A second call changes nothing while the first is at work.
    this.#sender.send("b");
    // A corrupt length makes the peer wait for bytes that never arrive.
    if (attempt.fault === undefined || attempt.fault.kind === "cut") await over;
    else await this.#givenUp(over);
  }

  spooled(): Promise<Buffer> {
    return readFile(this.#spoolPath).catch(() => Buffer.alloc(0));
  }

  async stopReceiver(): Promise<void> {
    await this.#receiver.stop();
  }

  async stop(): Promise<void> {
    await this.#sender.stop();
    await this.#receiver.stop();
  }

  /** Restarts the sender to simulate the timeout of a hung connection. */
  async #givenUp(over: Promise<void>): Promise<void> {
    for (let turn = 0; turn < 50; turn++) {
      await new Promise((resolve) => {
        setImmediate(resolve);
      });
    }
    await Promise.race([over, this.#sender.stop()]);
    await this.#sender.stop();
    this.#sender = this.#makeSender();
  }

  get #spoolPath(): string {
    return join(this.#directory, "snapshot.part");
  }

  async #rot(at: number): Promise<void> {
    const bytes = await this.spooled();
    if (bytes.length === 0) return;
    bytes[at % bytes.length] = bytes[at % bytes.length]! ^ 4;
    // It may be gone meanwhile.
    await writeFile(this.#spoolPath, bytes, { flag: "r+" }).catch(() => undefined);
  }

  get #clock(): Clock {
    return {
      monotonicMs: () => this.#nowMs,
      wallMs: () => 0,
      after: (_delayMs, callback) => {
        const fire = () => {
          this.#timers.delete(fire);
          callback();
        };
        this.#timers.add(fire);
        return () => this.#timers.delete(fire);
      },
    };
  }

  #makeSender(): SnapshotSender {
    const connect: Transport["connect"] = () => {
      const { fault } = this.attempt;
      this.connections++;
      const [near, far] = wire(fault);
      this.#receiver.receive(new FramedSocket(far), "a");
      return Promise.resolve({
        socket: new FramedSocket(near),
        accepted: {},
      } as Awaited<ReturnType<Transport["connect"]>>);
    };
    return new SnapshotSender({
      take: () => Promise.resolve(this.#take()),
      transport: { peerOf: (id: string) => ({ id }), connect } as unknown as Transport,
      clock: this.#clock,
      logger: silentLogger,
      term: () => 1,
      matchOf: () => undefined,
      baseIndex: () => zeroIndex,
      lastIndex: () => zeroIndex,
      overflow: {
        follows: () => false,
        isFilling: false,
        appendsAfter: () => assert.fail("there is none"),
      },
      self: "a",
      onOver: () => this.#whenOver(),
    });
  }

  #take(): HeldSnapshot {
    const { index } = this;
    const chunkBytes = () => this.attempt.chunkBytes;
    this.held++;
    async function* chunksOf(state: Buffer) {
      const size = chunkBytes();
      for (let at = 0; at < state.length; at += size) yield state.subarray(at, at + size);
    }
    return {
      meta: { index, term: 1 },
      chunks: () => chunksOf(stateAt(index)),
      files: () => chunksOf(stateAt(index, true)),
      close: () => {
        this.held--;
        return Promise.resolve();
      },
    };
  }

  #makeReceiver(): SnapshotReceiver {
    const appliedIndex = () => this.appliedIndex;
    const machine: SnapshotMachine = {
      get appliedIndex() {
        return appliedIndex();
      },
      snapshot: () => Promise.reject(new Error("not asked for")),
      install: async ({ index, isFiles }, chunks) => {
        const pieces: Uint8Array[] = [];
        for await (const chunk of chunks) pieces.push(chunk);
        this.forms.push(isFiles === true ? "files" : "rows");
        if (isFiles === true && this.refusal) throw new WeirError(this.refusal, "Cannot");
        assert.equal(Buffer.concat(pieces).toString(), stateAt(index, isFiles).toString());
        assert.ok(index > this.appliedIndex);
        this.appliedIndex = index;
      },
      configuration: () => undefined,
    };
    const driver = {
      core: { term: 1 },
      betweenApplies: (work: () => Promise<void>) => void work(),
      step: (input: { readonly index: number }) => {
        assert.ok(input.index <= this.appliedIndex, "tells of a state that is not there");
      },
    };
    return new SnapshotReceiver({
      machine,
      directory: this.#directory,
      driver: driver as unknown as Driver,
      clock: this.#clock,
      logger: silentLogger,
      onFatal: (error) => {
        this.failure = error;
      },
    });
  }

  /** An error that would have been fatal to the receiver. */
  failure: unknown;
}

describe("a snapshot's transfer", function () {
  this.timeout(60_000);

  it("is atomic under disconnects, corruption and restarts, and completes once they stop [slow]", async () => {
    await fc.assert(
      fc.property(fc.array(attempt, { maxLength: 8 }), refusals, (attempts, refusal) =>
        withTempDir(async (directory) => {
          const transfers = new Transfers(directory);
          transfers.refusal = refusal;
          try {
            for (const each of attempts) await transfers.run(each);
            for (let i = 0; i < 5; i++) await transfers.run(clean);
            assert.equal(transfers.failure, undefined);
            assert.equal(transfers.appliedIndex, transfers.index);
          } finally {
            await transfers.stop();
          }
          assert.equal(transfers.held, 0);
        }),
      ),
      { numRuns: 150, endOnFailure: true },
    );
  });

  it("backs off while the receiver cannot keep what it has received", () =>
    withTempDir(async (directory) => {
      const transfers = new Transfers(directory);
      transfers.stepMs = 1000;
      const fault = { kind: "cut", way: "there", afterBytes: 200 } as const;
      for (let i = 0; i < 40; i++) await transfers.run({ ...clean, fault, restarts: "receiver" });
      assert.equal(transfers.connections, 8);
      transfers.stepMs = 60_000;
      await transfers.run(clean);
      assert.equal(transfers.appliedIndex, transfers.index);
      await transfers.stop();
    }));

  it("falls back to rows once when the receiver finds the files corrupt", () =>
    withTempDir(async (directory) => {
      const transfers = new Transfers(directory);
      transfers.refusal = "Corrupt";
      await transfers.run(clean);
      assert.deepEqual(
        [transfers.appliedIndex, transfers.failure, transfers.held],
        [0, undefined, 0],
      );
      await transfers.run(clean);
      assert.equal(transfers.appliedIndex, transfers.index);
      transfers.refusal = undefined;
      await transfers.run({ ...clean, isNewer: true });
      await transfers.stop();
      assert.deepEqual(transfers.forms, ["files", "rows", "files"]);
    }));

  it("restarts when the receiver's spool file is corrupt", async () => {
    for (const rotsAt of [0, 7, 8, 50, 100]) {
      await withTempDir(async (directory) => {
        const transfers = new Transfers(directory);
        try {
          await transfers.run({ ...clean, fault: { kind: "cut", way: "there", afterBytes: 300 } });
          // The sender can notice the cut before the receiver has written anything.
          await eventually("the spool file", async () => (await transfers.spooled()).length > 0);
          await transfers.run({ ...clean, rotsAt });
          assert.equal(transfers.appliedIndex, 0);
          await transfers.run(clean);
          assert.equal(transfers.appliedIndex, transfers.index);
        } finally {
          await transfers.stop();
        }
      });
    }
  });

  it("ends whenever the node stops, even between receiving and installing", async () => {
    for (let turns = 0; turns < 60; turns++) {
      await withTempDir(async (directory) => {
        const transfers = new Transfers(directory);
        const over = transfers.run(clean);
        for (let turn = 0; turn < turns; turn++) {
          await new Promise((resolve) => {
            setImmediate(resolve);
          });
        }
        await transfers.stopReceiver();
        await over;
        await transfers.stop();
      });
    }
  });
});
