import assert from "node:assert/strict";
import type { ReadBatchHeader } from "../../../src/blocks/messages.ts";
import { batchReadServer, maxReadBatchBytes } from "../../../src/blocks/read/read-batch.ts";
import type { ServerStream } from "../../../src/blocks/server-stream.ts";
import type { BlockService } from "../../../src/blocks/types.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";

describe("a worker's memory for batches", () => {
  it("is limited per user and in all, and is returned after failures", async () => {
    const readBatch = () => sleep(1).then(() => Promise.reject(new Error("cancelled")));
    const serve = batchReadServer({ readBatch } as unknown as BlockService);
    const batch = { reads: [{ length: maxReadBatchBytes }] } as unknown as ReadBatchHeader;
    const stream = { startIoTimeout: () => {} } as ServerStream;
    const acceptedOf = async (user: string) => {
      const send = () =>
        serve(batch, stream, () => () => {}, user).catch((error: unknown) => error);
      const errors = await Promise.all(Array.from({ length: 40 }, send));
      return errors.filter((error) => !hasCode(error, "Busy")).length;
    };
    for (let round = 0; round < 2; round++)
      assert.deepEqual(await Promise.all(["a", "b", "c"].map(acceptedOf)), [31, 31, 1]);
  });
});
