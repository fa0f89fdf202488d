import assert from "node:assert/strict";
import { setImmediate } from "node:timers/promises";
import { announce } from "../../../src/client/inodes/announce.ts";
import { FetchQueue } from "../../../src/client/prefetch/queue.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { Piece } from "../../../src/client/read/block-ranges.ts";

const size = 64 * 1024 * 1024;
const layout = { status: { size }, blockSizeBytes: size, ufs: { writeId: 1 }, objectHolders: [] };

describe("Announcing many large files to a mount", () => {
  let files = { sent: 0, done: 0, mostQueued: 0 };

  function run(onDone?: () => void, signal?: AbortSignal, outcomes: object[] = []) {
    const counts = (files = { sent: 0, done: 0, mostQueued: 0 });
    const keep = async ({ range }: Piece) => {
      const count = range.length / size;
      counts.sent += count;
      counts.mostQueued = Math.max(counts.mostQueued, counts.sent - counts.done);
      await setImmediate();
      counts.done += count;
      onDone?.();
    };
    const read = async (_: unknown, { paths }: { paths: unknown[] }) => ({
      outcomes,
      layouts: paths.map(() => layout),
    });
    const queue = new FetchQueue({
      transfers: { keep, routesOf: () => [] },
      owners: { ready: () => undefined },
      pages: { has: () => false },
      logger: silentLogger,
    } as never);
    const client = { read, queue };
    const options = { config: { client: { readType: "CACHE" } }, logger: silentLogger };
    const paths = Array.from({ length: 200 }, (_, index) => `${index}`);
    return announce(client as never, options as never, { parent: rootInodeId, paths }, signal);
  }

  it("queues only a few at the workers", async () => {
    await run();
    assert.deepEqual(files, { sent: 200, done: 200, mostQueued: 3 });
  });

  it("reports no error that depends on the files", async () => {
    await run(undefined, undefined, [{ kind: "failed", code: "NotFound", message: "" }]);
    await run(() => {
      throw new WeirError("Unavailable", "Cannot reach the file's worker");
    });
  });

  it("requests no more once it is cancelled", async () => {
    const stop = new AbortController();
    await assert.rejects(
      run(() => stop.abort(), stop.signal),
      { code: "Cancelled" },
    );
    assert.equal(files.sent, 3);
  });
});
