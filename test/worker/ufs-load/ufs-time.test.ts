import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { stripeBytes } from "../../../src/blocks/pages.ts";
import { rootMountId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { takeServerWaitMs } from "../../../src/lib/waits.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { BlockLoader } from "../../../src/worker/ufs-load/block-loader.ts";
import { FetchQueue } from "../../../src/worker/ufs-load/fetch-queue.ts";
import type { Peers } from "../../../src/worker/ufs-load/peers.ts";
import { UfsTime } from "../../../src/worker/ufs-load/ufs-time.ts";
import { blockFileOf, collect, never, openStore, readOf, temporaryDirectory } from "../tools.ts";

describe("the UFS's share of a read's wait", () => {
  for (const isUfs of [true, false]) {
    const origin = isUfs ? "the UFS" : "another worker";

    it(`is ${isUfs ? "counted" : "none"} for a hint that ${origin} supplies`, async () => {
      const [root, content] = [await temporaryDirectory(), Buffer.from("content")];
      await writeFile(join(root.path, "file"), content);
      const directories = [join(root.path, "tier")];
      const { blockStore } = await openStore(
        [{ medium: "MEM", directories, quotaBytes: stripeBytes }],
        1,
        stripeBytes,
      );
      const ufs = await openUfs({ uri: `file://${root.path}`, readOnly: false, options: {} });
      const [reached, gate] = [Promise.withResolvers(), Promise.withResolvers()];
      const pass = () => (reached.resolve(undefined), gate.promise);
      const peers = {
        refresh: async () => undefined,
        owns: () => true,
        async *read() {
          if (!isUfs) yield await pass().then(() => content);
        },
      } as unknown as Peers;
      const mounts = { get: () => pass().then(() => ufs) };
      const loader = new BlockLoader({
        clusterId: () => "test",
        blockStore,
        mounts,
        peers,
        logger,
      });
      try {
        const source = { path: "file", fingerprint: (await ufs.stat("file"))!.fingerprint };
        const request = {
          ...readOf(blockFileOf(1), { length: content.length }, source),
          cache: false,
        };
        const hinted = loader.hint(request, request.ufs!, never);
        await reached.promise;
        const { signal } = new AbortController();
        const reading = collect(loader.read(request, signal));
        await sleep(20).then(gate.resolve);
        assert.deepEqual((await Promise.all([reading, hinted]))[0], content);
        assert.equal(loader.storeBytes, isUfs ? content.length : 0);
        assert.equal(takeServerWaitMs(signal, "ufs") !== undefined, isUfs);
      } finally {
        for (const each of [loader, blockStore, ufs]) await each.close();
        await root.remove();
      }
    });

    it(`is ${isUfs ? "counted" : "none"} in the queue behind a fetch from ${origin}`, async () => {
      const queue = new FetchQueue(1);
      const { inode } = blockFileOf(1);
      const request = {
        mountId: rootMountId,
        inode,
        length: 1,
        isForwarded: false,
        isBackground: false,
      };
      const [first, second] = [new UfsTime(), new UfsTime()];
      const slow = queue.run(request, first, () => {
        if (isUfs) first.start();
        return sleep(5);
      });
      await Promise.all([slow, queue.run(request, second, async () => undefined)]);
      assert.equal(second.totalMs > 0, isUfs);
    });
  }
});
