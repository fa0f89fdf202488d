/**
 * Keeps two running processes from acting as one worker. That happens when a worker's disk is cloned,
 * as in a machine image. The masters would take the copy's reports for the original's, and conclude
 * that every replica written since the copy was made is lost.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { Worker } from "../state/core/model.ts";
import type { WorkerRegistry } from "./registry.ts";

const pollMs = 50;

/**
 * Returns once no other process is running as `known`. A process that has exited has closed its
 * connection, so a restart does not wait. After a power loss, it waits until the old one is silent.
 * @throws WeirError `ConfigInvalid` if the other process sends further heartbeats
 */
export async function requireOnlyProcess(
  known: Worker,
  incarnation: string | undefined,
  { registry, clock }: { readonly registry: WorkerRegistry; readonly clock: Clock },
  signal: AbortSignal,
): Promise<void> {
  const { id, uuid, address, host } = known;
  if (known.incarnation === undefined || known.incarnation === incarnation) return;
  // One heartbeat proves nothing: it may have been on its way when its sender died.
  const heard = new Set<number | undefined>();
  while (registry.mayBeRunning(id) && registry.silentMs(id) <= silentAfterMs) {
    if (heard.add(registry.lastHeardMs(id)).size > 2) {
      throw new WeirError(
        "ConfigInvalid",
        `Cannot register worker "${uuid}": worker ${id} on ${host} (${address}) is running with the same identity, so one's tier directories are a copy of the other's. ` +
          'Hint: on the copy, delete the files "uuid" and "uuid-copy" in each tier directory and in worker.dataDir',
      );
    }
    await sleepOn(clock, pollMs, signal);
    signal.throwIfAborted();
  }
}
