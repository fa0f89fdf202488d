import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { fileURLToPath } from "node:url";
import type { FileHandle } from "../../src/client/file-system.ts";
import { sendRange } from "../../src/gateway/send-range.ts";
import { DiskCalls, defaultDiskLimits } from "../../src/lib/os/disk-calls.ts";
import { openGuarded } from "../../src/lib/os/guarded-file.ts";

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
      void sendRange(response, { readInto } as FileHandle, range, () => true);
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
