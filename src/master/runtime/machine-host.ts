/**
 * Connects the state machine to Raft: applies committed entries to the metastore, publishes their
 * results, and creates and installs snapshots.
 *
 * Invariants
 * 1. Entries are applied in order, exactly once. Every kind of entry advances the applied index.
 * 2. No other code changes the replicated state.
 * 3. A speculative execution has no effect until its entry is committed.
 */
import { assert, setAssertionHandler } from "../../lib/assert.ts";
import { decode } from "../../lib/codec/schema.ts";
import { RateLimitedCalls } from "../../lib/event-loop.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import type { Entry } from "../../raft/types.ts";
import type { StateMachineHost } from "../../raft/host/node.ts";
import type { HeldSnapshot, SnapshotMeta } from "../../raft/host/node-options.ts";
import { type EntryPayload, entryPayload } from "../../rpc/protocol/commands.ts";
import { type AppliedEntry, applyEntry, rangesOf } from "../state/machine.ts";
import { configurationKey } from "../state/core/keys.ts";
import { storedConfiguration } from "../state/core/model.ts";
import { PrefetchPlan } from "../state/prefetch.ts";
import { rowsOf } from "../metastore/snapshot/state-snapshot.ts";
import type { Metastore, PointReader } from "../metastore/types.ts";
import { WriteSet } from "../metastore/write-set.ts";
import { abortError } from "./signals.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { incompatibility } from "../../lib/codec/format-version.ts";
import { thisBuild } from "../../lib/package.ts";
import { UnsupportedVersion } from "../state/cluster/cluster-version.ts";
import { clusterOf } from "../state/core/queries.ts";

/** Emitted after each entry is applied. Only command entries have `payload` and `applied`. */
export interface AppliedEvent {
  readonly index: number;
  readonly term: number;
  readonly payload: EntryPayload | undefined;
  readonly applied: AppliedEntry | undefined;
}

/** An entry whose requests are refused, because applying them crashes every master. */
export interface SkippedEntry {
  readonly index: number;
  readonly term: number;
}

/** A larger entry is a batch, for which throughput matters more than latency. */
const maxSpeculativeBytes = 1024;

/** A log entry with commands. */
interface Proposal {
  readonly index: number;
  readonly term: number;
  readonly payload: Uint8Array;
}

/** The outcome that an entry will have if it is committed. */
interface Speculation extends AppliedEvent {
  readonly writes: WriteSet;
}

export class MachineHost implements StateMachineHost {
  readonly #metastore: Metastore;
  readonly #onApplied: (event: AppliedEvent) => void;
  readonly #onInstalled: (index: number) => void;
  readonly #skipped: readonly SkippedEntry[];
  #appliedTerm: number;
  #speculation: Speculation | undefined;
  /** Callers waiting for an index to be applied. */
  #waiting: { readonly index: number; readonly resolve: () => void }[] = [];
  readonly #reached = new RateLimitedCalls();

  /** @throws WeirError `NotSupported` if this build does not support the state's cluster version */
  constructor(options: {
    metastore: Metastore;
    onApplied: (event: AppliedEvent) => void;
    /** The state was replaced by a snapshot at `index`. */
    onInstalled: (index: number) => void;
    /** Entries whose requests are refused instead of executed. */
    skipped?: readonly SkippedEntry[];
  }) {
    this.#skipped = options.skipped ?? [];
    this.#metastore = options.metastore;
    this.#onApplied = options.onApplied;
    this.#onInstalled = options.onInstalled;
    this.#appliedTerm = options.metastore.flushedTerm;
    requireSupportedState(options.metastore);
  }

