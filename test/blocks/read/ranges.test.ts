import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { setImmediate as nextTurn } from "node:timers/promises";
import { createBlockClient } from "../../../src/blocks/client.ts";
import { CreditPool } from "../../../src/blocks/flow-control/credit.ts";
import { decodeMessage } from "../../../src/blocks/messages.ts";
import { BlockConnection } from "../../../src/blocks/nats-connection/connection.ts";
import { maxRequestBytes } from "../../../src/blocks/read/limits.ts";
import { ReadServer } from "../../../src/blocks/read/serve-read.ts";
import { readRange } from "../../../src/blocks/read/whole-range.ts";
import { serveBlocks } from "../../../src/blocks/server.ts";
import { ServerStream } from "../../../src/blocks/server-stream.ts";
import { type BlockRead, type BlockService, maxProbeBytes } from "../../../src/blocks/types.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import type { BlockToken } from "../../../src/security/block-tokens.ts";
import { poolOf } from "../../support/block-connection.ts";
import { startNatsServer, type TestNatsServer } from "../../support/servers/nats-server.ts";
import { blockFileOf } from "../../worker/tools.ts";
import { MemoryBlockService } from "../memory-service.ts";

const [KiB, MiB] = [2 ** 10, 2 ** 20];
const clusterName = "test";
const worker = 1 as WorkerId;
const content = randomBytes(MiB);

const many = <T>(length: number, each: (index: number) => T) =>
  Array.from({ length }, (_, index) => each(index));

function rangeOf(offset: number, length: number, more: Partial<BlockRead> = {}): BlockRead {
  return {
    blockFile: blockFileOf(1),
    blockIndex: 0,
    blockLength: MiB,
    offset,
    length,
    cache: false,
    ...more,
  };
}

