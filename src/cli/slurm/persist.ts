/** Persists a job's data before its allocation ends, and says what is left. */
import type { WeirClient } from "../../client/client.ts";
import { operationOf } from "../../api/storage.ts";
import { sleep } from "../../lib/clock.ts";
import { flush, type FlushResult } from "../../rpc/flush.ts";
import { conflictsText, leftText } from "../start/shutdown.ts";
import { showMessage } from "../paths.ts";
import type { Config } from "../../lib/config/config.ts";

/** After this long without progress, the user is told why, and failed operations are retried. */
const stallMs = 10_000;
const maxWaitMs = 86_400_000;

type Say = (line: string) => void;

function isPersisted(left: FlushResult): boolean {
  return left.kind === "known" && left.queue.operations + left.dirty.unpersisted.files === 0;
}

function flushUntil({ masters }: WeirClient, signal: AbortSignal): Promise<FlushResult> {
  const options = { worker: undefined, timeoutMs: maxWaitMs, stallMs, signal };
  return flush(masters, { ...options, onProgress: () => undefined });
}

/**
 * Waits until everything is persisted, or `signal` aborts. It outlasts failures, because the data
 * would otherwise end with the job, and the user may still fix a quota or a permission.
 */
export async function persistAll(client: WeirClient, say: Say, signal: AbortSignal): Promise<void> {
  for (let said = ""; !signal.aborted; ) {
    const left = await flushUntil(client, signal);
    if (isPersisted(left) || signal.aborted) return;
    const text = leftText(left).join("; ");
    if (text !== said) say(`Still persisting. ${text}`);
    said = text;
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
