/**
 * Checks a UFS before it is mounted, gets other options or becomes writable: a worker lists its
 * root and, unless the mount is read-only, tests that it can write there. A missing directory, a
 * wrong credential or a dead endpoint is refused with the error of the UFS itself.
 */
import { isDeepStrictEqual } from "node:util";
import { timeoutSignal } from "../../lib/clock.ts";
import { partsOf, WeirError } from "../../lib/errors.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { unmountedId } from "../../rpc/protocol/tasks.ts";
import { clusterOf, edgeOf, inodeOf, mountOf, workersOf } from "../state/core/queries.ts";
import {
  validateLayers,
  type UfsSpec,
  ufsSpecAfter,
  ufsSpecOf,
  ufsSpecOfCommand,
} from "../state/mounts/layers.ts";
import { validateSameTime } from "../state/core/as-of.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LocalDisks } from "../../rpc/protocol/disks.ts";
import { type Leader, runListing } from "./disk-workers.ts";
import { failureOf } from "./ufs-lister.ts";
import { storedRightsOf } from "../state/writeback/ufs-rights.ts";
import type { Rights } from "../../rpc/inode-rules/rights.ts";
import { withoutRateLimits } from "../../lib/ufs-rate-limits.ts";

/** Timeout of the whole check. Without it, the S3 client would keep retrying a dead endpoint. */
const checkTimeoutMs = 8000;

/** UFS settings, with the local disks that must be present. */
type CheckedUfs = UfsSpec & { readonly disks?: LocalDisks | undefined };

/** Returns the UFS settings that a command adds or changes, or undefined if none need checking. */
export function ufsToCheck(reader: StateReader, command: Command): CheckedUfs | undefined {
  if (command.kind === "mount") {
    if (command.generation !== undefined) return undefined;
    const existing = edgeOf(reader, command.parent, command.name);
    // Skip the check if the path is already a mount point. This may be a retry of a request that
    // succeeded, and only the state machine can recognize a retry.
    if (existing !== undefined && inodeOf(reader, existing.child)?.mountPoint === true) return;
    const ufs = ufsSpecOfCommand(command);
    return validateLayers(ufs) === undefined ? ufs : undefined;
  }
  if (command.kind !== "updateMount") return undefined;
  const mount = mountOf(reader, command.mount);
  if (mount === undefined) return undefined;
  const after = ufsSpecAfter(mount, command);
  // A UFS that needs a rate limit may be too overloaded to pass the check.
  const isSame = isDeepStrictEqual(
    withoutRateLimits({ ...after, readOnly: mount.readOnly }),
    withoutRateLimits(ufsSpecOf(mount)),
  );
  const becomesWritable = mount.readOnly && !after.readOnly;
  if ((validateSameTime(mount, after) ?? validateLayers(after)) !== undefined) return undefined;
  if (command.acceptDisks === true) return after;
  if (isSame && !becomesWritable) return undefined;
  return mount.disks === undefined ? after : { ...after, disks: mount.disks };
}

/**
 * Checks that a worker can list the UFS, and write to it unless it is read-only. Returns the
 * rights of its root, if it stores any, and the local disks to record.
 * @throws WeirError the UFS's error; `Unavailable` if no worker is live or the check times out
 */
export async function checkUfs(
  leader: Leader,
  ufs: CheckedUfs,
  signal: AbortSignal,
): Promise<{ rootRights: Rights | undefined; disks: LocalDisks | undefined }> {
  if (validateLayers(ufs, clusterOf(leader.reader)!.version) !== undefined) {
    const reason = "the cluster's version does not support this kind of UFS";
    throw new WeirError("NotSupported", `${reason}. Hint: weir cluster upgrade finalize`);
  }
  if (!workersOf(leader.reader).some((worker) => worker.state === "live")) {
    throw new WeirError(
      "Unavailable",
      `no worker is registered to check the UFS; ${leader.dispatcher.noWorkerHint}`,
    );
  }
  const timeout = timeoutSignal(checkTimeoutMs);
  const mount = { id: unmountedId, ...ufs };
  const task = {
    kind: "listDirectory" as const,
    mount,
    path: "",
    after: undefined,
    limit: 0,
    withSelf: true,
    findsDisks: "all" as const,
  };
  const result = await runListing(leader, task, AbortSignal.any([signal, timeout])).catch(
    (thrown: unknown) => {
      if (!timeout.aborted || signal.aborted) throw thrown;
      throw new WeirError(
        "Unavailable",
        `no worker could list the UFS within ${checkTimeoutMs / 1000} s`,
      );
    },
  );
  if (result.kind === "listed")
    return { rootRights: storedRightsOf(result.self), disks: result.disks };
  const { code, message } = failureOf(result, "Cannot list the UFS");
  throw new WeirError(code, result.kind === "failed" ? partsOf(result.message).reason : message);
}
