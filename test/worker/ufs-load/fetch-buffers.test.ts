import assert from "node:assert/strict";
import { pooledBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import type { MountId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { ReadOptions, UnderFileSystem } from "../../../src/ufs/types.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { contentOf, keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";
import { blockFileOf, blockSizeBytes as length, collect, never, openStore } from "../tools.ts";
import { temporaryDirectory, twoTiers } from "../tools.ts";

describe("a stored fetch", () => {
  it("recycles the buffers of its download, but not the bytes that readers got", async () => {
    const [bucket, root] = await Promise.all([SyntheticBucket.start(), temporaryDirectory()]);
    const set = { files: 1, perDirectory: 1, fileBytes: length };
    const uri = `s3://${bucket.add(set)}`;
    const real = await openUfs({ uri, readOnly: true, options: bucket.mountOptions });
    const { blockStore } = await openStore(twoTiers(root.path, [4 * length, 1]));
    const downloaded: Uint8Array[] = [];
    const watched = {
      async *read(path: string, options: ReadOptions) {
        for await (const chunk of real.read(path, options)) {
          downloaded.push(chunk);
          yield chunk;
        }
      },
    };
    const mounts = { get: () => Promise.resolve(watched as unknown as UnderFileSystem) };
    const loader = new BlockLoader({ clusterId: () => "c", blockStore, mounts, logger });
    try {
      const path = keyOf(set, 0);
      const { fingerprint } = (await real.stat(path))!;
      const ufs = { mountId: 1 as MountId, path, fingerprint, blockOffset: 0 };
      const block = { blockFile: blockFileOf(1), blockIndex: 0, blockLength: length };
      const request = { ...block, offset: 0, length, ufs, cache: true };
      const pieces: Uint8Array[] = [];
      for await (const piece of loader.read(request, never)) pieces.push(piece);
      await loader.settle();
      assert.equal(pooledBuffer(length).fill(0).buffer, downloaded[0]!.buffer);
      for (const read of [Buffer.concat(pieces), await collect(loader.read(request, never))])
        assert.ok(read.equals(contentOf(0, 0, length)));
    } finally {
      for (const each of [loader, blockStore, real, bucket]) await each.close();
      await root.remove();
    }
  }).timeout(60_000);
});
