import assert from "node:assert/strict";
import { open } from "node:fs/promises";
import { dropPageCache } from "../../../src/cli/bench/page-cache.ts";
import { checksummedBytes } from "../../../src/lib/codec/crc32.ts";
import { uncachedBytes } from "../../../src/lib/os/cached-pages.ts";
import { syncPath } from "../../../src/lib/os/file-io.ts";
import { VerifiedFiles } from "../../../src/worker/passthrough/verified-files.ts";
import { eventually } from "../../support/eventually.ts";
import { hasPassthrough } from "../../support/kernel-release.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { blockFileOf, flipByte, never, openStore, temporaryDirectory } from "../tools.ts";
import { twoTiers, write } from "../tools.ts";

const MiB = 1024 * 1024;

describe("a verified file on a disk", function () {
  this.timeout(60_000);
  const clock = new ManualClock();
  let stop: () => Promise<void>;
  afterEach(() => stop());

  async function start(size: number, trustMs = 0) {
    const root = await temporaryDirectory();
    const { blockStore, writers } = await openStore(twoTiers(root.path, [128 * MiB, MiB]));
    stop = () => blockStore.close().then(() => root.remove());
    await write(writers, blockFileOf(1), Buffer.alloc(size, "seven b"));
    const file = blockStore.peek(blockFileOf(1))!;
    const verified = new VerifiedFiles({ checks: blockStore.checks, clock, trustMs });
    await verified.verify(file, size, never);
    await syncPath(file.path);
    /** Returns whether the verification holds, and the bytes that were read to find out. */
    const check = async () => {
      const before = checksummedBytes();
      return [(await verified.current(file)) !== undefined, checksummedBytes() - before];
    };
    /** Returns false on tmpfs. */
    const evict = async () => {
      if ((await dropPageCache([file.path], never)) !== "dropped") return false;
      const handle = await open(file.path);
      await eventually("an empty page cache", async () => {
        await dropPageCache([file.path], never);
        return (await uncachedBytes(handle.fd, { from: 0, to: size })) >= size;
      }).finally(() => handle.close());
      return true;
    };
    return { file, check, evict };
  }

  it("is not read again while it is in memory, however old", async () => {
    const { check } = await start(3 * MiB + 5);
    clock.advance(86_400_000);
    // The kernel may reclaim pages at any time.
    await eventually("a check without a read", async () => {
      const [holds, readBytes] = await check();
      assert.ok(holds);
      return readBytes === 0 || !hasPassthrough;
    });
  });

  it("is verified again where it has left memory", async () => {
    const { file, check, evict } = await start(3 * MiB + 5);
    if (!(await evict())) return;
    assert.deepEqual(await check(), [true, 3 * MiB + 5]);
    // Like a fault of the disk, a wrong checksum leaves the ctime alone.
    file.blocks.get(2)!.crcs[0]! ^= 1;
    await evict();
    assert.equal((await check())[0], false);
  });

  it("is trusted outside memory only for the configured time, and never read at length", async () => {
    const { check, evict } = await start(65 * MiB, 1000);
    const isEvicted = await evict();
    assert.deepEqual(await check(), [true, 0]);
    clock.advance(1000);
    if (isEvicted) assert.deepEqual(await check(), [false, 0]);
  });

  it("is not trusted after a write", async () => {
    const { file, check } = await start(MiB, 1000);
    // Old kernels advance the ctime only once per tick.
    await eventually("a new ctime", async () => {
      await flipByte(file.path, 7);
      return (await check())[0] === false;
    });
  });
});
