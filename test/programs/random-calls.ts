/**
 * Runs processes that make random system calls. A private tree must match its twin on local disk,
 * even after the mount is killed. In a shared tree, only errors caused by races are allowed.
 */
import { join } from "node:path";
import type { Program } from "./program.ts";
import { run, runNode } from "./run.ts";

export const randomCalls: Program = {
  does: "random calls by several processes, each compared with the same on a local disk",
  isCompared: false,
  run: async ({ directory, beside, seed, seconds, isShort, restart }) => {
    const count = isShort ? 1 : 4;
    const places = Array.from({ length: count }, (_, i) => `own-${i}`);
    const over = new AbortController();
    const call = (place: string, twin: string, ownSeed: number) =>
      runNode(
        "random/process.ts",
        [join(directory, place), twin, ownSeed, seconds],
        {},
        over.signal,
      );
    // The first failure stops the other processes.
    const counts = await Promise.all([
      ...places.map((place, i) => call(place, join(beside, place), seed + i)),
      ...places.map((_, i) => call("shared", "-", seed + 100 + i)),
    ]).finally(() => over.abort());
    await restart();
    for (const place of places) {
      await run(["diff", "-r", "--no-dereference", join(directory, place), place], beside);
    }
    await run(["find", "shared", "-type", "f", "-exec", "cksum", "{}", "+"], directory);
    return `${counts.reduce((sum, each) => sum + Number(each), 0)} calls, seed ${seed}`;
  },
};