  get clusterVersion(): number | undefined {
    return clusterOf(this.#metastore)?.version;
  }

  get appliedIndex(): number {
    return this.#metastore.appliedIndex;
  }

  get appliedTerm(): number {
    return this.#appliedTerm;
  }

  /** Returns the last committed configuration and its index. Do not modify the payload. */
  configuration(): { readonly index: number; readonly payload: Uint8Array } | undefined {
    return this.#metastore.read(storedConfiguration, configurationKey);
  }

  /**
   * Executes a proposed entry while the followers write it, so that its commit only has to store
   * the changed rows. The state machine is deterministic, so the outcome is the same. Does nothing
   * unless the entry is the next to be applied, is small and needs no asynchronous reads.
   */
  speculate(entry: Proposal): void {
    const { index, term } = entry;
    if (index !== this.appliedIndex + 1 || entry.payload.length > maxSpeculativeBytes) return;
    const metastore = this.#metastore;
    // A read that fails here fails again when the entry is applied.
    const mustWait = (keys: readonly string[]) =>
      metastore.readAhead(keys)?.catch(() => undefined) !== undefined;
    try {
      naming(entry, () => {
        const payload = decode(entryPayload, entry.payload, "entry");
        const ahead = new PrefetchPlan(payload);
        if (mustWait(ahead.named()) || rangesOf(payload, metastore).length > 0) return;
        for (const keys of ahead.following(metastore)) if (mustWait(keys)) return;
        const writes = new WriteSet(metastore);
        const applied = applyEntry(writes, index, payload);
        this.#speculation = { index, term, payload, applied, writes };
      });
    } catch {
      // The state is untouched. `apply` reports the failure if the entry is committed.
    }
  }

  async apply(entries: readonly Entry[]): Promise<void> {
    for (const entry of entries) {
      const known = this.#speculation;
      this.#speculation = undefined;
      if (entry.kind !== "command") {
        if (entry.kind === "configuration") {
          // Store the Raft membership in the metastore, so that snapshots include it.
          const stored = { index: entry.index, payload: new Uint8Array(entry.payload) };
          this.#metastore.write(storedConfiguration, configurationKey, stored);
        }
        this.#finish(entry);
        continue;
      }
      const isSkipped = this.#skipped.some(
        ({ index, term }) => index === entry.index && term === entry.term,
      );
      // Index and term identify an entry and everything before it (Raft, section 5.3).
      if (!isSkipped && known?.index === entry.index && known.term === entry.term) {
        naming(entry, () => known.writes.applyTo(this.#metastore));
        this.#finish(entry, known.payload, known.applied);
        continue;
      }
      const payload = isSkipped
        ? asRefused(entry)
        : naming(entry, () => decode(entryPayload, entry.payload, "entry"));
      if (payload === undefined) {
        this.#finish(entry);
        continue;
      }
      // Await only if rows must be read from disk. Most entries are applied synchronously.
      const ahead = new PrefetchPlan(payload);
      const reading = this.#metastore.readAhead(ahead.named());
      if (reading !== undefined) await reading;
      const ranges = naming(entry, () => rangesOf(payload, this.#metastore));
      if (ranges.length > 0) await this.#metastore.load(ranges);
      for (const keys of ahead.following(this.#metastore)) {
        const more = this.#metastore.readAhead(keys);
        if (more !== undefined) await more;
      }
      const applied = naming(entry, () => applyEntry(this.#metastore, entry.index, payload));
      this.#finish(entry, payload, applied);
      if (ranges.length > 0) this.#metastore.release(ranges);
    }
    this.#wake();
  }

  /** Resolves when everything up to `index` is applied. Rejects with the signal's reason. */
  waitApplied(index: number, signal: AbortSignal): Promise<void> {
    if (this.appliedIndex >= index) return Promise.resolve();
    const stopped = () => abortError(signal, "Stopped waiting for the log to be applied");
    return scopedWait(({ resolve, reject, onAbort }) => {
      if (signal.aborted) throw stopped();
      const waiter = { index, resolve };
      this.#waiting.push(waiter);
      onAbort(signal, () => {
        this.#waiting = this.#waiting.filter((each) => each !== waiter);
        reject(stopped());
      });
    });
  }

  /** Returns the last entry whose effects are durable in the metastore. */
  flushedIndex(): { index: number; term: number } {
    return { index: this.#metastore.flushedIndex, term: this.#metastore.flushedTerm };
  }

  async snapshot(): Promise<HeldSnapshot> {
    const snapshot = await this.#metastore.snapshot();
    return {
      meta: { index: snapshot.index, term: snapshot.term, hash: snapshot.hash },
      chunks: () => snapshot.chunks(),
      files: snapshot.files,
      close: () => snapshot.close(),
    };
  }

  async install(
    { index, term, hash, isFiles }: SnapshotMeta,
    chunks: AsyncIterable<Uint8Array>,
  ): Promise<void> {
    assert(index > this.appliedIndex, "a snapshot replaces a newer state");
    if (isFiles === true) await this.#metastore.installFiles(index, term, chunks, hash);
    else await this.#metastore.install(index, term, rowsOf(chunks), hash);
    requireSupportedState(this.#metastore);
    this.#appliedTerm = term;
    this.#onInstalled(index);
    this.#wake();
  }

  #finish({ index, term }: Entry, payload?: EntryPayload, applied?: AppliedEntry): void {
    this.#metastore.applied(index, term);
    this.#appliedTerm = term;
    this.#onApplied({ index, term, payload, applied });
  }

  #wake(): void {
    const applied = this.appliedIndex;
    if (this.#waiting.length === 0) return;
    const ready = this.#waiting.filter((each) => each.index <= applied);
    if (ready.length === 0) return;
    this.#waiting = this.#waiting.filter((each) => each.index > applied);
    this.#reached.add(ready.map(({ resolve }) => resolve));
  }
}

/** @throws WeirError `NotSupported` if this build does not support the state's cluster version */
export function requireSupportedState(state: PointReader): void {
  const version = clusterOf(state)?.version;
  if (version !== undefined) requireSupported(version);
}

function requireSupported(clusterVersion: number): void {
  const reason = incompatibility(thisBuild, "master", clusterVersion);
  if (reason === undefined) return;
  throw new WeirError("NotSupported", `Cannot use the cluster's metadata: this master ${reason}`);
}

/** Runs a step of applying an entry. A failure ends the master, so its error names the entry. */
function naming<T>({ index, term }: Proposal, step: () => T): T {
  // Let a failed assertion get here too. The state machine catches nothing but its refusals.
  const handler = setAssertionHandler(undefined);
  try {
    return step();
  } catch (cause) {
    // Skipping this entry would be the wrong advice.
    if (cause instanceof UnsupportedVersion) requireSupported(cause.version);
    const { code, message } = toWeirError(cause, "The state machine failed");
    const hint = "If every master fails on it, see: weir journal skip --help";
    throw new WeirError(
      code,
      `Cannot apply log entry ${index} of term ${term}: ${message}. ${hint}`,
      { cause },
    );
  } finally {
    setAssertionHandler(handler);
  }
}

/**
 * Returns an entry with every command replaced by a refusal, or undefined if it cannot be decoded.
 * Sessions remember the refusals, so a client's retry does not bring the same request back.
 */
function asRefused({ index, payload }: Entry): EntryPayload | undefined {
  const detail = `an operator has skipped log entry ${index}`;
  const refusal = { kind: "refuseCommand", code: "Internal", detail } as const;
  try {
    const entry = decode(entryPayload, payload, "entry");
    const requests = entry.requests.map((each) => ({
      ...each,
      commands: each.commands.map(() => refusal),
    }));
    return { ...entry, requests };
  } catch {
    return undefined;
  }
}
