/**
 * Hedged reads: if one worker is slow to send the first byte, the next replica is requested too.
 * The first worker to respond wins, and the other request is cancelled.
 *
 * Invariants
 * 1. At most two requests run at once, the second only if the hedging budget allows it.
 * 2. The slower worker does not count as failed. It is tried again if all others fail.
 * 3. A hedged request never names the UFS, so it cannot fetch the same bytes a second time.
 * 4. A wait in the client does not count against a worker. A hedged request skips that wait, which
 *    may be for the slow worker.
 */
import { hasCode, redirectOf, WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { BlockRead, ReadControl } from "../types.ts";

export interface ReadSource extends Pick<BlockRead, "reader" | "isRedirected"> {
  readonly worker: WorkerId;
  /** If set, the worker reads the UFS on a miss. */
  readonly ufs: BlockRead["ufs"];
}

/** The hedging policy. */
export interface Replicas {
  /** Returns whether the worker was recently slow or failed. */
  avoids(worker: WorkerId): boolean;
  /** Records the start of a read from `worker`. */
  begin(worker: WorkerId): ReplicaRead;
  /**
   * Calls `onLate` once a read has waited long enough to try a second replica. Returns a function
   * that cancels the timer.
   */
  whenLate(onLate: () => void): () => void;
  /** Returns whether the rate limit allows another hedged read, and if so counts it. */
  tryHedge(): boolean;
}

export interface ReplicaRead {
  /** Records that the request has waited in the client until now. */
  sent(): void;
  /** Records the arrival of a replica's first byte. */
  answered(): void;
  ended(outcome: End): void;
}

/**
 * How a read ended. `late` means that another source responded first. `failed` means that the
 * worker is unreachable or overloaded.
 */
export type End = "done" | "failed" | "late";

export interface HedgedReadOptions {
  readonly read: (source: ReadSource, control: ReadControl) => AsyncIterable<Uint8Array>;
  readonly signal: AbortSignal;
  readonly replicas: Replicas | undefined;
  /** Called for each failed source. Throwing aborts the read. */
  readonly onFailure: (source: ReadSource, error: unknown) => void;
}

type First = { readonly chunk: IteratorResult<Uint8Array> } | { readonly error: unknown };

/** Measures the hedging delay, which starts again after a wait in the client. */
class HedgeTimer {
  readonly late: Promise<undefined>;
  #start: (() => () => void) | undefined;
  #cancel: (() => void) | undefined;

  constructor(replicas: Replicas) {
    this.late = new Promise((resolve) => {
      this.#start = () => replicas.whenLate(() => resolve(undefined));
    });
    this.onQueued(false);
  }

  readonly onQueued = (isQueued: boolean): void => {
    this.#cancel?.();
    this.#cancel = isQueued ? undefined : this.#start?.();
  };

  stop(): void {
    this.#cancel?.();
    this.#start = undefined;
  }
}

/** A read in flight from one source. */
class Reading {
  readonly source: ReadSource;
  /** Resolves with the first chunk or with the read's error. Never rejects. */
  readonly first: Promise<{ readonly reading: Reading; readonly result: First }>;
  readonly #chunks: AsyncIterator<Uint8Array>;
  readonly #abort = new AbortController();
  readonly #outer: AbortSignal;
  readonly #tracker: ReplicaRead | undefined;

  constructor(
    source: ReadSource,
    { read, signal, replicas }: HedgedReadOptions,
    { isUrgent, onQueued }: Omit<ReadControl, "signal">,
  ) {
    this.source = source;
    this.#outer = signal;
    signal.addEventListener("abort", this.#onAbort, { once: true });
    this.#tracker = replicas?.begin(source.worker);
    const control: ReadControl = {
      signal: this.#abort.signal,
      isUrgent,
      onQueued: (isQueued) => {
        if (!isQueued) this.#tracker?.sent();
        onQueued?.(isQueued);
      },
    };
    this.#chunks = read(source, control)[Symbol.asyncIterator]();
    this.first = this.#chunks.next().then(
      (chunk) => {
        this.#tracker?.answered();
        return { reading: this, result: { chunk } };
      },
      (error: unknown) => ({ reading: this, result: { error } }),
    );
  }

  next(): Promise<IteratorResult<Uint8Array>> {
    return this.#chunks.next();
  }

  async end(outcome: End): Promise<void> {
    this.#outer.removeEventListener("abort", this.#onAbort);
    this.#tracker?.ended(outcome);
    await this.#chunks.return?.();
  }

  /** Cancels a read that has not responded. */
  cancel(outcome: "done" | "late"): void {
    this.#abort.abort(new WeirError("Cancelled", "Another replica responded first"));
    this.end(outcome).catch(() => undefined);
  }

  readonly #onAbort = (): void => {
    this.#abort.abort(this.#outer.reason);
  };
}

/**
 * Yields chunks from the first worker to respond, until its read ends or fails. `sources` lists the
 * candidate workers and must not be empty; those that were used are removed from it.
 */
export async function* hedgedRead(
  sources: ReadSource[],
  options: HedgedReadOptions,
): AsyncGenerator<Uint8Array, void, undefined> {
  const { replicas, onFailure } = options;
  const mayHedge = replicas !== undefined && sources.length > 1 && sources[1]!.ufs === undefined;
  const timer = mayHedge ? new HedgeTimer(replicas) : undefined;
  const preferred = new Reading(sources.shift()!, options, { onQueued: timer?.onQueued });
  let asked = [preferred];
  let reading: Reading | undefined;
  let outcome: End = "done";
  try {
    let late = timer?.late;
    let first: IteratorResult<Uint8Array> | undefined;
    while (first === undefined) {
      const answers = asked.map((each) => each.first);
      const answer = await Promise.race(late === undefined ? answers : [...answers, late]);
      if (answer === undefined) {
        late = undefined;
        if (replicas?.tryHedge() === true)
          asked.push(new Reading(sources.shift()!, options, { isUrgent: true }));
        continue;
      }
      const { result } = answer;
      asked = asked.filter((each) => each !== answer.reading);
      reading = answer.reading;
      if ("chunk" in result) {
        first = result.chunk;
      } else if (asked.length === 0) {
        throw result.error;
      } else {
        onFailure(reading.source, result.error);
        await reading.end(endBy(result.error));
        reading = undefined;
      }
    }
    timer?.stop();
    for (const slower of asked) {
      // Record the losing worker as slow only if it was asked first. The hedged request started
      // later, so its losing says nothing about its worker's speed.
      slower.cancel(slower === preferred ? "late" : "done");
      sources.push(slower.source);
    }
    asked = [];
    for (let next = first; next.done !== true; next = await reading!.next()) yield next.value;
  } catch (error) {
    if (reading === undefined) throw error;
    outcome = endBy(error);
    onFailure(reading.source, error);
  } finally {
    timer?.stop();
    for (const each of asked) each.cancel("done");
    await reading?.end(outcome);
  }
}

function endBy(error: unknown): End {
  if (redirectOf(error) !== undefined) return "done";
  return hasCode(error, "Unavailable", "DeadlineExceeded", "Busy") ? "failed" : "done";
}
