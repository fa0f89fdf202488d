/** Runs real reader threads. A socket that keeps the bounds of messages stands in for /dev/fuse. */
import assert from "node:assert/strict";
import { closeSync, writeSync } from "node:fs";
import { setImmediate as nextTurn } from "node:timers/promises";
import { Device } from "../../../../src/fuse/kernel/device.ts";
import { Readers } from "../../../../src/fuse/kernel/intake/readers.ts";
import { inHeader, opcode } from "../../../../src/fuse/kernel/protocol/structures.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { recycle } from "../../../../src/lib/memory/buffer-pool.ts";
import { loadCLibrary } from "../../../../src/lib/os/libc.ts";
import { eventually } from "../../../support/eventually.ts";

const writeBytes = 100_000;
const [unixFamily, packetsWithoutBlocking] = [1, 5 | 0o4000];

describe("the readers of /dev/fuse [needs: fuse]", function () {
  this.timeout(120_000);
  let device: Device;
  let readers: Readers;
  let kernel: number;
  let sent: number;
  let received: number[];
  let readByMain: number;
  let gone: PromiseWithResolvers<void>;

  beforeEach(async () => {
    const library = await loadCLibrary();
    const ends = new Int32Array(2);
    library.declare("int socketpair(int, int, int, void *)")(
      unixFamily,
      packetsWithoutBlocking,
      0,
      ends,
    );
    [kernel, sent, received, readByMain, gone] = [ends[0]!, 0, [], 0, Promise.withResolvers()];
    device = new Device(undefined, ends[1]);
    const onRequest = (message: Buffer) => {
      const unique = message.readUInt32LE(inHeader.unique);
      received.push(message.at(-1) === unique % 256 ? unique / 2 : NaN);
      if (message.length === writeBytes) recycle(message);
    };
    const nothing = () => undefined;
    readers = new Readers({
      device,
      library,
      maxThreads: 2,
      logger: silentLogger,
      server: { onRequest, onGone: gone.resolve, mark: () => 0 },
      fastPath: { memory: undefined, onChange: nothing, allowUpTo: nothing, account: nothing },
    });
    device.listen({
      onRequest: (message) => {
        readByMain++;
        readers.onRequest(message);
      },
      onClosing: () => readers.onClosing(),
      onGone: () => readers.onGone(),
    });
  });
  afterEach(async () => {
    device.close();
    await gone.promise;
    assert.equal(readers.count, 0);
    await readers.pool.close();
    closeSync(kernel);
  });

  async function send(operation: number, count = 1): Promise<void> {
    const message = Buffer.alloc(operation === opcode.write ? writeBytes : 64);
    for (const last = sent + count; sent < last;) {
      message.fill(2 * (sent + 1), inHeader.bytes).writeUInt32LE(message.length, inHeader.length);
      message.writeUInt32LE(operation, inHeader.opcode);
      message.writeUInt32LE(2 * (sent + 1), inHeader.unique);
      try {
        writeSync(kernel, message);
        sent++;
      } catch {
        await nextTurn();
      }
    }
  }

  async function assertAllReceived(): Promise<void> {
    await eventually("all requests", () => received.length >= sent);
    assert.deepEqual(
      received,
      Array.from({ length: sent }, (_, i) => i + 1),
    );
  }

  async function writeUntilThreadsRead(): Promise<void> {
    await eventually("a reader thread", async () => {
      await send(opcode.write, 200);
      return readers.count > 0;
    });
  }

  it("leave small requests to the main thread", async () => {
    await send(opcode.getattr, 2000);
    await assertAllReceived();
    assert.deepEqual([readByMain, readers.pool.threads.size], [sent, 0]);
  });

  it("take over large writes in their order, and give the device back when these end", async () => {
    // A stalled machine can make the threads return at any time, so one clean round is enough.
    await eventually("writes that the main thread does not read", async () => {
      await writeUntilThreadsRead();
      const before = readByMain;
      await send(opcode.write, 200);
      return readByMain === before;
    });
    await send(opcode.getattr, 2000);
    await assertAllReceived();
    await eventually("the main thread's turn", () => readers.count === 0);
    const before = readByMain;
    await send(opcode.getattr, 10);
    await assertAllReceived();
    assert.equal(readByMain, before + 10);
  });

  it("lose and repeat no request when their threads are killed", async () => {
    await writeUntilThreadsRead();
    const sending = send(opcode.write, 500);
    await readers.pool.restart();
    await sending;
    await assertAllReceived();
  });

  it("deliver what they have read before a pause ends, and nothing during it", async () => {
    await writeUntilThreadsRead();
    await assertAllReceived();
    await readers.pause();
    assert.equal(readers.count, 0);
    await send(opcode.getattr, 3);
    for (let turn = 0; turn < 10; turn++) await nextTurn();
    assert.equal(received.length, sent - 3);
    readers.resume();
    await assertAllReceived();
  });
});
