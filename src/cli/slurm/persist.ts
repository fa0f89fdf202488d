/** Persists a job's data before its allocation ends, and says what is left. */
import type { WeirClient } from "../../client/client.ts";
import { operationOf } from "../../api/storage.ts";
import { sleep } from "../../lib/clock.ts";
import { flush, type FlushResult, waitText } from "../../rpc/flush.ts";
import type { FlushProgress } from "../../rpc/protocol/durability.ts";
import { countOf } from "../format/output.ts";
import { conflictsText, leftText } from "../start/shutdown.ts";
import { showMessage } from "../paths.ts";
import type { Config } from "../../lib/config/config.ts";

/** After this long without progress, the user is told why, and failed operations are retried. */
const stallMs = 10_000;
/** A wait that makes progress is explained this often. */
const reportEveryMs = 30_000;
const maxWaitMs = 86_400_000;

type Say = (line: string) => void;

function isPersisted(left: FlushResult): boolean {
  return left.kind === "known" && left.queue.operations + left.dirty.unpersisted.files === 0;
}

function flushUntil({ masters }: WeirClient, signal: AbortSignal, say?: Say): Promise<FlushResult> {
  let saidMs = performance.now();
  const onProgress = (queue: FlushProgress) => {
    if (performance.now() < saidMs + reportEveryMs) return;
    saidMs = performance.now();
    const left = `${countOf(queue.operations, "operation")} left`;
    say?.(showMessage(`Still persisting, ${left}: ${waitText(queue) ?? ""}`));
  };
  return flush(masters, { worker: undefined, timeoutMs: maxWaitMs, stallMs, signal, onProgress });
}

/**
 * Waits until everything is persisted, or `signal` aborts. It outlasts failures, because the data
 * would otherwise end with the job, and the user may still fix a quota or a permission.
 */
export async function persistAll(client: WeirClient, say: Say, signal: AbortSignal): Promise<void> {
  for (let said = ""; !signal.aborted;) {
    const left = await flushUntil(client, signal, say);
    if (isPersisted(left) || signal.aborted) return;
    const text = leftText(left).join("; ");
    // The reason is left out of the comparison, because it has the time of the next attempt.
    const state = text.replace(/Reason: .*?(?=; Last error|$)/, "");
    if (state !== said) say(`Still persisting. ${text}`);
    said = state;
    await sleep(stallMs, signal).catch(() => undefined);
    await client.writeback
      .list({ onlyFailed: true })
      .then((failed) => client.writeback.retry(failed.map(({ op }) => op)))
      .catch(() => undefined);
  }
}

/** Prints every change that is not in the UFS, and any conflict. Returns whether all are there. */
export async function reportLeft(client: WeirClient, config: Config, say: Say): Promise<boolean> {
  const left = await flushUntil(client, AbortSignal.abort());
  for (const line of leftText(left)) say(line);
  if (left.kind === "unknown") return false;
  for await (const entry of client.writeback.all({ onlyFailed: false })) {
    const { kind, path, to } = operationOf(entry);
    say(showMessage(`  ${kind} ${path}${to === undefined ? "" : ` → ${to}`}`));
  }
  for (const line of await conflictsText(config)) say(line);
  return isPersisted(left);
}
