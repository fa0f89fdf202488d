/**
 * Step 2: mounts a local tree as a UFS and compares it with `diff -r`. Then checks the SHA-256 of a
 * file over 100 MB with a cold and a warm cache.
 */
import { randomBytes } from "node:crypto";
import { mkdir, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { bytesText } from "../../../lib/bytes-text.ts";
import { countText, durationText, rateText } from "../../format/output.ts";
import { fileUri } from "../../../lib/config/local-layout.ts";
import { removeTree } from "../../start/remove-tree.ts";
import { measureTree } from "../data.ts";
import { type TimedOutput, hashOf } from "../run.ts";
import { expectEqual, type Step, type TourContext } from "../step.ts";

const largeBytes = 128_000_000;

export const realTree: Step = {
  title: "A real tree, read back",
  async run(tour) {
    const { runner, data, mount, scratch } = tour;
    const size = await measureTree(data);
    await runner.weir(["fs", "mount", "/tree", fileUri(data), "--read-only"]);
    let compared: TimedOutput;
    if (mount === undefined) {
      const copy = join(scratch, "tree");
      compared = await runner.weir(["fs", "get", "--recursive", "/tree", copy]);
      await runner.run("diff", ["-r", "--no-dereference", data, copy]);
      removeTree(copy);
    } else {
      compared = await runner.run("diff", ["-r", "--no-dereference", data, join(mount, "tree")]);
    }

    const large = join(scratch, "large", "random.bin");
    await mkdir(dirname(large), { recursive: true });
    await writeFile(large, randomBytes(largeBytes));
    await runner.weir(["fs", "mount", "/large", fileUri(dirname(large)), "--read-only"]);
    const inside = `/large/${basename(large)}`;
    await runner.weir(["fs", "free", inside]);
    const expected = hashOf(await runner.run("sha256sum", [large]));
    const cold = await hashThrough(tour, inside);
    expectEqual(`sha256 of ${inside}, cold`, hashOf(cold), expected);
    const warm = await hashThrough(tour, inside);
    expectEqual(`sha256 of ${inside}, warm`, hashOf(warm), expected);
    return [
      `${countText(size.files)} files, ${countText(size.links)} links, ${bytesText(size.bytes)}: no difference (${durationText(compared.durationMs)})`,
      `${basename(large)}, ${bytesText(largeBytes)}: sha256 equal, cold ${rateText(largeBytes, cold.durationMs)}, warm ${rateText(largeBytes, warm.durationMs)}`,
    ];
  },
};

async function hashThrough({ runner, mount }: TourContext, path: string): Promise<TimedOutput> {
  if (mount !== undefined) return runner.run("sha256sum", [join(mount, path)]);
  return runner.weir(["fs", "checksum", path]);
}
