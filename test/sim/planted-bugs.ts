/** Bugs injected around the Raft core to prove that the simulation's checks can fail. */
import { decode, encode } from "../../src/lib/codec/schema.ts";
import { decodeChunk } from "../../src/master/metastore/snapshot/chunk-codec.ts";
import { entryPayload, type Request } from "../../src/rpc/protocol/commands.ts";
import type { Output, RaftCore } from "../../src/raft/core.ts";
import type { Faults } from "./faults.ts";
import type { Image } from "./state-machine.ts";
import type { Journal } from "../../src/raft/journal.ts";
import type { Entry, Index, NodeId } from "../../src/raft/types.ts";

export interface PlantedBug {
  /** Fault settings that expose the bug quickly. */
  readonly faults?: Partial<Faults>;
  /** Wraps the host's journal. */
  readonly journal?: (journal: Journal) => Journal;
  /** Alters the core's output. */
  readonly output?: (output: Output, core: RaftCore) => Output;
  /** Alters an entry before it is applied. */
  readonly entry?: (entry: Entry, id: NodeId) => Entry;
  /** Alters a snapshot before it is installed. */
  readonly image?: (image: Image) => Image;
  /** The state machine is the product's namespace. */
  readonly namespace?: boolean;
  /** False: the plain state machine forgets what it has executed. */
  readonly remembers?: boolean;
}

/** Returns the journal with some methods overridden. */
function altered(journal: Journal, changes: Partial<Journal>): Journal {
  return {
    get state() {
      return journal.state;
    },
    get diskFull() {
      return journal.diskFull;
    },
    initialize: (identity) => journal.initialize(identity),
    append: (batch) => journal.append(batch),
    oldestWriteAgeMs: () => journal.oldestWriteAgeMs(),
    compact: (index, term) => journal.compact(index, term),
    reset: (index, term) => journal.reset(index, term),
    sizeBytes: () => journal.sizeBytes(),
    close: () => journal.close(),
    ...changes,
  };
}

/** Returns the entry with its session requests altered. */
function changed(entry: Entry, change: (request: Request) => Request): Entry {
  if (entry.kind !== "command") return entry;
  const payload = decode(entryPayload, entry.payload, "entry");
  const requests = payload.requests.map((each) => (each.session === 0 ? each : change(each)));
  return { ...entry, payload: encode(entryPayload, { ...payload, requests }) };
}

export const plantedBugs = {
  "acknowledges before the disk has it": {
    claim: /not on the disks of a quorum|its disk does not hold/u,
    journal: (journal) =>
      altered(journal, {
        append: (batch) => {
          void journal.append(batch).catch(() => undefined);
          return Promise.resolve();
        },
      }),
  },
  "does not write its vote": {
    claim: /votes for/u,
    faults: { harms: ["kill", "powerLoss"], harmEveryMs: 60 },
    journal: (journal) =>
      altered(journal, {
        append: ({ hardState, entries }) =>
          journal.append({
            hardState: hardState && { term: hardState.term, vote: undefined },
            entries,
          }),
      }),
  },
  "writes nothing of its term": {
    claim: /has another entry|votes for|lowers the term|from a future term/u,
    journal: (journal) =>
      altered(journal, { append: ({ entries }) => journal.append({ entries }) }),
  },
  "sends what waits for the disk at once": {
    claim: /not on the disks of a quorum/u,
    output: (output) => ({
      ...output,
      send: [...output.send, ...output.sendAfterPersist],
      sendAfterPersist: [],
    }),
  },
  "answers reads from what it has": {
    claim: /reads at/u,
    output: (output, core) => ({
      ...output,
      reads: output.reads.map(({ id }) => ({ id, index: Math.max(0, core.baseIndex) as Index })),
    }),
  },
  "applies something else than the others": {
    claim: /holds another state/u,
    entry: (entry, id) =>
      id === "n1" && entry.kind === "command" && entry.index % 50 === 49
        ? { ...entry, payload: Buffer.from([...entry.payload, 1]) }
        : entry,
  },
  "executes a retried request again": { claim: /executes request/u, remembers: false },
  "executes a retried command of the namespace again": {
    claim: /executes request|is told .* which ran at/u,
    namespace: true,
    entry: (entry) => changed(entry, (request) => ({ ...request, sequence: entry.index })),
  },
  "does something else than was asked for": {
    claim: /is answered .* wanted/u,
    namespace: true,
    entry: (entry) =>
      changed(entry, (request) => ({
        ...request,
        commands: request.commands.map((command) =>
          command.kind === "rename" ? { ...command, noReplace: !command.noReplace } : command,
        ),
      })),
  },
  "takes back nothing of an atomic request": {
    claim: /is answered .* wanted|is served by/u,
    namespace: true,
    entry: (entry) => changed(entry, (request) => ({ ...request, atomic: false })),
  },
  "installs a snapshot without looking at it": {
    claim: /holds another state/u,
    namespace: true,
    faults: { damageOneIn: 2, retainedEntries: 1, harms: ["kill", "partition"] },
    image: (image) => {
      try {
        for (const chunk of image.chunks) decodeChunk(chunk);
        return { ...image, hash: "" };
      } catch {
        // Checksum failures are covered by another check.
        return image;
      }
    },
  },
  "campaigns for no reason": {
    claim: /elections within|not within/u,
    output: (output) => ({
      ...output,
      send: output.send.filter(
        (message) => message.kind !== "append" || message.entries.length > 0,
      ),
    }),
  },
  "leaves an entry out of what it sends": {
    claim: /has (entry|another entry)|leaves a gap/u,
    output: (output) => ({
      ...output,
      send: output.send.map((message) =>
        message.kind === "append" && message.entries.length > 1
          ? { ...message, entries: message.entries.slice(1) }
          : message,
      ),
    }),
  },
  "never campaigns": {
    claim: /not within/u,
    output: (output) => ({
      ...output,
      send: output.send.filter(({ kind }) => kind !== "requestVote"),
    }),
  },
} as const satisfies Readonly<Record<string, PlantedBug & { readonly claim: RegExp }>>;
