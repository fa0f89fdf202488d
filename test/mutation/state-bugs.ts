/** Bugs of the state machine, the store below it and the proposer above it. */
import type { Mutant } from "./mutant.ts";

const once = ["test/master/state/sessions/exactly-once.test.ts test/master/state/cases.test.ts"];
const machine = [
  "test/master/state/sessions/exactly-once.test.ts test/master/state/namespace/namespace.test.ts test/master/state/lineage.test.ts",
  "test/master/state/tree-ops/tree-model.test.ts",
];
const store = [
  "test/master/metastore/cases.test.ts test/master/metastore/contract.test.ts test/master/metastore/level-store.test.ts test/master/metastore/parts.test.ts test/master/metastore/rot.test.ts test/master/metastore/leveldb/check.test.ts",
];
const backup = ["test/integration/cluster/backup.test.ts"];
const proposer = [
  "test/master/runtime/proposer.test.ts test/master/runtime/proposer-cases.test.ts",
];

const loading = ["test/master/state/mounts/load.test.ts"];
const anyCommand = ["test/master/state/every-command.test.ts"];
const writeback = [
  "test/master/state/writeback/queue.test.ts test/master/state/writeback/refused-moves.test.ts",
];

export const stateMutants: readonly Mutant[] = [
  {
    name: "charges what a refused command did",
    file: "src/master/state/machine.ts",
    find: `      at.usage.undo(charged);
      at.depths.undo(moved);
      afterwards?.(context);
    } else {`,
    replace: `      at.depths.undo(moved);
      afterwards?.(context);
    } else {`,
    suites: anyCommand,
  },
  {
    name: "forgets a name that another side effect still brings or takes",
    file: "src/master/state/writeback/pending-names.ts",
    find: "if (before !== undefined) relink(context, op.mountId, before, role, { after });",
    replace: "",
    suites: writeback,
  },
  {
    name: "takes away a name that is on its way into the store",
    file: "src/master/state/mounts/load-commands.ts",
    find: "if (hasTombstone(context, at, name) || hasArrival(context, at, name)) return false;",
    replace: "if (hasTombstone(context, at, name)) return false;",
    suites: loading,
  },
  {
    name: "takes away whatever has the name now",
    file: "src/master/state/mounts/load-commands.ts",
    find: "if (edgeOf(context.state, directory.id, name)?.child !== inode) return false;",
    replace: "if (edgeOf(context.state, directory.id, name) === undefined) return false;",
    suites: loading,
  },
  {
    name: "takes away what is in no store yet",
    file: "src/master/state/mounts/load-commands.ts",
    find: `if (of.mountPoint || of.persistence !== "persisted" || of.lease !== undefined) return true;`,
    replace: "if (of.mountPoint || of.lease !== undefined) return true;",
    suites: loading,
  },
  {
    name: "takes the copy of a further name for the file's object",
    file: "src/master/state/mounts/load-commands.ts",
    find: "if (isPrimaryLink(context.state, of, link)) refresh(context, of, entry);",
    replace: "refresh(context, of, entry);",
    suites: loading,
  },
  {
    name: "leaves lying what an attempt put aside that nobody heard of",
    file: "src/master/state/writeback/completion.ts",
    find: "if (done.error === undefined) queueForgetAside(context, op.mountId, inode);",
    replace: "if (aside !== undefined) queueForgetAside(context, op.mountId, inode);",
    suites: ["test/master/state/writeback/queue.test.ts"],
  },
  {
    name: "executes a request a second time",
    file: "src/master/state/sessions/session-table.ts",
    find: "if (known !== undefined) {",
    replace: "if (known !== undefined && of.sequence < 0) {",
    suites: once,
  },
  {
    name: "executes a request whose answer was acknowledged",
    file: "src/master/state/sessions/session-table.ts",
    find: "if (of.sequence < found.prunedBelow) {",
    replace: "if (of.sequence < 0) {",
    suites: once,
  },
  {
    name: "executes requests of a session that is over",
    file: "src/master/state/sessions/session-table.ts",
    find: "if (found === undefined || found.closing) {",
    replace: "if (found === undefined) {",
    suites: once,
  },
  {
    name: "forgets an answer that was not acknowledged",
    file: "src/master/state/sessions/session-table.ts",
    find: "const prunedBelow = Math.max(found.prunedBelow, Math.min(of.acknowledgedBelow, of.sequence));",
    replace: "const prunedBelow = Math.max(found.prunedBelow, of.sequence);",
    suites: once,
  },
  {
    name: "keeps answers that were acknowledged",
    file: "src/master/state/sessions/session-table.ts",
    find: "    state.delete(key);\n",
    replace: "",
    suites: once,
  },
  {
    name: "keeps no answer to a request that was refused",
    file: "src/master/state/machine.ts",
    find: "remember(at.state, request, { position, results });",
    replace:
      "if (results.every(({ ok }) => ok)) remember(at.state, request, { position, results });",
    suites: once,
  },
  {
    name: "answers a repeated request with the place of the repetition",
    file: "src/master/state/machine.ts",
    find: "return { results: admission.results, position: admission.position, replayed: true };",
    replace: "return { results: admission.results, position, replayed: true };",
    suites: once,
  },
  {
    name: "lets cluster time go back",
    file: "src/master/state/machine.ts",
    find: "clusterTimeMs: Math.max(before.clusterTimeMs, entry.clusterTimeMs),",
    replace: "clusterTimeMs: entry.clusterTimeMs,",
    suites: machine,
  },
  {
    name: "lets wall time go back",
    file: "src/master/state/machine.ts",
    find: "wallTime: isLater(entry.wallTime, before.wallTime) ? entry.wallTime : before.wallTime,",
    replace: "wallTime: entry.wallTime,",
    suites: machine,
  },
  {
    name: "keeps the writes of a refused command",
    file: "src/master/state/machine.ts",
    find: "    if (undo) {\n      savepoint.rollback();",
    replace: "    if (undo) {\n      savepoint.commit();",
    suites: machine,
  },
  {
    name: "keeps the first commands of an atomic request of which a later one is refused",
    file: "src/master/state/machine.ts",
    find: "    if (!result.ok) {\n      savepoint.rollback();",
    replace: "    if (!result.ok) {\n      savepoint.commit();",
    suites: machine,
  },
  {
    name: "lets clients propose what only the leader may",
    file: "src/master/state/machine.ts",
    find: "if (context.session !== 0 && leaderOnly.has(command.kind)) {",
    replace: "if (context.session < 0 && leaderOnly.has(command.kind)) {",
    suites: machine,
  },
  // Store
  {
    name: "flushes without saying which entry the state reflects",
    file: "src/master/metastore/flusher.ts",
    find: "await batch.write({ index, term, hash });",
    replace: "await batch.write({ index: 0, term: 0, hash });",
    suites: store,
  },
  {
    name: "says that more is flushed than is",
    file: "src/master/metastore/flusher.ts",
    find: "    this.#inFlight = undefined;\n    this.#index = index;",
    replace: "    this.#inFlight = undefined;\n    this.#index = this.#overlay.appliedIndex;",
    suites: store,
  },
  {
    name: "says the hash of an earlier flush",
    file: "src/master/metastore/flusher.ts",
    find: "    this.#term = term;\n    this.#digest = digest;\n",
    replace: "    this.#term = term;\n",
    suites: store,
  },
  {
    name: "says the hash of what is applied as that of what is flushed",
    file: "src/master/metastore/level-store.ts",
    find: "return this.#flusher.digest;",
    replace: "return this.#flusher.hash();",
    suites: store,
  },
  {
    name: "flushes in the middle of an entry",
    file: "src/master/metastore/cache/overlay.ts",
    find: "return this.#appliedIndex > this.#sealedIndex && !this.#isWithinEntry;",
    replace: "return this.#appliedIndex > this.#sealedIndex;",
    suites: store,
  },
  {
    name: "changes over to a snapshot in the heap only",
    file: "src/master/metastore/snapshot/replacement.ts",
    find: "    await pointTo(directory, next);\n",
    replace: "    void pointTo;\n",
    suites: store,
  },
  {
    name: "lets LevelDB keep several values of a key for a cursor",
    file: "src/master/metastore/leveldb/write-order.ts",
    find: "      await this.#outdated;\n",
    replace: "      void this.#outdated;\n",
    suites: ["test/master/metastore/older-values.test.ts"],
  },
  {
    name: "takes a checkpoint while a compaction removes its files",
    file: "src/master/metastore/snapshot/checkpoint.ts",
    find: "while (!isDeepStrictEqual(before, growing));",
    replace: "while (!isDeepStrictEqual(before, before));",
    suites: ["test/master/metastore/snapshot/checkpoint.test.ts"],
  },
  {
    name: "takes a checkpoint beside a write",
    file: "src/master/metastore/database.ts",
    find: "this.#order.between(() => {",
    replace: "new WriteOrder().between(() => {",
    suites: ["test/master/metastore/snapshot/checkpoint.test.ts"],
  },
  {
    name: "reads of a checkpoint the older value of a key",
    file: "src/master/metastore/snapshot/checkpoint-entries.ts",
    find: "b.sequence - a.sequence",
    replace: "a.sequence - b.sequence",
    suites: ["test/master/metastore/snapshot/checkpoint.test.ts"],
  },
  {
    name: "installs files whose rows nobody has summed up",
    file: "src/master/metastore/snapshot/database-checker.ts",
    find: "await database.assertChecksum().finally(() => database.close());",
    replace: "await database.close();",
    suites: ["test/master/metastore/snapshot/checkpoint.test.ts"],
  },
  {
    name: "does not have LevelDB sync its batches",
    file: "src/master/metastore/leveldb/write-batches.ts",
    find: "await batch._write({ sync: true });",
    replace: "await batch._write({ sync: false });",
    suites: store,
  },
  {
    name: "installs a snapshot whose rows are not those that it sums up to",
    file: "src/master/metastore/snapshot/replacement.ts",
    find: "if (wanted.hash !== undefined && hash !== wanted.hash) {",
    replace: 'if (hash === "") {',
    suites: store,
  },
  {
    name: "takes a damaged chunk of a snapshot",
    file: "src/master/metastore/snapshot/chunk-codec.ts",
    find: "chunk.readUInt32BE(0) !== crc32(chunk.subarray(4))",
    replace: "crc32(chunk) < 0",
    suites: store,
  },
  {
    name: "answers rows that the disk has changed",
    file: "src/master/metastore/row-checksum.ts",
    find: "return sum === hash.low ? value : undefined;",
    replace: "return value;",
    suites: store,
  },
  {
    name: "goes on with a disk that has changed a row",
    file: "src/master/metastore/stored-rows.ts",
    find: "    this.onDamage?.(error);\n",
    replace: "",
    suites: store,
  },
  {
    name: "takes rows that say nothing of their entry for an empty state",
    file: "src/master/metastore/database.ts",
    find: "if (first !== undefined) throw",
    replace: "if (first === null) throw",
    suites: store,
  },
  {
    name: "opens LevelDB's files unseen",
    file: "src/master/metastore/database.ts",
    find: "if (found !== undefined) throw damage(path, found);",
    replace: "void found;",
    suites: store,
  },
  {
    name: "takes damage in LevelDB's log for its torn end",
    file: "src/master/metastore/leveldb/log.ts",
    find: "if (type === full || type === first) return true;",
    replace: "if (type === full || type === first) return false;",
    suites: store,
  },
  {
    name: "takes LevelDB's torn log for a damaged one",
    file: "src/master/metastore/leveldb/check.ts",
    find: "return broken?.isDamage === true ? broken.offset : undefined;",
    replace: "return broken?.offset;",
    suites: store,
  },
  {
    name: "looks at tables that a crash left and nobody reads",
    file: "src/master/metastore/leveldb/check.ts",
    find: "} else if (live.tables.has(number)) {",
    replace: "} else if (number !== -1) {",
    suites: store,
  },
  {
    name: "does not name the older log that was cut short while a later one goes on",
    file: "src/master/metastore/leveldb/check.ts",
    find: "i < lastUsed ? broken?.offset : damageIn(log);",
    replace: "damageIn(log);",
    suites: store,
  },
  {
    name: "opens a state whose logs lack an append between them",
    file: "src/master/metastore/leveldb/check.ts",
    find: "if (next !== undefined && sequence !== next) {",
    replace: "if (next !== undefined && sequence < 0n) {",
    suites: store,
  },
  {
    name: "opens a state whose older log is empty",
    file: "src/master/metastore/leveldb/check.ts",
    find: "if (i < lastUsed && appends.length === 0) return at(name, 0);",
    replace: "if (i < lastUsed && appends.length < 0) return at(name, 0);",
    suites: store,
  },
  {
    name: "opens a state whose first log is missing",
    file: "src/master/metastore/leveldb/check.ts",
    find: "if (live.firstLog > 0 && !logs.some(",
    replace: "if (live.firstLog < 0 && !logs.some(",
    suites: store,
  },
  {
    name: "takes a torn log for damage when an empty one is behind it",
    file: "src/master/metastore/leveldb/check.ts",
    find: "const lastUsed = logs.findLastIndex(({ appends }) => appends.length > 0);",
    replace: "const lastUsed = logs.length - 1;",
    suites: store,
  },
  {
    name: "begins an empty database where the log of one has lost its name",
    file: "src/master/metastore/leveldb/check.ts",
    find: "/\\.(ldb|sst|log)$/.test(name)",
    replace: "/\\.(ldb|sst)$/.test(name)",
    suites: store,
  },
  {
    name: "keeps the cells of writes that were taken back",
    file: "src/master/metastore/cache/savepoints.ts",
    find: "        active.truncate(cellCount);\n",
    replace: "        void cellCount;\n",
    suites: store,
  },
  {
    name: "does not find what is written after something was scanned and taken back",
    file: "src/master/metastore/cache/generation.ts",
    find: "this.#sortedUpTo = Math.min(this.#sortedUpTo, count);",
    replace: "void count;",
    suites: store,
  },
  {
    name: "forgets what is not on disk and was not asked for lately",
    file: "src/master/metastore/cache/row-table.ts",
    find: "        if (cell.generation !== 0) this.#young.set(cell, hash);\n",
    replace: "        void [cell, hash];\n",
    suites: store,
  },
  {
    name: "sorts all changed keys for the first who reads a few",
    file: "src/master/metastore/cache/sorted-keys.ts",
    find: "if (Math.min(below.length, others.length) < keys.length * minPart) return undefined;",
    replace: "if (below.length * minPart >= 0) return undefined;",
    suites: store,
  },
  {
    name: "forgets keys that come behind a piece that was sorted",
    file: "src/master/metastore/cache/sorted-keys.ts",
    find: "      piece.isSorted = false;\n",
    replace: "",
    suites: store,
  },
  {
    name: "leaves those hanging who wait for a flush while the store is closed",
    file: "src/master/metastore/flusher.ts",
    find: "for (const waiter of this.#waiters.splice(0)) waiter.reject(closed);",
    replace: "void closed;",
    suites: store,
  },
  {
    name: "begins a snapshot of a store that is being closed",
    file: "src/master/metastore/level-store.ts",
    find: "    // It may be closing by now.\n    this.#assertOpen();\n",
    replace: "",
    suites: store,
  },
  {
    name: "leaves deleted rows in the sum over the state",
    file: "src/master/metastore/state-hash.ts",
    find: "    this.#low = (this.#low - row.low) | 0;\n",
    replace: "",
    suites: store,
  },
  {
    name: "restores a backup to which something was appended",
    file: "src/master/backup/read.ts",
    find: "if ((await this.#file.stat()).size !== this.offset) {",
    replace: "if ((await this.#file.stat()).size < 0) {",
    suites: backup,
  },
  // Proposer
  {
    name: "answers with the results of an entry that replaced its own",
    file: "src/master/runtime/proposer.ts",
    find: "if (entry.term !== term || payload === undefined || applied === undefined) {",
    replace: "if (payload === undefined || applied === undefined) {",
    suites: proposer,
  },
  {
    name: "updates its table of sessions when it proposes a request, not when that is applied",
    file: "src/master/runtime/proposer.ts",
    find: "      const more = waiting.request.commands.length;\n",
    replace: `      const more = waiting.request.commands.length;
      const { session, sequence } = waiting.request;
      const table = ((this as any).table ??= new Set<string>());
      if (session !== 0 && table.has(session + "/" + sequence)) {
        waiting.resolve({ position: 0 as any, results: [] });
        continue;
      }
      table.add(session + "/" + sequence);
`,
    suites: proposer,
  },
  {
    name: "lets cluster time of its proposals go back",
    file: "src/master/runtime/proposer.ts",
    find: "const clusterTimeMs = Math.max(this.#lastClusterTimeMs, this.#leadership.clusterTimeMs());",
    replace: "const clusterTimeMs = this.#leadership.clusterTimeMs();",
    suites: proposer,
  },
  {
    name: "says that a request was not applied though nobody knows",
    file: "src/master/runtime/proposer.ts",
    find: `new WeirError("Unavailable", "Cannot tell whether the command was committed", {
            outcome: "unknown",`,
    replace: `new WeirError("Unavailable", "Cannot tell whether the command was committed", {
            outcome: "notApplied",`,
    suites: proposer,
  },
  {
    name: "counts bytes of a file in flight again when a step comes twice",
    file: "src/master/state/tree-ops/commands.ts",
    find: "isOver || isAhead) {",
    replace: "isOver) {",
    suites: ["test/master/state/tree-ops/tree-op.test.ts"],
  },
  {
    name: "takes a data job's way through the directories again, when it is the files' turn",
    file: "src/master/state/tree-ops/commands.ts",
    find: "if (stands === undefined || stands.after !== after || isOver || isAhead) {",
    replace: "if (stands === undefined || stands.after !== after || isAhead) {",
    suites: ["test/master/state/tree-ops/tree-op.test.ts"],
  },
  {
    name: "hands out a snapshot that lacks rows, when a thread reads it",
    file: "src/master/metastore/snapshot/state-snapshot.ts",
    find: "if (isWhole(range)) assertChecksum",
    replace: "if (isWhole(range) && path === '') assertChecksum",
    suites: ["test/master/metastore/rot.test.ts"],
  },
  {
    name: "leaves a row behind that is not on disk",
    file: "src/master/metastore/level-store.ts",
    find: "cell?.isReadAhead === true && cell.generation === 0",
    replace: "cell?.isReadAhead === true",
    suites: ["test/master/metastore/level-store.test.ts"],
  },
  {
    name: "moves a cell before the place of its hash when another is deleted",
    file: "src/master/metastore/cache/cell-map.ts",
    find: "((at - hashes[at]!) & mask) < ((at - gap) & mask)",
    replace: "at === gap",
    suites: ["test/master/metastore/cache/cell-map.test.ts"],
  },
];
