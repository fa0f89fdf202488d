/**
 * Keeps a chmod, chown or ACL change of a bucket's directory from reaching its subdirectories.
 * Those without a marker inherit their rights when they are loaded (state/access/prefix-rights.ts),
 * so they are loaded first, and get a marker if they would be more open after a remount.
 */
import { withTimeout } from "../../lib/abort.ts";
import type { Request } from "../../rpc/protocol/commands.ts";
import type { PointReader } from "../metastore/types.ts";
import { namesBelow } from "../reads/listings.ts";
import { isStricterThan, specialBits } from "../state/access/prefix-rights.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, mountOf } from "../state/core/queries.ts";
import { storesRightsInMarkers } from "../state/mounts/object-stores.ts";
import { type MasterParts, waitForUfs } from "./context.ts";
import { descriptorOf } from "../state/command-table.ts";
import { patchRights } from "../../rpc/inode-rules/rights.ts";

const pageLength = 500;

interface RightsChange {
  /** The directory with the widest rights that it can have after the change. */
  readonly after: Inode;
  readonly mayOpen: boolean;
}

/** Returns the request's changes of rights that prefixes would inherit. */
export function inheritedChanges(
  reader: PointReader,
  { commands, caller }: Request,
): RightsChange[] {
  return commands.flatMap((command) => {
    const change = descriptorOf(command).attributes?.(command);
    if (change === undefined) return [];
    const before = inodeOf(reader, change.inode);
    if (before?.kind !== "directory" || (before.loaded && before.childCount === 0)) return [];
    const mount = mountOf(reader, before.mountId);
    if (mount?.readOnly !== false || !storesRightsInMarkers(mount)) return [];
    if (caller !== "superuser" && caller.uid !== before.uid) return [];
    if (change.isAcl === true)
      return [{ after: { ...before, mode: before.mode | 0o055 }, mayOpen: true }];
    const { mode, uid, gid } = patchRights(before, change);
    const isGiven = uid !== before.uid || gid !== before.gid;
    const losesSpecialBits = (before.mode & ~mode & specialBits) !== 0;
    if (!isGiven && !losesSpecialBits && ((mode ^ before.mode) & 0o755) === 0) return [];
    const mayOpen = isGiven || (mode & ~before.mode & 0o755) !== 0;
    return [{ after: { ...before, mode, uid, gid }, mayOpen }];
  });
}

/** Prepares for the request's `inheritedChanges`. @throws WeirError the UFS's error */
export async function preservePrefixRights(
  parts: MasterParts,
  request: Request,
  signal: AbortSignal,
): Promise<void> {
  for (const change of inheritedChanges(parts.metastore, request)) {
    if (change.mayOpen) await preserveBelow(parts, change.after, signal);
    else {
      // Revoking access must not depend on the bucket.
      const preserve = (limit: AbortSignal) => preserveBelow(parts, change.after, limit);
      const { syncWaitMs } = parts.config.master;
      await withTimeout(syncWaitMs, signal, preserve, parts.clock).catch(() => undefined);
    }
  }
}

async function preserveBelow(parts: MasterParts, after: Inode, signal: AbortSignal): Promise<void> {
  const { metastore, proposer } = parts;
  const { observer } = await parts.leader(signal);
  // Prefixes at the top level inherit nothing when they are loaded. They get the mount's defaults.
  const inherits = !after.mountPoint;
  if (inherits) await waitForUfs(parts, signal, observer.load(after.id, signal));
  for (let last: string | undefined; ;) {
    const page = await namesBelow(metastore, after.id, pageLength, last);
    const directories = page.filter(({ kind }) => kind === "directory").map(({ child }) => child);
    if (inherits) await waitForUfs(parts, signal, observer.loadAttributes(directories, signal));
    const inodes = directories.filter((id) => {
      const child = inodeOf(metastore, id);
      if (child?.hasMarker !== false) return false;
      const staysAsItIs = child.defaultRights !== undefined || (child.mode & 0o055) === 0o055;
      return isStricterThan(metastore, child, after) && (inherits || !staysAsItIs);
    });
    if (inodes.length > 0) await proposer.propose([{ kind: "markPrefixes", inodes }], signal);
    if (page.length < pageLength) return;
    last = page.at(-1)!.name;
  }
}
