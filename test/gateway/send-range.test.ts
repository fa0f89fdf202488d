import assert from "node:assert/strict";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { open, rm, writeFile } from "node:fs/promises";
import { createServer, type ServerResponse } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import type { FileHandle } from "../../src/client/file-system.ts";
import { ReadPlan } from "../../src/client/executor/read-plan.ts";
import { write } from "../../src/gateway/exchange.ts";
import { inPlaceSender } from "../../src/gateway/send-in-place.ts";
import { sendRange } from "../../src/gateway/send-range.ts";
import { sleep } from "../../src/lib/clock.ts";

const MiB = 1024 * 1024;

function pieceOf(descriptor: number, position: number, length: number) {
  return { descriptor, inMemory: true, position, length, from: 0, to: length, crcs: undefined };
}

const source = {
  isCold: false,
  load: async () => false,
  onRead: () => undefined,
  onFault: async () => undefined,
  release: () => undefined,
};

describe("sendRange", () => {
  it("sends data of a local tier in place, in order with the rest, to a slow client too", async () => {
    const content = randomBytes(24 * MiB);
    const path = join(tmpdir(), `send-range-${randomUUID()}`);
    await writeFile(path, content);
    const tierFile = await open(path);
    await rm(path);
    let copiedBytes = 0;
    const file: Pick<FileHandle, "readInto" | "plan"> = {
      readInto: async (target, offset) => {
        copiedBytes += target.length;
        return content.copy(target, 0, offset);
      },
      plan: async ({ offset, length }) => {
        if (offset >= 9 * MiB && offset < 11 * MiB) return undefined;
        const plan = new ReadPlan();
        plan.addStored(pieceOf(tierFile.fd, offset, length), source);
        const fill = plan.fill.bind(plan);
        plan.fill = (target) => {
          copiedBytes += length;
          return fill(target);
        };
        return plan;
      },
    };
    const range = { offset: MiB - 12_345, length: 23 * MiB };
    const server = createServer((_, response) => {
      const writeHead = () => Boolean(response.writeHead(200, { "content-length": range.length }));
      void sendRange(response, file as FileHandle, range, writeHead);
    });
    try {
      await once(server.listen(0, "127.0.0.1"), "listening");
      const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
      // The second response waits for its turn at the socket, which is full when reading starts.
      const request = "GET / HTTP/1.1\r\nhost: a\r\n";
      socket.write(`${request}\r\n${request}connection: close\r\n\r\n`);
      await sleep(100);
      let rest = Buffer.concat(await socket.toArray());
      for (let responses = 0; responses < 2; responses++) {
        rest = rest.subarray(rest.indexOf("\r\n\r\n") + 4);
        const expected = content.subarray(range.offset, range.offset + range.length);
        assert.ok(rest.subarray(0, range.length).equals(expected));
        rest = rest.subarray(range.length);
      }
      assert.equal(rest.length, 0);
      assert.ok(copiedBytes <= 8 * MiB, `copied ${copiedBytes} bytes`);
    } finally {
      server.close().closeAllConnections();
      await tierFile.close();
    }
  });

  it("counts data that is sent in place as progress, which defers the idle timeout", async () => {
    const tierFile = await open(fileURLToPath(import.meta.url));
    const server = createServer();
    await once(server.listen(0, "127.0.0.1"), "listening");
    const socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
    try {
      socket.write("GET / HTTP/1.1\r\nhost: a\r\n\r\n");
      const [, response] = (await once(server, "request")) as [unknown, ServerResponse];
      await write(response.writeHead(200, { "content-length": 10 }), Buffer.alloc(1));
      const send = await inPlaceSender(response);
      // Timers fire in the order of their deadlines, so the timeout comes first unless renewed.
      response.setTimeout(20);
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30);
      const nextTimer = sleep(1);
      assert.deepEqual(send!(pieceOf(tierFile.fd, 1, 8)), []);
      await nextTimer;
      assert.equal(response.req.socket.destroyed, false);
    } finally {
      socket.destroy();
      server.close().closeAllConnections();
      await tierFile.close();
    }
  });
});