describe("a request for ranges", function () {
  this.timeout(60_000);
  const opened: { close(): Promise<void> }[] = [];
  let nats: TestNatsServer;

  before(async () => (nats = await startNatsServer()));
  after(() => nats.stop());
  afterEach(async () => {
    for (const each of opened.splice(0).reverse()) await each.close();
  });

  /** `before` runs for each range at the worker. */
  async function start(before: (range: BlockRead) => unknown = () => {}, credit?: CreditPool) {
    const stored = new MemoryBlockService();
    stored.put(blockFileOf(1), content);
    const service: BlockService = {
      openBlockFile: () => assert.fail("not written"),
      async *read(range, signal, demand) {
        await before(range);
        if (range.keep === undefined) yield* stored.read(range, signal, demand);
      },
    };
    const [peers, pool] = [poolOf(() => nats), poolOf(() => nats, { credit })];
    const connection = await peers.connect(worker, 10_000);
    const client = createBlockClient(pool, { clusterName, logger });
    const server = serveBlocks(connection, { clusterName, worker, service, peers, logger });
    opened.push(peers, server, pool, client);
    const counts: Record<string, number> = {};
    connection.subscribe(">", ({ data }) => {
      const { kind } = decodeMessage(data).header;
      if (kind !== "alive") counts[kind] = (counts[kind] ?? 0) + 1;
    });
    await connection.subscribed(10_000);
    const messages = () => connection.subscribed(10_000).then(() => counts);
    const check = async (range: BlockRead, signal?: AbortSignal) => {
      const bytes = await readRange(client, worker, range, { signal });
      assert.ok(bytes.equals(content.subarray(range.offset, range.offset + range.length)));
    };
    return { client, pool, check, messages };
  }

  it("takes one message each way for one short range", async () => {
    const { check, messages } = await start();
    await check(rangeOf(77, 4 * KiB));
    assert.deepEqual(await messages(), { read: 1, data: 1 });
  });

  it("carries concurrent short ranges together, each with its own token", async () => {
    const seen = new Map<number, string | undefined>();
    const { check, messages } = await start(({ offset, token }) =>
      seen.set(offset, token?.signature),
    );
    const tokenOf = (index: number): BlockToken => ({
      mode: "read",
      owner: "a",
      grants: [],
      issuedAtMs: 0,
      expiresAtMs: 1,
      signature: `${index}`,
    });
    await Promise.all(many(20, (i) => check(rangeOf(i, 4 * KiB, { token: tokenOf(i) }))));
    assert.deepEqual(await messages(), { read: 1, data: 1 });
    assert.deepEqual(
      [...seen],
      many(20, (i) => [i, `${i}`]),
    );
  });

  it("is divided where it would exceed a limit", async () => {
    const { check, messages } = await start();
    await Promise.all(many(300, (i) => check(rangeOf(i, i % 7))));
    assert.equal((await messages())["read"], 3);
    await Promise.all(many(40, (i) => check(rangeOf(i, 200 * KiB))));
    assert.equal((await messages())["read"], 3 + 2);
    const ufs = { mountId: 1, path: "é".repeat(2000), fingerprint: "a", blockOffset: 0 };
    await Promise.all(many(100, (i) => check(rangeOf(i, 1, { ufs } as Partial<BlockRead>))));
  });

  it("answers each range by itself, while another is slow, fails or is redirected", async () => {
    const slow = Promise.withResolvers<undefined>();
    const { check } = await start(({ offset }) => {
      if (offset === 1) throw new WeirError("NotFound", "it is gone");
      if (offset === 2) throw new WeirError("Busy", "it is hot", { redirectTo: 7 as WorkerId });
      return offset === 0 && slow.promise;
    });
    const [first, gone, hot, last] = many(4, (i) => check(rangeOf(i, 100 * KiB)));
    await Promise.all([
      assert.rejects(gone!, { code: "NotFound" }),
      assert.rejects(hot!, { redirectTo: 7 }),
      last,
    ]);
    slow.resolve(undefined);
    await first;
  });

  it("continues for the others after one caller cancels or stalls, with little credit", async () => {
    const cancel = new AbortController();
    const credit = new CreditPool({ streams: 1, totalBytes: 64 * KiB });
    const { client, pool, check, messages } = await start(() => cancel.abort(), credit);
    const stalled = client.read(worker, rangeOf(0, 200 * KiB), {})[Symbol.asyncIterator]();
    await Promise.all([
      stalled.next(),
      assert.rejects(check(rangeOf(1, 200 * KiB), cancel.signal), { name: "AbortError" }),
      ...many(5, (i) => check(rangeOf(i, 200 * KiB))),
    ]);
    assert.equal((await messages())["read"], 1);
    assert.equal(pool.credit.heldBytes, 0);
    await stalled.return!();
  });

  it("sends no bytes for hints, and reports those that are declined", async () => {
    const { client, messages } = await start(({ offset }) => {
      if (offset === 1) throw new WeirError("NoSpace", "it is full");
    });
    const hint = (i: number) => readRange(client, worker, rangeOf(i, MiB / 2, { keep: "hint" }));
    const [kept] = await Promise.all([hint(0), assert.rejects(hint(1), { code: "NoSpace" })]);
    assert.equal(kept.length, 0);
    assert.deepEqual(await messages(), { read: 1, data: 1, error: 1 });
  });

  describe("at the worker", () => {
    const turn = () => () => undefined;
    const serverOf = (read: BlockService["read"]) =>
      new ReadServer({
        service: { read },
        fairBytes: () => MiB,
        isShared: () => false,
        memoryBytes: 256 * MiB,
      });
    const failing = () =>
      serverOf(async function* () {
        yield await sleep(1).then(() => Promise.reject(new Error("cancelled")));
      });
    const request = (ranges: BlockRead[], user: string, connection: object = { send() {} }) => {
      const stream = new ServerStream(connection as BlockConnection, "inbox", () => {});
      opened.push({ close: async () => stream.end() });
      return { ranges, credit: maxRequestBytes, stream, turn, user };
    };

    it("is refused beyond its limits", async () => {
      const loads = many(5, () => rangeOf(0, 8 * MiB, { keep: "load" }));
      for (const ranges of [
        [],
        many(129, () => rangeOf(0, 1)),
        many(5, () => rangeOf(0, MiB)),
        loads,
      ])
        await assert.rejects(failing().serve(request(ranges, "a")), { code: "InvalidArgument" });
    });

    it("has limited memory per user and in all, which is returned after failures", async () => {
      const server = failing();
      const ranges = many(2, () => rangeOf(0, maxRequestBytes / 2));
      const acceptedOf = async (user: string) => {
        const send = () => server.serve(request(ranges, user)).catch((error: unknown) => error);
        return (await Promise.all(many(40, send))).filter((each) => !hasCode(each, "Busy")).length;
      };
      for (let round = 0; round < 2; round++)
        assert.deepEqual(await Promise.all(["a", "b", "c"].map(acceptedOf)), [31, 31, 1]);
    });

    it("holds its stream while NATS takes no replies, so that limits on streams bound them", async () => {
      const own = await startNatsServer();
      const server = { url: own.url, name: "test" };
      const connection = new BlockConnection({ server, name: "test", logger });
      opened.push(connection, { close: () => own.stop() });
      await connection.ready(20_000);
      own.pause();
      const reads = serverOf(async function* () {
        yield content.subarray(0, maxProbeBytes);
      });
      // This is far more than the socket buffers can hold.
      const count = 2000;
      let ended = 0;
      for (let i = 0; i < count; i++) {
        void reads.serve(request([rangeOf(0, maxProbeBytes)], "a", connection)).then(() => ended++);
        await nextTurn();
      }
      assert.ok(ended < count / 2, `${ended} have ended`);
    });
  });
});
