/**
 * Checks properties common to all commands, using random histories with several clients, users,
 * batches and retries. A command kind without a generator is a compile error.
 */
import assert from "node:assert/strict";
import { join } from "node:path";
import * as fc from "fast-check";
import { seededRandom, systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import type { Metastore } from "../../../src/master/metastore/types.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { follow, followInMemory } from "./history/another-master.ts";
import { allKinds, History } from "./history/history.ts";

const runs = Number(process.env["WEIR_MODEL_RUNS"] ?? 20);

const seed = fc.noShrink(fc.nat());
const seeds = fc.array(seed, { minLength: 1, maxLength: 100, size: "max" });

/** `refuseCommand` never succeeds, and `bootstrap` runs before each history. */
const neverDone: readonly Command["kind"][] = ["refuseCommand", "bootstrap"];

describe("every command", () => {
  it("preserves invariants, leaves no trace if rejected or retried, and survives crashes [slow]", async function () {
    this.timeout(60_000 + 10_000 * runs);
    await fc.assert(
      fc.property(seeds, seed, async (entries, chance) => {
        const history = new History();
        for (const entry of entries) history.go(entry);
        await followInMemory(history.machine, chance);
      }),
      { numRuns: runs },
    );
  });

  it("gives the same state on disk across restarts and snapshots [slow]", () =>
    withTempDir(async (parent) => {
      const directories = new Map<Metastore, string>();
      const openIn = async (directory: string) => {
        const options = { directory, clock: systemClock, logger: silentLogger, flushIntervalMs: 1 };
        const metastore = await openMetastore(options);
        directories.set(metastore, directory);
        return metastore;
      };
      const disk = {
        open: () => openIn(join(parent, String(directories.size))),
        crash: async (metastore: Metastore) => {
          await metastore.close();
          return openIn(directories.get(metastore)!);
        },
      };
      const random = seededRandom(7);
      for (let histories = 0; histories < 4; histories++) {
        const history = new History();
        for (let i = 0; i < 100; i++) history.go(random.below(2 ** 31), false);
        await follow(history.machine, disk, random);
      }
    })).timeout(180_000);

  it("is generated and succeeds at least once [slow]", function () {
    this.timeout(300_000);
    const random = seededRandom(1);
    const missing = new Set(allKinds.filter((kind) => !neverDone.includes(kind)));
    for (let histories = 0; missing.size > 0; histories++) {
      assert.ok(histories < 100, `never done: ${[...missing].join(", ")}`);
      const history = new History();
      for (let i = 0; i < 100; i++) history.go(random.below(2 ** 31), false);
      for (const kind of history.done()) missing.delete(kind);
    }
  });
});
