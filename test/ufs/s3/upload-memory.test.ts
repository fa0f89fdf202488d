import assert from "node:assert/strict";
import * as sdk from "@aws-sdk/client-s3";
import { Fence } from "../../../src/ufs/s3/fence.ts";
import { smallestPartBytes } from "../../../src/ufs/object-store/parts.ts";
import { type Upload, upload } from "../../../src/ufs/s3/upload.ts";
import { planUpload } from "../../../src/ufs/s3/upload-plan.ts";
import { UploadMemory } from "../../../src/ufs/object-store/upload-memory.ts";

const MiB = 1024 ** 2;

/** A bucket that completes parts only when the test says so. */
class SlowBucket {
  readonly #arriving: (() => void)[] = [];
  readonly memory: UploadMemory;
  parts = 0;
  readBytes = 0;

  constructor(memory = new UploadMemory(2 * smallestPartBytes)) {
    this.memory = memory;
  }

  async #send(command: unknown): Promise<unknown> {
    if (!(command instanceof sdk.UploadPartCommand)) return { ETag: '"all"' };
    this.parts++;
    await new Promise<void>((resolve) => this.#arriving.push(resolve));
    return { ETag: '"part"' };
  }

  /** Waits until every unblocked upload has sent its parts. */
  async settled(): Promise<void> {
    for (let turn = 0; turn < 20; turn++) await new Promise((resolve) => setImmediate(resolve));
  }

  /** Completes all parts in flight and returns their count. */
  async arrive(): Promise<number> {
    await this.settled();
    const arriving = this.#arriving.splice(0);
    for (const each of arriving) each();
    return arriving.length;
  }

  upload(size: number, signal?: AbortSignal): Promise<string | undefined> {
    const chunk = Buffer.alloc(MiB);
    const read = () => ((this.readBytes += MiB), chunk);
    const source = async function* () {
      for (let at = 0; at < size; at += MiB) yield read();
    };
    const of = {
      sdk,
      client: { send: (command: unknown) => this.#send(command) },
      bucket: "b",
      key: "k",
      properties: {},
      size,
      plan: planUpload(size, undefined, undefined),
      signal,
      permit: undefined,
      fence: new Fence(),
      operation: "Cannot write",
      uploads: {
        run: (target: object, _: unknown, use: (begun: object, onPart: () => void) => unknown) =>
          use({ upload: { ...target, UploadId: "u" }, stored: new Map() }, () => undefined),
      },
      check: async () => undefined,
      look: async () => undefined,
      memory: this.memory,
      untimed: undefined,
    };
    return upload(of as unknown as Upload, source());
  }
}

describe("uploads to buckets", () => {
  it("share the part memory budget and all complete [slow]", async () => {
    const bucket = new SlowBucket();
    const size = 2 * smallestPartBytes;
    const uploads = Promise.all([1, 2, 3].map(() => bucket.upload(size)));
    const max: number[] = [];
    while (bucket.parts < 6 || max.at(-1) !== 0) max.push(await bucket.arrive());
    await uploads;
    assert(Math.max(...max) <= 2, `${max.join()} parts at once`);
    assert(bucket.memory.tryTake(2 * smallestPartBytes), "something was not given back");
  });

  it("send as many parts at once as fit, read no further, and let a small upload pass [slow]", async () => {
    const bucket = new SlowBucket(new UploadMemory(4 * smallestPartBytes));
    const large = bucket.upload(6 * smallestPartBytes);
    await bucket.settled();
    assert.deepEqual([bucket.parts, bucket.readBytes], [3, 3 * smallestPartBytes]);
    assert.equal(await bucket.upload(MiB), '"all"');
    while ((await bucket.arrive()) > 0);
    await large;
  });

  it("share the memory evenly with a later upload [slow]", async () => {
    const memory = new UploadMemory(5 * smallestPartBytes);
    const [first, second] = [new SlowBucket(memory), new SlowBucket(memory)];
    const uploads = [first.upload(8 * smallestPartBytes)];
    await first.settled();
    uploads.push(second.upload(4 * smallestPartBytes));
    assert.equal(await first.arrive(), 4);
    await second.settled();
    assert.deepEqual([first.parts - 4, second.parts], [2, 2]);
    while ((await first.arrive()) + (await second.arrive()) > 0);
    await Promise.all(uploads);
  });

  it("stop waiting for memory when aborted", async () => {
    const bucket = new SlowBucket();
    assert(bucket.memory.tryTake(2 * smallestPartBytes));
    const ending = new AbortController();
    const waiting = bucket.upload(smallestPartBytes, ending.signal);
    ending.abort(new Error("not wanted"));
    await assert.rejects(waiting, /not wanted/);
    bucket.memory.giveBack(2 * smallestPartBytes);
    assert.equal(await bucket.upload(smallestPartBytes), '"all"');
  });

  it("leave memory for other buckets when their own stalls [slow]", async () => {
    const all = new UploadMemory(3 * smallestPartBytes);
    const [dead, well] = [new SlowBucket(all.ofBucket()), new SlowBucket(all.ofBucket())];
    const ending = new AbortController();
    const stuck = Promise.allSettled(
      [1, 2, 3].map(() => dead.upload(2 * smallestPartBytes, ending.signal)),
    );
    await dead.settled();
    const uploaded = well.upload(smallestPartBytes);
    assert.equal(await uploaded, '"all"');
    ending.abort(new Error("not wanted"));
    while ((await dead.arrive()) > 0);
    for (const { status } of await stuck) assert.equal(status, "rejected");
    assert(all.tryTake(3 * smallestPartBytes), "something was not given back");
  });
});
