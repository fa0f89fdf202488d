/**
 * Recreates the directories above a write-back operation's target that were removed outside Weir.
 * Left to itself, a UFS would make them public and give them to the worker.
 */
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { isPublic, type Rights } from "../../rpc/inode-rules/rights.ts";
import type { UfsAction } from "../../rpc/protocol/worker/ufs-actions.ts";
import { splitPath } from "../../ufs/paths.ts";
import type { OperationControl, UnderFileSystem } from "../../ufs/types.ts";
import { layeringOf } from "../../ufs/layering.ts";

/** Returns the path at which the action creates or replaces an entry, if it does. */
export function createdPathOf(action: UfsAction): string | undefined {
  const { kind } = action;
  if (kind === "rename") return action.to;
  return kind === "persist" || kind === "mkdir" || kind === "symlink" ? action.path : undefined;
}

/**
 * Returns the missing directories that the action would create, nearest first. Errors are left for
 * the action itself to run into.
 */
export async function missingParents(ufs: UnderFileSystem, action: UfsAction): Promise<string[]> {
  const { kind } = action;
  const created = createdPathOf(action);
  if (created === undefined || !capabilitiesOf(ufs).hasDirectories) return [];
  const stat = async (path: string) => (await layeringOf(ufs).statShortcut(path)) ?? ufs.stat(path);
  const isMissing = async (path: string) => (await stat(path).catch(() => null)) === undefined;
  const missing: string[] = [];
  let { parent } = splitPath(created);
  for (; parent !== "" && (await isMissing(parent)); { parent } = splitPath(parent))
    missing.push(parent);
  return missing.length > 0 && kind === "rename" && (await isMissing(action.from)) ? [] : missing;
}

/** Creates the action's missing parents. `rights` are those of its ancestors, nearest first. */
export async function restoreParents(
  ufs: UnderFileSystem,
  action: UfsAction,
  rights: readonly Rights[],
  control: OperationControl,
): Promise<void> {
  if (rights.length === 0) return;
  const missing = await missingParents(ufs, action);
  for (const [level, path] of [...missing.entries()].reverse()) {
    const own = rights[level];
    // In a union's bucket, only a marker can keep the directory private.
    const hasMarker = own === undefined || !isPublic(own);
    await ufs.mkdir(path, { mode: 0o700, ...own, acls: own?.acls ?? {}, hasMarker }, control);
  }
}
