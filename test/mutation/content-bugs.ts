/** Bugs of content: extents that are cut, joined and taken away, leases that are recalled, versions that are read. */
import type { Mutant } from "./mutant.ts";

const content = [
  "test/master/state/content/content.test.ts test/master/state/content/content-cost.test.ts test/master/state/content/content-model.test.ts",
];
const compaction = ["test/master/state/content/compaction.test.ts"];
const compactor = ["test/master/gc/compactor.test.ts"];
const blockFileGc = [
  "test/master/state/content/block-file-gc.test.ts test/master/gc/block-file-gc.test.ts",
];
const writer = ["test/client/write/inode-writer.test.ts"];

const ranges = ["test/master/state/ranges.test.ts"];
const holes = ["test/master/state/content/holes.test.ts"];

export const contentMutants: readonly Mutant[] = [
  {
    name: "sets the time of a change back to that of an earlier write",
    file: "src/master/state/content/commands.ts",
    find: "ctime: laterOf(ctime, seenAt)",
    replace: "ctime: seenAt",
    suites: ["test/master/state/content/content.test.ts"],
  },
  {
    name: "reads what stayed of a stored file from copies of its object of before",
    file: "src/master/reads/listings.ts",
    find: "isOfFormer ? { ...extent, writeId: of.source.writeId } : extent",
    replace: "isOfFormer ? extent : extent",
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
  {
    name: "never copies what was being written when it looked, and got an earlier time by it",
    file: "src/master/state/policies/runs.ts",
    find: "earliestSeen(begunAt)",
    replace: "begunAt",
    suites: ["test/master/state/policies/data-policies.test.ts"],
  },
  {
    name: "adds extents where others wait to be taken away",
    file: "src/master/state/content/content.ts",
    find: "  needOutsideTail(of, change.added);\n",
    replace: "",
    suites: content,
  },
  {
    name: "joins extents of different blocks",
    file: "src/master/state/content/extents.ts",
    find: "    before.blockIndex === extent.blockIndex &&\n",
    replace: "",
    suites: content,
  },
  {
    name: "passes over the extent that reaches into a range",
    file: "src/master/state/content/extent-rows.ts",
    find: "Math.max(0, from - blockSizeBytes))",
    replace: "from)",
    suites: content,
  },
  {
    name: "takes extents away in the generation that counts",
    file: "src/master/state/content/extent-rows.ts",
    find: "  return of.extentCount <= clearStepLimit && of.cleared?.tailFrom === undefined;",
    replace: "  return of.extentCount <= clearStepLimit;",
    suites: content,
  },
  {
    name: "lets what was cut off of an object come back when the file grows",
    file: "src/master/state/content/content.ts",
    find: "{ ...source, shown: Math.min(shown, now.size) };",
    replace: "{ ...source, shown };",
    suites: content,
  },
  {
    name: "forgets that somebody waits for a lease when the request is undone",
    file: "src/master/state/machine.ts",
    find: "      afterwards?.(context);\n      const detail",
    replace: "      const detail",
    suites: content,
  },
  {
    name: "takes a lease away that nobody waits for",
    file: "src/master/state/content/leases.ts",
    find: "if (lease?.writeId === command.writeId && lease.recalledAtMs !== undefined) {",
    replace: "if (lease?.writeId === command.writeId) {",
    suites: content,
  },
  {
    name: "reclaims what a version needs that is read",
    file: "src/master/state/content/block-files.ts",
    find: "owner !== undefined && isRead(context.state, owner, of)",
    replace: "false",
    suites: content,
  },
  {
    name: "keeps every version behind one that is read",
    file: "src/master/state/content/block-files.ts",
    find: "version >= since && version < end",
    replace: "version < end",
    suites: content,
  },
  {
    name: "keeps a lease that another session waits for",
    file: "src/client/write/inode-writer.ts",
    find: "    if (this.#lease.held === undefined || this.#failure !== undefined) return;\n    void this.#exclusively",
    replace: "    if (this.#lease.held !== undefined) return;\n    void this.#exclusively",
    suites: writer,
  },
  {
    name: "puts what a worker has read over what was written since",
    file: "src/master/state/content/compaction.ts",
    find: "  const after = isHit ? withoutRunning(known) : known;",
    replace: "  const after = known;",
    suites: compaction,
  },
  {
    name: "takes a block file for nobody's while it is put together",
    file: "src/master/state/core/queries.ts",
    find: '  if (owner.compaction?.running?.writeId === of.writeId) return "writing";\n',
    replace: "",
    suites: compaction,
  },
  {
    name: "asks for compaction of what cannot be compacted again and again",
    file: "src/master/state/content/compaction.ts",
    find: "Math.max(compactionThreshold, 2 * extentCount)",
    replace: "compactionThreshold",
    suites: compaction,
  },
  {
    name: "leaves the row of a file that goes while it is to be compacted",
    file: "src/master/state/namespace/reap-commands.ts",
    find: "    if (of.compaction?.isWanted === true) context.state.delete(compactKey(of.id));\n",
    replace: "",
    suites: compaction,
  },
  {
    name: "lets the rest of a commit follow any version",
    file: "src/master/state/content/commands.ts",
    find: "part?.of === command.baseVersion && part.is === of.version",
    replace: "part !== undefined && part.is === of.version",
    suites: compaction,
  },
  {
    name: "loses a part of a commit over very many extents",
    file: "src/master/state/content/content.ts",
    find: "      const until = Math.max(next.fileOffset, offsetOfExtent(range.from));",
    replace: "      const until = next.fileOffset + 1;",
    suites: content,
  },
  {
    name: "puts bytes in the place of others that fewer workers keep",
    file: "src/master/gc/rewriter.ts",
    find: "result.holders.length < chain.length",
    replace: "result.holders.length === 0",
    suites: compactor,
  },
  {
    name: "moves an extent whose bytes were written anew into the same block file",
    file: "src/master/state/content/block-file-gc.ts",
    find: " && now.offset === offset;",
    replace: ";",
    suites: blockFileGc,
  },
  {
    name: "moves an extent that has grown since it was copied",
    file: "src/master/state/content/block-file-gc.ts",
    find: "isSame && now.length <= copied.length ?",
    replace: "isSame ?",
    suites: blockFileGc,
  },
  {
    name: "looks for moved bytes where shortened extents would end",
    file: "src/master/state/content/block-file-gc.ts",
    find: "    offset += copied.length;",
    replace: "    offset += left?.length ?? 0;",
    suites: blockFileGc,
  },
  {
    name: "takes a block file for nobody's while extents are copied to it",
    file: "src/master/state/core/queries.ts",
    find: '  if (owner.blockFileGc?.running === of.writeId) return "writing";\n',
    replace: "",
    suites: blockFileGc,
  },
  {
    name: "leaves the row of a file that goes while it is to be evacuated",
    file: "src/master/state/namespace/reap-commands.ts",
    find: "    if (of.blockFileGc?.isWanted === true) context.state.delete(sparseKey(of.id));\n",
    replace: "",
    suites: blockFileGc,
  },
  {
    name: "forgets a sparse block file that is still written to",
    file: "src/master/gc/block-file-gc.ts",
    find: "if (closed.length < sparse.length) progress",
    replace: "if (closed.length > sparse.length) progress",
    suites: blockFileGc,
  },
  {
    name: "shows in a hole what the store has there",
    file: "src/master/state/content/holes.ts",
    find: "  return { ...source, shown: undefined };",
    replace: "  return source;",
    suites: holes,
  },
  {
    name: "forgets what a store has when all that was written beside it is taken away",
    file: "src/master/state/content/holes.ts",
    find: "source === undefined || (source.shown !== undefined && !isNamed)",
    replace: "source === undefined",
    suites: holes,
  },
  {
    name: "counts what was written into a hole as a hole still",
    file: "src/master/state/content/content.ts",
    find: "- taken + bytesOf(added);",
    replace: "- taken;",
    suites: holes,
  },
  {
    name: "loads all extents of a file for each command that changes them",
    file: "src/master/state/ranges.ts",
    find: "      this.#whole.add(id);\n",
    replace: "",
    suites: ranges,
  },
  {
    name: "loads a part of what a session has after other commands took from it",
    file: "src/master/state/ranges.ts",
    find: "this.#areSessionsTouched || this.#sessions.has(id)",
    replace: "this.#sessions.has(id)",
    suites: ranges,
  },
  {
    name: "loads a part of a file's block files after some of them were reclaimed",
    file: "src/master/state/ranges.ts",
    find: " || this.#reaped.has(id)",
    replace: "",
    suites: ranges,
  },
];
