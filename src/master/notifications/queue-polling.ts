/**
 * Keeps one worker polling the SQS queues of all mounts, since only workers use a mount's
 * credentials. They share one task, so that many queues cannot fill a worker's task slots.
 */
import { isDeepStrictEqual } from "node:util";
import { withTimeout } from "../../lib/abort.ts";
import { sleepOn } from "../../lib/clock.ts";
import { queueOption } from "../../lib/s3-limits.ts";
import { newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { mountsOf } from "../state/core/queries.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** The longest poll that SQS allows. */
const longPollMs = 20_000;
/** Errors arrive when a task ends, so tasks are short while a queue is new or failing. */
const shortPollMs = 3000;
const taskTimeoutMs = 2 * longPollMs;
const idleMs = 1000;
const operation = "Cannot poll the SQS queues";

type Options = LeaderContext & Pick<TaskDispatcher, "run">;

export class QueuePolling {
  /** The queues that failed in the last task. */
  problems: readonly Problem[] = [];
  readonly #options: Options;
  #polled: unknown;

  constructor(options: Options) {
    this.#options = options;
    void repeatWhileLeading(options, { operation, pauseMs: 0, step: () => this.#poll() });
  }

  async #poll(): Promise<void> {
    const { reader, run, clock, leaderTerm } = this.#options;
    const queues = mountsOf(reader).flatMap((mount) =>
      (mount.layers ?? [mount])
        .filter(({ options }) => options[queueOption] !== undefined)
        .map(({ uri, options }) => ({ mountId: mount.id, uri, options })),
    );
    if (queues.length === 0) {
      this.problems = [];
      return sleepOn(clock, idleMs, leaderTerm.signal);
    }
    const isSteady = this.problems.length === 0 && isDeepStrictEqual(queues, this.#polled);
    const durationMs = isSteady ? longPollMs : shortPollMs;
    const poll = (signal: AbortSignal) =>
      Promise.all([
        run({ kind: "pollQueues", queues, durationMs }, { urgent: true }, signal),
        // The task ends at once if all queues fail.
        sleepOn(clock, shortPollMs, signal),
      ]);
    const [result] = await withTimeout(taskTimeoutMs, leaderTerm.signal, poll, clock);
    if (result.kind !== "polled") throw failureOf(result, operation);
    this.#polled = queues;
    this.problems = result.failures.map(({ mountId, uri, reason }) =>
      newProblem({
        kind: "failingQueue",
        mountId,
        message: `The SQS queue of ${uri} is failing, so outside changes may appear late: ${reason}`,
        hint: `Check the option ${queueOption}, and allow the mount's credentials sqs:ReceiveMessage and sqs:DeleteMessage`,
      }),
    );
  }
}
