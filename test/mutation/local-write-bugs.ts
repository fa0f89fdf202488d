/** Bugs of files that clients write themselves: whose they are, when they may be written, and what becomes of them. */
import type { Mutant } from "./mutant.ts";

const suites = ["test/client/short-circuit/local-writes.test.ts"];

export const localWriteMutants: readonly Mutant[] = [
  {
    name: "goes on in a file that a dead client may still write to",
    file: "src/worker/storage/sink.ts",
    find: "if (!isNew && !isFree) await copyToOwnFile(this.#store, blockFile);",
    replace: "",
    suites,
  },
  {
    name: "keeps the room that a client asked for and did not use",
    file: "src/worker/storage/sink.ts",
    find: "this.#store.shrink(this.#blockFile, this.#lentBytes);",
    replace: "",
    suites,
  },
  {
    name: "lets a client write to what another one began",
    file: "src/worker/local-writes.ts",
    find: "writer?.connection !== connection.id",
    replace: "writer === undefined",
    suites,
  },
  {
    name: "lends files to clients of another kernel",
    file: "src/worker/local-writes.ts",
    find: "directories.has(directory) && directory.machineRun === machineRun",
    replace: "directories.has(directory)",
    suites,
  },
  {
    name: "writes on in the file that the block file has left",
    file: "src/client/short-circuit/local-writer.ts",
    find: "if (this.#file.isAt(place)) {",
    replace: "if (end > 0) {",
    suites,
  },
  {
    name: "writes through a link",
    file: "src/client/short-circuit/tier-file.ts",
    find: "constants.O_WRONLY | constants.O_NOFOLLOW",
    replace: "constants.O_WRONLY",
    suites,
  },
  {
    name: "believes in a proof that was given to a worker before its restart",
    file: "src/client/short-circuit/colocated-workers.ts",
    find: "known.link !== connection.link",
    replace: "known.link === connection",
    suites,
  },
  {
    name: "writes a small file again under a name that a worker may have used up",
    file: "src/client/write/block-file-upload.ts",
    find: "if (old === undefined && !this.#isNameSpent) return;",
    replace: "if (old === undefined) return;",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "keeps what a command answered in the place of what was told behind its entry",
    file: "src/client/metadata/cache.ts",
    find: "if (!isNews || this.#statuses.get(status.inode) !== undefined) return;",
    replace: "if (!isNews) return;",
    suites: ["test/client/metadata/cache.test.ts"],
  },
  {
    name: "writes on with a worker whose disk hangs, as the worker answers",
    file: "src/client/write/block-file-upload.ts",
    find: 'if (failure.code === "DeadlineExceeded") this.#targets.avoid(old.chain.slice(0, 1));',
    replace: "",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "gives memory away that a disk may fill yet",
    file: "src/fuse/kernel/buffers.ts",
    find: "if (untilFree(buffer) !== undefined) return;",
    replace: "",
    suites: ["test/lib/os/disk-calls.test.ts"],
  },
];
