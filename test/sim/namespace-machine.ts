/**
 * Runs the real namespace state machine in a simulated node, on an in-memory metastore. Snapshots
 * use the real chunk format.
 */
import { indexOfPosition, rootInodeId, type SessionId, type WorkerId } from "../../src/lib/ids.ts";
import { decodeConfiguration } from "../../src/raft/membership/configuration-codec.ts";
import type { Entry } from "../../src/raft/types.ts";
import { decode, encode } from "../../src/lib/codec/schema.ts";
import type { CommandResult } from "../../src/rpc/protocol/command-result.ts";
import { type Command, type EntryPayload, entryPayload } from "../../src/rpc/protocol/commands.ts";
import { type AppliedEvent, MachineHost } from "../../src/master/runtime/machine-host.ts";
import { applyEntry } from "../../src/master/state/machine.ts";
import { MemoryMetastore } from "../support/fakes/memory-metastore.ts";
import { sessionCount } from "./session-rows.ts";
import type { ClientRequest, Image, Outcome, StateMachine } from "./state-machine.ts";
import { require } from "./violation.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";

/** The worker that holds all written data. */
export const registered: Extract<Command, { kind: "registerWorker" }> = {
  kind: "registerWorker",
  uuid: "worker",
  host: "127.0.0.1",
  address: "127.0.0.1:1",
  tiers: [],
};
export const workerId = 1 as WorkerId;

/** Returns the state at index 0: the root, a worker, and sessions 1 to `sessionCount`. */
function begin(): MemoryMetastore {
  const metastore = new MemoryMetastore();
  const open: Command = { kind: "openSession", clientName: "client", timeoutMs: 10_000 };
  const commands: Command[] = [
    {
      kind: "bootstrap",
      hiddenKey: "key",
      clusterId: "simulated",
      clusterName: "simulated",
      blockSizeBytes: 100,
      rootUri: "file:///root",
      rootOptions: {},
      uid: 0,
      gid: 0,
      version: formatVersion,
    },
    ...Array.from({ length: sessionCount }, () => open),
    // Comes after the sessions, whose ids are their positions.
    registered,
    { kind: "loadPage", directory: rootInodeId, entries: [], listedAtIndex: 1, last: true },
  ];
  const entry = entryOf({ session: 0, sequence: 0, acknowledgedBelow: 0 }, { commands });
  const { results } = applyEntry(metastore, 0, decode(entryPayload, entry, "entry"));
  require(results[0]!.every(({ ok }) => ok), () => `no beginning: ${JSON.stringify(results)}`);
  void metastore.flush();
  return metastore;
}

const noTime = { clusterTimeMs: 0, wallTime: { sec: 1_700_000_000, nsec: 0 } };

/** An entry with one request. */
export function entryOf(
  { session, sequence, acknowledgedBelow }: ClientRequest,
  {
    commands,
    atomic = false,
  }: { readonly commands: readonly Command[]; readonly atomic?: boolean },
  time: Pick<EntryPayload, "clusterTimeMs" | "wallTime"> = noTime,
): Uint8Array {
  const id = session as SessionId;
  const request = { session: id, sequence, acknowledgedBelow, atomic, commands };
  return encode(entryPayload, { ...time, requests: [{ ...request, caller: "superuser" }] });
}

/** Formats results as text, omitting undefined fields. A decoded result has `ok` in another place. */
export function answerOf(results: readonly CommandResult[]): string {
  return JSON.stringify(results.map(({ ok, ...fields }) => ({ ok, ...fields })));
}

/** Error codes with which the session table rejects outdated requests. */
const refusals: readonly string[] = ["SessionExpired", "SequenceForgotten"];

export class NamespaceMachine implements StateMachine {
  #metastore: MemoryMetastore;
  #host: MachineHost;
  #event: AppliedEvent | undefined;

  constructor() {
    this.#metastore = begin().crash();
    this.#host = this.#newHost();
  }

  get metastore(): MemoryMetastore {
    return this.#metastore;
  }
  get index(): number {
    return this.#host.appliedIndex;
  }
  get hash(): string {
    return this.#metastore.hash();
  }
  get configuration(): StateMachine["configuration"] {
    const stored = this.#host.configuration();
    return stored && { index: stored.index, value: decodeConfiguration(stored.payload) };
  }
  get flushed(): StateMachine["flushed"] {
    return this.#host.flushedIndex();
  }

  restart(): void {
    this.#metastore = this.#metastore.crash();
    this.#host = this.#newHost();
  }

  async apply(entry: Entry): Promise<Outcome> {
    await this.#host.apply([entry]);
    const { payload, applied } = this.#event!;
    const request = payload?.requests[0];
    if (request === undefined || request.session === 0) {
      return { of: undefined, served: undefined, position: entry.index, answer: "" };
    }
    const results = applied!.results[0]!;
    const isRefused = results.every((result) => !result.ok && refusals.includes(result.code));
    return {
      of: request,
      served: applied!.replayed[0]! ? "replay" : isRefused ? "refuse" : "execute",
      position: indexOfPosition(applied!.positions[0]!),
      answer: answerOf(results),
    };
  }

  flush(): () => void {
    return () => void this.#metastore.flush();
  }

  snapshot(whenTaken: (image: Image) => void): void {
    const take = async () => {
      const snapshot = await this.#host.snapshot();
      const { meta } = snapshot;
      const all: Uint8Array[] = [];
      for await (const chunk of snapshot.chunks()) all.push(chunk);
      await snapshot.close();
      whenTaken({ ...meta, hash: meta.hash!, chunks: all });
    };
    void take();
  }

  async install({ index, term, hash, chunks }: Image): Promise<void> {
    async function* all() {
      yield* chunks;
    }
    const meta = hash === "" ? { index, term } : { index, term, hash: String(hash) };
    await this.#host.install(meta, all());
  }

  #newHost(): MachineHost {
    return new MachineHost({
      metastore: this.#metastore,
      onApplied: (event) => {
        this.#event = event;
      },
      onInstalled: () => undefined,
    });
  }
}
