import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { type FileHandle, open, readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { WritableTierFile } from "../../../src/client/short-circuit/tier-file.ts";
import { ColocatedWorker } from "../../../src/client/short-circuit/colocated-workers.ts";
import { DiskCalls } from "../../../src/lib/os/disk-calls.ts";
import type { RpcClient } from "../../../src/rpc/tcp/client.ts";
import { withTempDir } from "../../support/temp-dir.ts";

describe("a tier file written directly by a client", () => {
  it("has the correct content despite short writes", () =>
    withTempDir(async (directory) => {
      const path = join(directory, "blockFile");
      const made = await open(path, "w");
      const handles = Object.getPrototypeOf(made) as FileHandle;
      await made.close();
      const calls = new DiskCalls(directory, { callMs: 30_000, maxAtOnce: 1 });
      const shared = new ColocatedWorker({} as RpcClient, [
        { path: directory, inMemory: false, calls },
      ]);
      const file = await WritableTierFile.open(shared, { path, fileId: (await stat(path)).ino });
      // Chunks end before, at and after the boundary of a short write.
      const chunks = [3, 4, 20, 1, 9].map((length) => randomBytes(length));
      const writev = Reflect.get(handles, "writev");
      handles.writev = function (this: FileHandle, pieces: Uint8Array[], position?: number) {
        return writev.call(this, [Buffer.concat(pieces).subarray(0, 7)], position);
      } as FileHandle["writev"];
      try {
        await file.write({ position: 2, chunks });
      } finally {
        handles.writev = writev;
        await file.close();
      }
      assert.deepEqual(await readFile(path), Buffer.concat([Buffer.alloc(2), ...chunks]));
    }));
});
