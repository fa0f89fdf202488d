import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer, type Server } from "node:net";
import { sleep } from "../../../../src/lib/clock.ts";
import { crc32 } from "../../../../src/lib/codec/crc32.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { encode } from "../../../../src/lib/codec/schema.ts";
import { FramedSocket } from "../../../../src/raft/host/network/framed-socket.ts";
import {
  done,
  end,
  installTimeoutMs,
  keepMs,
  snapshotResume,
} from "../../../../src/raft/host/snapshot-transfer/protocol.ts";
import {
  throttledBytesPerSecond,
  SnapshotSender,
} from "../../../../src/raft/host/snapshot-transfer/sender.ts";
import type { Transport } from "../../../../src/raft/host/network/transport.ts";
import type { Index } from "../../../../src/raft/types.ts";
import { eventually } from "../../../support/eventually.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

const nobody = Number.POSITIVE_INFINITY;

/** A socket that records its read timeouts. */
class WatchedSocket extends FramedSocket {
  readonly waits: number[] = [];

  override next(timeoutMs: number): Promise<Buffer> {
    this.waits.push(timeoutMs);
    return super.next(timeoutMs);
  }
}

describe("raft: sender of snapshots", () => {
  let server: Server;
  let clock: ManualClock;
  let sender: SnapshotSender;
  /** The index of the next snapshot. */
  let applied: number;
  let match: number | undefined;
  let over: number;
  let chunkBytes: number;
  let baseIndex: number;
  /** The overflow has entries after any index, but none are delivered. */
  let hasOverflow: boolean;
  /** The overflow has entries only after this index. */
  let overflowsBehind: number | undefined;
  let lastIndex: number;
  /** The log grows with each chunk. */
  let isBusy: boolean;
  let isFilling: boolean;
  /** What the follower does once it has read the header. */
  let follow: (socket: FramedSocket) => Promise<void>;
  const sockets = new Set<FramedSocket>();
  let own: WatchedSocket;

  beforeEach(async () => {
    clock = new ManualClock();
    applied = 100;
    baseIndex = 0;
    hasOverflow = false;
    overflowsBehind = undefined;
    match = 0;
    over = 0;
    chunkBytes = 1000;
    lastIndex = 100;
    isBusy = isFilling = false;
    server = createServer((raw) => {
      const socket = new FramedSocket(raw);
      sockets.add(socket);
      void socket
        .next(5000)
        .then(() => follow(socket))
        .catch(() => undefined)
        .finally(() => socket.close());
    }).listen(0, "127.0.0.1");
    await once(server, "listening");
    const { port } = server.address() as { port: number };
    const transport: Pick<Transport, "peerOf" | "connect"> = {
      peerOf: () => ({ name: "follower", host: "127.0.0.1", port }),
      connect: async () => {
        const raw = connect(port, "127.0.0.1");
        await once(raw, "connect");
        const accepted = { kind: "accepted", nodeId: "f", clusterId: "c", version: 2 };
        own = new WatchedSocket(raw);
        return { socket: own, accepted } as never;
      },
    };
    sender = new SnapshotSender({
      take: async () => ({
        meta: { index: applied, term: 1 },
        async *chunks() {
          for (let place = 0; place < 4; place++) yield Buffer.alloc(chunkBytes, place);
        },
        close: async () => undefined,
      }),
      transport: transport as Transport,
      clock,
      logger: silentLogger,
      term: () => 1,
      matchOf: () => match as Index | undefined,
      baseIndex: () => baseIndex as Index,
      lastIndex: () => (isBusy ? ++lastIndex : lastIndex) as Index,
      overflow: {
        follows: (index) => hasOverflow || index === overflowsBehind,
        get isFilling() {
          return isFilling;
        },
        async *appendsAfter() {},
      },
      self: "a",
      onOver: () => over++,
    });
  });

  afterEach(async () => {
    await sender.stop();
    for (const socket of sockets) socket.close();
    sockets.clear();
    server.close();
  });

  async function attempt() {
    const before = over;
    sender.send("f");
    await eventually("the end of the attempt", () => over > before);
  }

  async function takeAll(socket: FramedSocket) {
    socket.write([encode(snapshotResume, { chunks: 0, crc: 0 })]);
    while ((await socket.next(5000)).length > 0);
  }

  async function installAll(socket: FramedSocket) {
    await takeAll(socket);
    socket.write([done]);
    await socket.next(5000);
  }

  it("does not hold the log for ever for a follower that breaks every transfer [slow]", async () => {
    follow = async (socket) => {
      await takeAll(socket);
      socket.close();
    };
    const floors: number[] = [];
    for (let minute = 1; minute <= 5; minute++) {
      for (let i = 0; i < 6; i++) {
        await attempt();
        clock.advance(keepMs / 6);
        applied += 10;
      }
      floors.push(sender.floor(nobody));
    }
    for (const [minute, floor] of floors.entries()) {
      // Retention is limited to the stall timeout plus one more attempt.
      assert.ok(floor >= applied - (floors.length - minute + 2) * 60, `${floor} of ${applied}`);
    }
  });

  it("does not hold the overflow for ever for a follower that takes none of it", async () => {
    hasOverflow = true;
    match = 100;
    await attempt();
    clock.advance(keepMs - 1);
    await attempt();
    assert.equal(sender.floor(1000), 100);
    clock.advance(1);
    assert.equal(sender.floor(1000), Number.POSITIVE_INFINITY);
  });

  it("retains nothing for a follower whose entries are gone, so it cannot mask others", async () => {
    follow = installAll;
    match = 100;
    await attempt();
    assert.equal(sender.floor(1000), 100);
    baseIndex = 101;
    assert.equal(sender.floor(1000), Number.POSITIVE_INFINITY);
  });

  it("retains the log after an install until the follower catches up", async () => {
    follow = installAll;
    await attempt();
    // The follower's progress report is still in flight.
    assert.equal(sender.floor(500), 100);
    match = 100;
    assert.equal(sender.floor(500), 100);
    for (let step = 0; step < 10; step++) {
      clock.advance(keepMs / 2);
      match += 30;
      assert.equal(sender.floor(500), match);
    }
    clock.advance(keepMs / 2);
    match = 500;
    assert.equal(sender.floor(500), nobody);
    match = 0;
    assert.equal(sender.floor(500), nobody, "it was told once that it has caught up");
  });

  it("releases the log when the follower stalls or leadership is lost", async () => {
    follow = installAll;
    await attempt();
    assert.equal(sender.floor(500), 100);
    clock.advance(keepMs - 1);
    assert.equal(sender.floor(500), 100);
    clock.advance(1);
    assert.equal(sender.floor(500), nobody);
    await attempt();
    assert.equal(sender.floor(500), 100);
    match = undefined;
    assert.equal(sender.floor(500), nobody);
  });

  it("waits for an installing follower while it sends keepalives", async () => {
    follow = async (socket) => {
      await takeAll(socket);
      for (let beat = 0; beat < 3; beat++) {
        socket.write([end]);
        await sleep(5);
      }
      assert.equal(over, 0);
      socket.write([done]);
      await socket.next(5000);
    };
    await attempt();
    assert.notEqual(sender.floor(500), nobody, "it was not heard to the end");
    // A power loss must be detected within seconds.
    assert.ok(Math.max(...own.waits) <= 30_000, String(own.waits));
  });

  it("scales the install timeout with the snapshot size", async () => {
    chunkBytes = 1024 * 1024;
    follow = async (socket) => {
      await takeAll(socket);
      // The install timeout starts with the follower's first message.
      const waits = own.waits.length;
      socket.write([end]);
      await eventually("the beat to be heard", () => own.waits.length > waits);
      clock.advance(installTimeoutMs(0) + 1000);
      socket.write([end, done]);
      await socket.next(5000);
    };
    await attempt();
    match = applied + 1;
    assert.equal(sender.floor(500), match, "it was given up");
  });

  describe("with concurrent commands", () => {
    let arrived: number;

    beforeEach(() => {
      chunkBytes = throttledBytesPerSecond / 10;
      arrived = 0;
      follow = async (socket) => {
        socket.write([encode(snapshotResume, { chunks: 0, crc: 0 })]);
        while ((await socket.next(5000)).length > 0) arrived++;
        socket.write([done]);
        await socket.next(5000);
      };
    });

    /** Waits until the transfer is idle and returns the amount received. */
    async function settled(): Promise<number> {
      for (let before = -1, quiet = 0; quiet < 20; quiet++) {
        if (arrived !== before) quiet = 0;
        before = arrived;
        await sleep(1);
      }
      return arrived;
    }

    it("obeys the rate limit", async () => {
      isBusy = true;
      sender.send("f");
      for (let chunks = 0; chunks < 4; chunks++) {
        await eventually("a chunk that waits", () => clock.waiting === 1);
        assert.equal(await settled(), chunks);
        clock.advance(99);
        assert.equal(await settled(), chunks);
        clock.advance(1);
      }
      await eventually("the end", () => over === 1);
      assert.equal(arrived, 4);
    });

    it("catches up after a delay with a bounded burst", async () => {
      isBusy = true;
      sender.send("f");
      await eventually("a chunk that waits", () => clock.waiting === 1);
      clock.advance(140);
      await eventually("the next one", () => arrived === 1 && clock.waiting === 1);
      clock.advance(59);
      assert.equal(await settled(), 1);
      clock.advance(10_000);
      await eventually("the one behind it", () => arrived === 2 && clock.waiting === 1);
      clock.advance(49);
      assert.equal(await settled(), 2);
      clock.advance(1);
      await eventually("the last one", () => arrived === 3 && clock.waiting === 1);
    });

    it("does not wait for the chunks that the follower has from an earlier attempt", async () => {
      isBusy = true;
      const crc = crc32(
        Buffer.concat([0, 1, 2, 3].map((place) => Buffer.alloc(chunkBytes, place))),
      );
      follow = async (socket) => {
        socket.write([encode(snapshotResume, { chunks: 4, crc })]);
        await socket.next(5000);
        socket.write([done]);
      };
      await attempt();
    });

    it("is not rate limited when no commands arrive", async () => {
      await attempt();
      assert.equal(arrived, 4);
    });

    it("keeps the rate limit while the log overflow has space", async () => {
      [isBusy, baseIndex, overflowsBehind] = [true, applied + 1, applied];
      sender.send("f");
      await eventually("a chunk that waits", () => clock.waiting === 1);
      assert.equal(await settled(), 0);
    });

    it("lifts the rate limit when the overflow is filling up", async () => {
      [isBusy, baseIndex, overflowsBehind, isFilling] = [true, applied + 1, applied, true];
      await attempt();
      assert.equal(arrived, 4);
    });

    it("lifts the rate limit when compacted entries have no overflow", async () => {
      [isBusy, baseIndex] = [true, applied + 1];
      await attempt();
      assert.equal(arrived, 4);
    });

    it("ends at once when it is stopped", async () => {
      isBusy = true;
      sender.send("f");
      await eventually("a chunk that waits", () => clock.waiting === 1);
      await sender.stop();
    });
  });
});
