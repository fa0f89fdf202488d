/**
 * Parks the calls in which workers have returned lookups, so that their responses can carry the next
 * ones (worker/heartbeat/lookups.ts). A reader that gets a result usually asks again at once.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { Poll } from "./registry.ts";

/** Short, because a worker that has frozen meanwhile still gets lookups through its polls. */
const parkMs = 200;
const maxPolls = 256;

export interface LookupCall extends Pick<Poll, "worker" | "incarnation" | "connection"> {
  readonly isAborted: () => boolean;
}

export class LookupPolls {
  readonly #clock: Clock;
  readonly #open = new Map<Poll, LookupCall>();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Resolves with the tasks that the poll is answered with, or with none after `parkMs`. */
  park(call: LookupCall): Promise<readonly Task[]> {
    if (this.#open.size >= maxPolls) return Promise.resolve([]);
    return scopedWait(({ resolve: answer, onEnd }) => {
      const { worker, incarnation, connection } = call;
      const poll = { worker, incarnation, connection, freeSlots: 0, taskIds: undefined, answer };
      this.#open.set(poll, call);
      onEnd(() => this.#open.delete(poll));
      onEnd(this.#clock.after(parkMs, () => answer([])));
    });
  }

  /** Returns each worker's oldest poll, oldest first. */
  oldest(): Map<WorkerId, Poll> {
    const polls = new Map<WorkerId, Poll>();
    for (const [poll, { worker, isAborted }] of this.#open)
      if (!polls.has(worker) && !isAborted()) polls.set(worker, poll);
    return polls;
  }

  release(): void {
    for (const poll of this.#open.keys()) poll.answer([]);
  }
}
