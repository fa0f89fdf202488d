/**
 * Rereads a file of a read-only mount on the workers' host, without an explicit load, beside a file
 * on a local disk. Both sides read from memory: the disk's file and Weir's block files keep their
 * pages. The mount's own pages are dropped after each pass, because they would bypass Weir.
 */
import { join } from "node:path";
import { sleep } from "../../src/lib/clock.ts";
import { using } from "../everyday/systems.ts";
import { compare, type Figure } from "../figure.ts";
import { logged, medians, row } from "./figures.ts";
import { MeteredCluster } from "./metered-cluster.ts";
import type { Part } from "./part.ts";
import { type Files, type Job, mib, runJob } from "./workload.ts";

/** A little more than the default sync interval. */
const ageMs = 65_000;

export function localReads({ home, bucket, bytes, runs, fresh }: Part): Promise<Figure[]> {
  const rateOf = async (files: Omit<Job, "action">) =>
    bytes / mib / (await runJob({ action: "read", checksEndsOnly: true, ...files })).seconds;
  return using(new MeteredCluster(home, {}), async (weir) => {
    const disk = { paths: [join(home, "disk")], fileBytes: bytes, keepsPages: true };
    await runJob({ action: "write", ...disk });
    await rateOf(disk);
    const figures: Figure[] = [];
    const measure = async (name: string, files: Files, passes: string) => {
      // The disk goes first, so that background work after Weir's pass is less likely to slow it.
      const peer = { name: "a local disk, in the page cache", value: await rateOf(disk) };
      const before = await weir.mountReadBytes();
      const rate = await weir.withoutLoads(() => rateOf(files));
      const percent = Math.round((100 * ((await weir.mountReadBytes()) - before)) / bytes);
      const setup = `${bytes / mib} MiB, ${passes}; ${percent} % served by the mount's process`;
      figures.push(...logged([compare(row(name, rate, "MiB/s", setup), peer)]));
    };
    for (let run = 1; run <= runs; run++) {
      const files = await weir.cache(bucket, 1, bytes);
      await measure("local-read-second", files, "pass 2");
      for (const pass of [3, 4, 5, 6, 7]) await measure("local-read", files, `pass ${pass}`);
      if (fresh || run < runs) continue;
      await sleep(ageMs);
      await measure("local-read-aged", files, `one pass after ${ageMs / 1000} s without reads`);
    }
    return medians(figures);
  });
}
