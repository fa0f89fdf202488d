/**
 * Reads a stretch from the first of several places, and from the next copy as well when the first byte is late: who answers
 * first goes on, the other one is cancelled.
 *
 * Invariants
 * 1. At most two places are asked at once, and the second one only as `Replicas` allows.
 * 2. Who lost a race is asked again when nobody else is left: to be slow is not to fail.
 */
import { hasCode, WeirError } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { BlockRead } from "./types.ts";

export interface Place {
  readonly worker: WorkerId;
  readonly ufs: BlockRead["ufs"];
  /** It had a copy when the layout was made; else it would read the store. */
  readonly isCopy: boolean;
}

/** What a client knows of the workers that have copies. */
export interface Replicas {
  /** The workers, those first that are to be asked first. */
  inOrder(workers: readonly WorkerId[]): readonly WorkerId[];
  /** A worker is asked from now on. */
  begin(worker: WorkerId): ReplicaRead;
  /** Calls `onLate` once when the first byte of a read that begins now is late; the answer takes it back. */
  whenLate(onLate: () => void): () => void;
  /** Whether another copy may be asked now beside the one that is late; if so, it is counted. */
  takeSecond(): boolean;
}

export interface ReplicaRead {
  /** The first byte of a copy is here. */
  answered(): void;
  ended(how: End): void;
}

/** `late`: another one was faster; `failed`: the worker is in trouble, not only this copy. */
export type End = "done" | "failed" | "late";

export interface Asking {
  readonly read: (place: Place, signal: AbortSignal) => AsyncIterable<Uint8Array>;
  readonly signal: AbortSignal;
  readonly replicas: Replicas | undefined;
  /** Told of each place that fails; what it throws ends the reading. */
  readonly onFailure: (place: Place, error: unknown) => void;
}

type First = { readonly chunk: IteratorResult<Uint8Array> } | { readonly error: unknown };

/** One place that is being read. */
class Reading {
  readonly place: Place;
  /** Never rejects. */
  readonly first: Promise<{ readonly reading: Reading; readonly came: First }>;
  readonly #chunks: AsyncIterator<Uint8Array>;
  readonly #abort = new AbortController();
  readonly #outer: AbortSignal;
  readonly #noted: ReplicaRead | undefined;

  constructor(place: Place, { read, signal, replicas }: Asking) {
    this.place = place;
    this.#outer = signal;
    signal.addEventListener("abort", this.#onAbort, { once: true });
    this.#noted = replicas?.begin(place.worker);
    this.#chunks = read(place, this.#abort.signal)[Symbol.asyncIterator]();
    this.first = this.#chunks.next().then(
      (chunk) => {
        if (place.isCopy) this.#noted?.answered();
        return { reading: this, came: { chunk } };
      },
      (error: unknown) => ({ reading: this, came: { error } }),
    );
  }

  next(): Promise<IteratorResult<Uint8Array>> {
    return this.#chunks.next();
  }

  async end(how: End): Promise<void> {
    this.#outer.removeEventListener("abort", this.#onAbort);
    this.#noted?.ended(how);
    await this.#chunks.return?.();
  }

  /** Lets go of a place that has not answered. */
  cancel(how: "done" | "late"): void {
    this.#abort.abort(new WeirError("Cancelled", "Another copy was faster"));
    this.end(how).catch(() => undefined);
  }

  readonly #onAbort = (): void => {
    this.#abort.abort(this.#outer.reason);
  };
}

/** Chunks of one place, until its end or failure. Takes out of `places` whom it is done with; there must be one. */
export async function* readFirstAnswer(
  places: Place[],
  asking: Asking,
): AsyncGenerator<Uint8Array, void, undefined> {
  const { replicas, onFailure } = asking;
  const preferred = new Reading(places.shift()!, asking);
  let asked = [preferred];
  let reading: Reading | undefined;
  let how: End = "done";
  let notLate: (() => void) | undefined;
  try {
    let late: Promise<undefined> | undefined;
    if (replicas !== undefined && places[0]?.isCopy === true) {
      late = new Promise((resolve) => {
        notLate = replicas.whenLate(() => {
          resolve(undefined);
        });
      });
    }
    let first: IteratorResult<Uint8Array> | undefined;
    while (first === undefined) {
      const answers = asked.map((each) => each.first);
      const answer = await Promise.race(late === undefined ? answers : [...answers, late]);
      if (answer === undefined) {
        late = undefined;
        if (replicas?.takeSecond() === true) asked.push(new Reading(places.shift()!, asking));
        continue;
      }
      const { came } = answer;
      asked = asked.filter((each) => each !== answer.reading);
      reading = answer.reading;
      if ("chunk" in came) {
        first = came.chunk;
      } else if (asked.length === 0) {
        throw came.error;
      } else {
        onFailure(reading.place, came.error);
        await reading.end(endBy(came.error));
        reading = undefined;
      }
    }
    notLate?.();
    for (const slower of asked) {
      // Who was asked second was not late, but in vain.
      slower.cancel(slower === preferred ? "late" : "done");
      places.push(slower.place);
    }
    asked = [];
    for (let next = first; next.done !== true; next = await reading!.next()) yield next.value;
  } catch (error) {
    if (reading === undefined) throw error;
    how = endBy(error);
    onFailure(reading.place, error);
  } finally {
    notLate?.();
    for (const each of asked) each.cancel("done");
    await reading?.end(how);
  }
}

function endBy(error: unknown): End {
  return hasCode(error, "Unavailable", "DeadlineExceeded", "Busy") ? "failed" : "done";
}
