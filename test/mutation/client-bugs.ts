/** Bugs of what clients cache: what is served although it is superseded, or older than it may be. */
import type { Mutant } from "./mutant.ts";

const cache = ["test/client/metadata/cache.test.ts"];
const ages = ["test/client/metadata/response-age.test.ts"];
const feed = ["test/client/metadata/change-feed.test.ts"];

export const clientMutants: readonly Mutant[] = [
  {
    name: "tells a reader of the holes of another version",
    file: "src/client/read/layouts.ts",
    find: 'if (status.version !== version) return wanted === "data" ? at : size;',
    replace: "",
    suites: ["test/client/write/holes.test.ts"],
  },
  {
    name: "keeps the result of a command although a later change was told before",
    file: "src/client/metadata/cache.ts",
    find: "const isNews = index > this.#changed.of(status.inode).index;",
    replace: "const isNews = index > 0;",
    suites: cache,
  },
  {
    name: "keeps the name that a command made although its entry was told before",
    file: "src/client/metadata/cache.ts",
    find: "const isNews = index > this.#changed.of(key).index;",
    replace: "const isNews = index >= this.#changed.of(key).index;",
    suites: cache,
  },
  {
    name: "keeps a name whose inode was renamed",
    file: "src/client/metadata/cache.ts",
    find: "this.#renamed.note(child, at);",
    replace: "",
    suites: cache,
  },
  {
    name: "takes a name for absent still that came meanwhile",
    file: "src/client/metadata/cache.ts",
    find: "this.#relisted.note(parent, at);",
    replace: "",
    suites: cache,
  },
  {
    name: "does not tell clients that an inode moved into another directory",
    file: "src/master/state/namespace/links.ts",
    find: "  if (from.parent !== to.parent) context.notes.link(to.parent, child.id);",
    replace: "",
    suites: ["test/master/state/every-command.test.ts"],
  },
  {
    name: "counts the age of what is cached from its arrival",
    file: "src/client/metadata/cache.ts",
    find: "this.#statuses.set(status.inode, { value: status, index, requestedAtMs });",
    replace:
      "this.#statuses.set(status.inode, { value: status, index, requestedAtMs: this.#clock.monotonicMs() });",
    suites: cache,
  },
  {
    name: "counts the age of a repeated command from its last try",
    file: "src/client/session.ts",
    find: "return { index: indexOfPosition(position), requestedAtMs, position, results };",
    replace:
      "return { index: indexOfPosition(position), requestedAtMs: open.lastHeardMs, position, results };",
    suites: ages,
  },
  {
    name: "takes a layout for as old as its arrival",
    file: "src/client/read/layouts.ts",
    find: "{ index: appliedIndex, requestedAtMs }",
    replace: "{ index: appliedIndex, requestedAtMs: this.#clock.monotonicMs() }",
    suites: ages,
  },
  {
    name: "confirms the feed with an answer that overtook changes",
    file: "src/client/metadata/change-feed.ts",
    find: "told.confirm(feedIndex, requestedAtMs);",
    replace: "told.confirm(0, requestedAtMs);",
    suites: feed,
  },
  {
    name: "waits for the feed to tell of entries that change nothing",
    file: "src/client/metadata/change-feed.ts",
    find: "told.confirm(feedIndex, requestedAtMs);",
    replace: "told.confirm(feedIndex + 1, requestedAtMs);",
    suites: feed,
  },
  {
    name: "says of the feed that it tells of entries without changes",
    file: "src/master/reads/change-feed.ts",
    find: `    if (changes.size === 0) return;
    this.#lastPublished = index;`,
    replace: `    this.#lastPublished = index;
    if (changes.size === 0) return;`,
    suites: ["test/master/reads/change-feed.test.ts"],
  },
  {
    name: "leaves out changes where several entries make one item",
    file: "src/master/reads/change-feed.ts",
    find: "      if (notes > maxItemNotes) break;\n      ({ index, changes } = next);",
    replace: "      ({ index, changes } = next);\n      if (notes > maxItemNotes) break;",
    suites: ["test/master/reads/change-feed.test.ts"],
  },
  {
    name: "says that nothing was written when a file was emptied and the rest failed",
    file: "src/client/files/file-streams.ts",
    find: "throw error instanceof WeirError ? withOutcomeUnknown(error) : error;",
    replace: "throw error;",
    suites: ["test/client/files/file-streams.test.ts"],
  },
  {
    name: "says that nothing was written when a file is published and its store is not heard of",
    file: "src/client/files/open-file.ts",
    find: "throw error instanceof WeirError ? withOutcomeUnknown(error) : error;",
    replace: "throw error;",
    suites: ["test/client/files/open-file.test.ts"],
  },
  {
    name: "lets a change in part end that a job can make a lost file anew",
    file: "src/client/files/open-files.ts",
    find: "if (status.lineageId !== undefined) throw error;",
    replace: "",
    suites: ["test/client/inode-client.test.ts"],
  },
  {
    name: "leaves a sender waiting for credit whose stream has ended",
    file: "src/blocks/credit.ts",
    find: "    this.#error ??= error;\n    this.#wake?.();",
    replace: "    this.#error ??= error;",
    suites: ["test/blocks/credit.test.ts"],
  },
  {
    name: "has workers of a chain wait for each other longer than the writer for them",
    file: "src/blocks/serve-write.ts",
    find: "const options = { resumeAt, signal, degrade: true, silenceMs };",
    replace: "const options = { resumeAt, signal, degrade: true };",
    suites: ["test/blocks/silent-worker.test.ts"],
  },
  {
    name: "leaves small files where they are far, however often they are read",
    file: "src/client/read/file-reader.ts",
    find: "if (size <= runBytes && this.#readUpTo >= size) this.#bringNear();",
    replace: "",
    suites: ["test/worker/read/loading-blocks.test.ts"],
  },
  {
    name: "moves the times of a file that was looked at when it is closed",
    file: "src/client/write/inode-writer.ts",
    find: "    this.#isSeen = true;",
    replace: "",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "counts the version of another client as its own after a truncation",
    file: "src/client/write/inode-writer.ts",
    find: "this.#targets.onCommitted(fresh, at, fresh.version);",
    replace: "this.#targets.onCommitted(fresh, at, fresh.version - 1);",
    suites: ["test/client/write/inode-writer.test.ts"],
  },
  {
    name: "reads in its own way where a policy of the path says another",
    file: "src/client/read/layouts.ts",
    find: "(layout.cache ?? layout.promote) !== undefined",
    replace: "layout.cache === false",
    suites: ["test/client/own-types.test.ts"],
  },
  {
    name: "takes what a client writes with by default for its wish",
    file: "src/client/metadata/inode-commands.ts",
    find: "own !== undefined ? true : undefined",
    replace: "own !== undefined ? false : undefined",
    suites: ["test/client/own-types.test.ts"],
  },
];
