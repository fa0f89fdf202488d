/** Mutants of the block protocol, block storage and the holders of unpersisted data. */
import type { Mutant } from "./mutant.ts";

export const blockMutants: readonly Mutant[] = [
  {
    name: "grants read credit only when none is left",
    file: "src/blocks/read/read-stream.ts",
    find: "this.#grantedBytes - this.#arrivedBytes < smallestChunkBytes",
    replace: "this.#grantedBytes === this.#arrivedBytes",
    suites: ["test/blocks/protocol.test.ts"],
  },
  {
    name: "keeps reading for a stalled client",
    file: "src/blocks/read/serve-read.ts",
    find: "await window.has(Math.min(leftBytes, smallestChunkBytes));",
    replace: "",
    suites: ["test/blocks/protocol.test.ts"],
  },
  {
    name: "leaves a sender waiting for credit after its stream ends",
    file: "src/blocks/flow-control/credit.ts",
    find: "    this.#error ??= error;\n    this.#wake?.();",
    replace: "    this.#error ??= error;",
    suites: ["test/blocks/flow-control/credit.test.ts"],
  },
  {
    name: "times out later within a write chain than at the writer",
    file: "src/blocks/write/serve-write.ts",
    find: "silenceMs: silenceMs && Math.min(silenceMs, longestSilenceMs),",
    replace: "silenceMs: undefined,",
    suites: ["test/blocks/silent-worker.test.ts"],
  },
  {
    name: "reclaims block files of a version that is being read",
    file: "src/master/state/extents/block-files.ts",
    find: "owner !== undefined && isRead(context.state, owner, record)",
    replace: "false",
    suites: [
      [
        "test/master/state/content/content.test.ts",
        "test/master/state/content/content-cost.test.ts",
        "test/master/state/content/content-model.test.ts",
      ].join(" "),
    ],
  },
  {
    name: "overwrites synced block metadata with unsynced metadata",
    file: "src/worker/block-files/data-files.ts",
    find: "blockFile.syncedRevision > 0 && !synced ? beside : main",
    replace: "main",
    suites: ["test/worker/storage/power-cut.test.ts"],
  },
  {
    name: "moves a synced record without syncing its new pack",
    file: "src/worker/storage/moves.ts",
    find: "const sync = blockFile.dirty && directory.persistent && !isLazy;",
    replace: "const sync = blockFile.dirty && directory.persistent && !isLazy && !record;",
    suites: ["test/worker/packs/crash.test.ts"],
  },
  {
    name: "trusts unsynced data after a reboot",
    file: "src/worker/block-files/recovered-block-file.ts",
    find: "run === undefined || run === bootId",
    replace: "run !== bootId + 0.5",
    suites: ["test/worker/storage/power-cut.test.ts"],
  },
  {
    name: "releases a replica that no other holder is known to have",
    file: "src/master/handlers/workers.ts",
    find: "others.some((each) => usage.holders.includes(each) && responds(each))",
    replace: "true",
    suites: ["test/master/handlers/workers.test.ts"],
  },
  {
    name: "releases a draining holder before its replacements report their replicas",
    file: "src/master/replication/replicator.ts",
    find: "whole.includes(each) && responding.has(each)",
    replace: "responding.has(each)",
    suites: ["test/master/replication/replicator.test.ts"],
  },
  {
    name: "forgets the requested replica count when a holder is lost",
    file: "src/master/state/extents/block-files.ts",
    find: "wanted: wanted ?? before?.wanted,",
    replace: "wanted: wanted,",
    suites: ["test/master/state/content/holders.test.ts"],
  },
  {
    name: "completes a strict write with too few holders",
    file: "src/client/write/replica-check.ts",
    find: "        if (!isStrict) {",
    replace: "        if (true) {",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "discards a damaged replica in favour of an unresponsive holder",
    file: "src/master/replication/holder-check.ts",
    find: "registry.silentMs(holder) <= silentAfterMs &&",
    replace: "",
    suites: ["test/master/replication/holder-check.test.ts"],
  },
];
