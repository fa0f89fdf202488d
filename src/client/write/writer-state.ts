/**
 * The state of a file's writer, and the queue of the tasks that change it.
 *
 *                     takes the lease              commits
 *        unleased ──────────────────────▶ leased ◀─────────▶ committing
 *            ▲                             │  ▲
 *            │     commits and releases    ▼  │ the commit throws, just before `failed`
 *            └──────────────────────── releasing
 *
 *        any state ──▶ failed
 *
 * Writes go to the log in `leased` and `committing`. In `unleased` and `releasing`, they wait for the
 * next lease. In `failed`, they are rejected.
 *
 * Invariants
 * 1. Leasing, upload, commit and truncation run one at a time. Only they change the state, except that
 *    a writer can fail at any moment.
 * 2. `failed` is final, and keeps the first error.
 */
import { assert } from "../../lib/assert.ts";
import type { WeirError } from "../../lib/errors.ts";

type LiveState = "unleased" | "leased" | "committing" | "releasing";

const successors: Readonly<Record<LiveState, readonly LiveState[]>> = {
  unleased: ["leased"],
  leased: ["committing", "releasing"],
  committing: ["leased"],
  releasing: ["unleased", "leased"],
};

export class WriterState {
  readonly #onError: (error: unknown) => Promise<void>;
  #state: { readonly name: LiveState } | { readonly name: "failed"; readonly error: WeirError };
  #queue: Promise<unknown> = Promise.resolve();

  /** `onError` gets the error of a transfer, and must fail the writer. */
  constructor(name: "unleased" | "leased", onError: (error: unknown) => Promise<void>) {
    this.#state = { name };
    this.#onError = onError;
  }

  get name(): LiveState | "failed" {
    return this.#state.name;
  }

  get takesWrites(): boolean {
    return this.name === "leased" || this.name === "committing";
  }

  /** A task that was in flight when the writer failed still runs to its end, without an effect here. */
  enter(name: LiveState): void {
    const from = this.#state.name;
    if (from === "failed") return;
    assert(successors[from].includes(name), "a writer makes an impossible transition");
    this.#state = { name };
  }

  fail(error: WeirError): void {
    assert(this.name !== "failed", "a writer fails twice");
    this.#state = { name: "failed", error };
  }

  /** @throws WeirError with which the writer has failed */
  check(): void {
    if (this.#state.name === "failed") throw this.#state.error;
  }

  /** Runs `task` after all tasks before it. */
  enqueue<T>(task: () => Promise<T>): Promise<T> {
    const run = this.#queue.then(task);
    this.#queue = run.catch(() => undefined);
    return run;
  }

  /** Queues a task that uploads or commits data. If it throws, the writer fails. Never rejects. */
  transfer(task: () => Promise<void>): Promise<void> {
    return this.enqueue(async () => {
      if (this.name === "failed") return;
      try {
        await task();
      } catch (error) {
        await this.#onError(error);
      }
    });
  }
}
