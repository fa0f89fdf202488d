/**
 * Keeps two running processes from acting as one worker. That happens when a worker's disk is cloned,
 * as in a machine image. The masters would take the copy's reports for the original's, and conclude
 * that every replica written since the copy was made is lost.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { PointReader } from "../metastore/types.ts";
import { hostOf } from "../state/access/hosts.ts";
import type { Worker } from "../state/core/model.ts";
import type { WorkerRegistry } from "./registry.ts";

const pollMs = 50;

interface Parts {
  readonly registry: WorkerRegistry;
  readonly clock: Clock;
  readonly metastore: PointReader;
}

/**
 * Returns once no other process is running as `known`. A process that has exited has closed its
 * connection, so a restart does not wait. After a power loss, it waits until the old one is silent.
 * @throws WeirError `ConfigInvalid` if the other process sends further heartbeats
 */
export async function requireOnlyProcess(
  known: Worker,
  incarnation: string | undefined,
  { registry, clock, metastore }: Parts,
  signal: AbortSignal,
): Promise<void> {
  const { id, uuid, address, host } = known;
  if (known.incarnation === undefined || known.incarnation === incarnation) return;
  // One heartbeat proves nothing: it may have been on its way when its sender died.
  const heard = new Set<number | undefined>();
  while (registry.mayBeRunning(id) && registry.silentMs(id) <= silentAfterMs) {
    if (heard.add(registry.lastHeardMs(id)).size > 2) {
      // The copy of a joined host also has the original's name and keys.
      const remedy =
        hostOf(metastore, known.certificateName ?? "") === undefined
          ? 'delete the files "uuid" and "uuid-copy" in each tier directory and in worker.dataDir'
          : "run weir host stop, empty /etc/weir and /var/lib/weir (or its --dir) and any other tier directories, and run weir join with a token and a new --name";
      throw new WeirError(
        "ConfigInvalid",
        `Cannot register worker "${uuid}": worker ${id} on ${host} (${address}) is running with the same identity, so one's tier directories are a copy of the other's. ` +
          `Hint: on the copy, ${remedy}`,
      );
    }
    await sleepOn(clock, pollMs, signal);
    signal.throwIfAborted();
  }
}
