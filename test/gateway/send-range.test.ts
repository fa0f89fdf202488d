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
import { write } from "../../src/gateway/exchange.ts";
import { sendInPlace } from "../../src/gateway/send-in-place.ts";
import { sendRange } from "../../src/gateway/send-range.ts";
import { sleep } from "../../src/lib/clock.ts";
import { unitBytes } from "../../src/lib/codec/chunk-checksums.ts";
import { DiskCalls, defaultDiskLimits } from "../../src/lib/os/disk-calls.ts";
import { openGuarded } from "../../src/lib/os/guarded-file.ts";

const MiB = 1024 * 1024;

/** Once `isHung` is set, abandons every call as soon as it has started. */
class HangingDisk extends DiskCalls {
  isHung = false;

  override get hangs(): boolean {
    return this.isHung;
  }

  override run<T>(call: () => Promise<T>): Promise<T> {
    const result = call();
    return this.isHung ? Promise.reject(new Error("timed out")) : result;
  }
}

describe("sendRange", () => {
  it("sends data of a local tier in place, in order with the rest, to a slow client too", async () => {
    const content = randomBytes(24 * MiB);
    const path = join(tmpdir(), `send-range-${randomUUID()}`);
    await writeFile(path, content);
    const tierFile = await open(path);
    await rm(path);
    let copiedBytes = 0;
    const file: Pick<FileHandle, "readInto" | "readInPlace"> = {
      readInto: async (target, offset) => {
        copiedBytes += target.length;
        return content.copy(target, 0, offset);
      },
      readInPlace: ({ offset: position, length }, take) =>
        length >= unitBytes &&
        (position < 9 * MiB || position >= 11 * MiB) &&
        take({ descriptor: tierFile.fd, position, length }),
    };
    // The first aligned chunk is so short that a disk tier refuses it.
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
      let nextTimer: Promise<void> | undefined;
      const file: Pick<FileHandle, "readInPlace"> = {
        readInPlace: ({ offset: position, length }, take) => {
          // Timers fire in the order of their deadlines, so the timeout comes first unless renewed.
          response.setTimeout(20);
          Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 30);
          nextTimer = sleep(1);
          return take({ descriptor: tierFile.fd, position, length });
        },
      };
      const range = { offset: 1, length: 8, chunkBytes: MiB };
      assert.equal(await sendInPlace(response, file as FileHandle, range), 8);
      await nextTimer;
      assert.equal(response.req.socket.destroyed, false);
    } finally {
      socket.destroy();
      server.close().closeAllConnections();
      await tierFile.close();
    }
  });

  it("neither sends nor reuses a buffer that a timed-out disk read may still fill", async () => {
    const disk = new HangingDisk("disk", defaultDiskLimits);
    const local = await openGuarded(disk, fileURLToPath(import.meta.url), "r");
    disk.isHung = true;
    const buffers: ArrayBufferLike[] = [];
    const readInto: FileHandle["readInto"] = async (target) => {
      target.fill(buffers.length === 0 ? 1 : 2);
      if (buffers.push(target.buffer) === 1) await assert.rejects(local.read(target, 0, 1, 0));
      return target.length;
    };
    const range = { offset: 0, length: 16 * 1024 * 1024 };
    const server = createServer((_, response) => {
      void sendRange(
        response,
        { readInto, readInPlace: () => false } as unknown as FileHandle,
        range,
        () => true,
      );
    });
    try {
      await once(server.listen(0, "127.0.0.1"), "listening");
      for (let round = 0; round < 2; round++) {
        const response = await fetch(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
        assert.ok(Buffer.from(await response.arrayBuffer()).equals(Buffer.alloc(range.length, 2)));
      }
      assert.equal(buffers.lastIndexOf(buffers[0]!), 0);
    } finally {
      server.close().closeAllConnections();
      await local.close();
    }
  });
});
