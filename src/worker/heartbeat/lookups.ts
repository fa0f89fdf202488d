/**
 * Runs lookups of single names. Their results travel in a `pollLookups` call, whose response brings
 * the next ones, so that a stream of lookups needs no heartbeats.
 *
 * Invariant: a result is sent once, on the connection of the heartbeats. If it is lost, the next
 * heartbeat does not list its task, and the leader assigns that again.
 */
import type { Clock } from "../../lib/clock.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { sendResults } from "../../rpc/protocol/older-listings.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";
import type { WorkerTasks } from "../tasks/task-table.ts";

/** How long a result waits for those of the same message, such as the other names of its path. */
const gatherMs = 5;
const deadlineMs = 15_000;

/** A worker and the leader that has assigned lookups to it. */
export interface LookupSource {
  readonly master: Pick<RpcClient, "call">;
  readonly term: number;
  readonly worker: WorkerId;
  readonly incarnation: string;
  readonly table: WorkerTasks;
  readonly clock: Clock;
  readonly logger: Logger;
  readonly stopping: AbortSignal;
}

/** Starts the lookups of one message, unless their term has ended. */
export function runLookups(source: LookupSource, tasks: readonly Task[]): void {
  const { table, clock } = source;
  if (!isCurrent(source)) return;
  const started = tasks.flatMap((task) => table.startLookup(task) ?? []);
  const results: TaskResult[] = [];
  let left = started.length;
  let cancelTimer: (() => void) | undefined;
  const flush = () => {
    cancelTimer?.();
    cancelTimer = undefined;
    if (isCurrent(source)) send(source, results.splice(0));
  };
  const gather = (result: TaskResult) => {
    results.push(result);
    if (--left === 0) flush();
    else cancelTimer ??= clock.after(gatherMs, flush);
  };
  for (const each of started) void each.then(gather);
}

function send(source: LookupSource, results: readonly TaskResult[]): void {
  const { master, term, worker, incarnation, table, logger, stopping } = source;
  for (const { taskId } of results) table.endLookup(taskId);
  // A poll that stayed open would attract lookups that a stopping worker never runs.
  const limits = { deadlineMs, signal: stopping };
  sendResults(results, (each) =>
    master.call(masterApi.pollLookups, { worker, incarnation, term, results: each }, limits),
  ).then(
    ({ tasks }) => runLookups(source, tasks),
    (err: unknown) => logger.debug({ err }, "failed to poll for lookups"),
  );
}

function isCurrent({ table, term, stopping }: LookupSource): boolean {
  return table.term === term && !stopping.aborted;
}
