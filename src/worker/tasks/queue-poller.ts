/**
 * Passes the bucket notifications in SQS queues to the leader.
 *
 * Invariant: a message is deleted only after the leader has accepted it. Other messages are never
 * deleted, because a mistaken URL may name the queue of another application.
 */
import { LRUCache } from "lru-cache";
import { withTimeout } from "../../lib/abort.ts";
import { sleep } from "../../lib/clock.ts";
import { parseBucketEvents, sendBucketEvents } from "../../rpc/bucket-events.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { Queue } from "../../ufs/s3/queue.ts";

type PollTask = Extract<Task, { kind: "pollQueues" }>;
type Target = PollTask["queues"][number];

/** A request returns at most 10 messages. */
const receiversPerQueue = 4;
const graceMs = 5000;
/** Prevents a busy loop if a server returns at once without a notification. */
const emptyPauseMs = 200;

export class QueuePoller {
  readonly #masters: Pick<MasterConnection, "call">;
  readonly #open: (target: Target) => Promise<Queue>;
  /** Clients outlive a task, because each new one may have to fetch credentials. */
  readonly #queues = new LRUCache<string, Queue>({
    ttl: 300_000,
    ttlAutopurge: true,
    updateAgeOnGet: true,
    dispose: (queue) => queue.close(),
  });

  constructor(masters: Pick<MasterConnection, "call">, open: (target: Target) => Promise<Queue>) {
    this.#masters = masters;
    this.#open = open;
  }

  async poll({ taskId, queues, durationMs }: PollTask, signal: AbortSignal): Promise<TaskResult> {
    const failures = await Promise.all(
      queues.map(async (target) => {
        const reason = await this.#pollOne(target, durationMs, signal);
        return reason === undefined ? [] : [{ mountId: target.mountId, uri: target.uri, reason }];
      }),
    );
    signal.throwIfAborted();
    return { kind: "polled", taskId, failures: failures.flat() };
  }

  close(): void {
    this.#queues.clear();
  }

  /** Returns what is wrong with the queue, if anything. */
  async #pollOne(target: Target, durationMs: number, signal: AbortSignal) {
    const key = JSON.stringify(target);
    try {
      const queue = this.#queues.get(key) ?? (await this.#open(target));
      this.#queues.set(key, queue);
      const endMs = performance.now() + durationMs;
      const ends = await withTimeout(durationMs + graceMs, signal, (limit) =>
        Promise.allSettled(
          Array.from({ length: receiversPerQueue }, () => this.#receive(queue, endMs, limit)),
        ),
      );
      for (const end of ends) if (end.status === "rejected") throw end.reason;
      const hasOthers = ends.some((end) => end.status === "fulfilled" && end.value > 0);
      return hasOthers ? "it has messages that are not bucket notifications" : undefined;
    } catch (error) {
      // The next client loads the credentials again.
      this.#queues.delete(key);
      const isTimeout = (error as Error).name === "AbortError";
      return isTimeout ? "it does not respond" : String(error).slice(0, 500);
    }
  }

  /** Returns the number of messages that were not understood. */
  async #receive(queue: Queue, endMs: number, signal: AbortSignal): Promise<number> {
    let otherCount = 0;
    for (;;) {
      const waitSeconds = Math.round((endMs - performance.now()) / 1000);
      if (waitSeconds <= 0) return otherCount;
      const messages = await queue.receive(waitSeconds, signal);
      const parsed = messages.map(({ body }) => parseBucketEvents(body));
      const understood = messages.filter((_, i) => parsed[i] !== undefined);
      const events = parsed.flatMap((each) => each ?? []);
      otherCount += messages.length - understood.length;
      await sendBucketEvents(this.#masters, events);
      await (understood.length > 0
        ? queue.delete(understood, signal)
        : sleep(emptyPauseMs, signal));
    }
  }
}
