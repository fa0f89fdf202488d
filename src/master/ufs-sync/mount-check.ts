/**
 * Checks a UFS before it is mounted, gets other options or becomes writable: a worker lists its root
 * and, unless the mount is read-only, tests that it can write there. A missing directory, a wrong
 * credential or a dead endpoint is refused with the error of the UFS itself.
 */
import { isDeepStrictEqual } from "node:util";
import { timeoutSignal } from "../../lib/clock.ts";
import { partsOf, WeirError } from "../../lib/errors.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { unmountedId } from "../../rpc/protocol/tasks.ts";
import { edgeOf, inodeOf, mountOf, workersOf } from "../state/core/queries.ts";
import {
  validateLayers,
  type Stores,
  storesAfter,
  storesOf,
  storesOfMount,
} from "../state/mounts/layers.ts";
import type { StateReader } from "../metastore/types.ts";
import { failureOf } from "./ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** The client of a bucket gives up a connection within 5 s, several times over. */
const checkLimitMs = 8000;

/** The stores that a command would mount, or reach otherwise than before; undefined when there is nothing to look at. */
export function ufsToCheck(reader: StateReader, command: Command): Stores | undefined {
  if (command.kind === "mount") {
    const existing = edgeOf(reader, command.parent, command.name);
    // Mounted already: by this very request, whose answer was lost, or by another. The state knows.
    if (existing !== undefined && inodeOf(reader, existing.child)?.mountPoint === true) return;
    const stores = storesOfMount(command);
    return validateLayers(stores) === undefined ? stores : undefined;
  }
  if (command.kind !== "updateMount") return undefined;
  const mount = mountOf(reader, command.mount);
  if (mount === undefined) return undefined;
  const after = storesAfter(mount, command);
  const isSame = isDeepStrictEqual({ ...after, readOnly: mount.readOnly }, storesOf(mount));
  const becomesWritable = mount.readOnly && !after.readOnly;
  return (isSame && !becomesWritable) || validateLayers(after) !== undefined ? undefined : after;
}

/**
 * Resolves when a worker can list the store, and write to it unless it is read-only.
 * @throws WeirError what the store says; `Unavailable` when no worker is there to ask or the store keeps silent
 */
export async function checkUfs(
  leader: { readonly reader: StateReader; readonly dispatcher: TaskDispatcher },
  stores: Stores,
  signal: AbortSignal,
): Promise<void> {
  const { reader, dispatcher } = leader;
  if (!workersOf(reader).some((worker) => worker.state === "live")) {
    throw new WeirError(
      "Unavailable",
      "no worker is registered to look at the store: start one with: weir worker",
    );
  }
  const limit = timeoutSignal(checkLimitMs);
  const mount = { id: unmountedId, ...stores };
  const task = { kind: "listDirectory" as const, mount, path: "", after: undefined, limit: 0 };
  const result = await dispatcher
    .run(task, { urgent: true }, AbortSignal.any([signal, limit]))
    .catch((thrown: unknown) => {
      if (!limit.aborted || signal.aborted) throw thrown;
      throw new WeirError(
        "Unavailable",
        `no worker could list the store within ${checkLimitMs / 1000} s`,
      );
    });
  if (result.kind === "listed") return;
  const { code, message } = failureOf(result, "Cannot list the store");
  throw new WeirError(code, result.kind === "failed" ? partsOf(result.message).reason : message);
}
