/**
 * Rejects directory renames that write-back could not finish.
 *
 * One kind is a rename after which a path below it would exceed S3's key length limit. The state
 * machine cannot walk a tree or list a bucket, so the leader checks before proposing the rename.
 * The check has a time limit, because the client is waiting. If it misses an overlong key, the
 * rename fails later during write-back, before any object is deleted, and the failure is reported.
 *
 * The other kind would wait behind an operation that a bucket keeps denying, such as the rename of
 * an archived object. All later changes in the directory would then wait too.
 */
import { timeoutSignal } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { maxKeyBytes } from "../../lib/s3-limits.ts";
import { longestExchangeName } from "../../lib/reserved-names.ts";
import { anyLayer } from "../../lib/ufs-capabilities.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { Link } from "../state/core/model.ts";
import { edgeOf, inodeOf, may, mountOf } from "../state/core/queries.ts";
import { extraKeyBytes, keyBytesOf, keyBytesOfName } from "../state/writeback/ufs-limits.ts";
import type { StateReader } from "../metastore/types.ts";
import type { UfsObserver } from "../ufs-sync/observer.ts";
import { ufsPathOfLink } from "../state/mounts/ufs-paths.ts";
import type { WritebackQueue } from "../writeback/queue.ts";
import { namePages } from "../reads/listings.ts";

const walkTimeoutMs = 3000;
const pageLength = 1000;

interface MovedDirectory {
  readonly directory: InodeId;
  /** Length of the directory's S3 key after the rename. */
  readonly keyBytes: number;
  readonly isUnion: boolean;
}

/** Returns the directories whose S3 keys a command would lengthen. */
export function lengthenedDirectories(
  reader: StateReader,
  command: Command,
  caller: Actor,
): MovedDirectory[] {
  if (command.kind !== "rename") return [];
  const move = (from: Link, to: Link): MovedDirectory[] => {
    const edge = edgeOf(reader, from.parent, from.name);
    if (edge?.kind !== "directory") return [];
    const { mountId } = inodeOf(reader, edge.child)!;
    const keyBytes = keyBytesOf(reader, mountId, to) ?? 0;
    if (keyBytes <= (keyBytesOf(reader, mountId, from) ?? Infinity)) return [];
    // Skip the check if the rename crosses mounts or lacks permission. It will be rejected anyway.
    const isAllowed = [from, to].every(({ parent }) => {
      const inode = inodeOf(reader, parent);
      return inode?.mountId === mountId && may(reader, caller, inode, permission.write);
    });
    const isUnion = mountOf(reader, mountId)?.layers !== undefined;
    return isAllowed ? [{ directory: edge.child, keyBytes, isUnion }] : [];
  };
  const source = { parent: command.sourceParent, name: command.sourceName };
  const target = { parent: command.targetParent, name: command.targetName };
  if (command.exchange !== true) return move(source, target);
  const temporary = { parent: source.parent, name: longestExchangeName };
  return [...move(source, target), ...move(target, source), ...move(source, temporary)];
}

/** Returns whether a command moves a directory in which a bucket keeps denying write-back. */
export function movesBlockedDirectory(
  reader: StateReader,
  writeback: Pick<WritebackQueue, "isDeniedBelow"> | undefined,
  command: Command,
): boolean {
  if (command.kind !== "rename") return false;
  const links = [{ parent: command.sourceParent, name: command.sourceName }];
  if (command.exchange === true)
    links.push({ parent: command.targetParent, name: command.targetName });
  return links.some((link) => {
    const edge = edgeOf(reader, link.parent, link.name);
    const directory = edge?.kind === "directory" ? inodeOf(reader, edge.child)! : undefined;
    if (directory?.mountPoint !== false) return false;
    if (!anyLayer(mountOf(reader, directory.mountId), (can) => can.changesByCopy)) return false;
    const path = ufsPathOfLink(reader, link);
    return path !== undefined && writeback?.isDeniedBelow(directory.mountId, path) === true;
  });
}

/** @throws WeirError `NameTooLong` if a key below one of the directories would be too long */
export async function checkDescendantKeys(
  { reader, observer }: { readonly reader: StateReader; readonly observer: UfsObserver },
  moved: readonly MovedDirectory[],
): Promise<void> {
  if (moved.length === 0) return;
  const timeout = timeoutSignal(walkTimeoutMs);
  const stack = [...moved];
  for (let next = stack.pop(); next !== undefined && !timeout.aborted; next = stack.pop()) {
    const { directory, isUnion } = next;
    // If the UFS is unreachable, check only the entries already loaded instead of failing.
    await observer.load(directory, timeout).catch(() => undefined);
    for await (const page of namePages(reader, directory, pageLength)) {
      for (const { name, child, kind } of page) {
        const keyBytes = next.keyBytes + 1 + keyBytesOfName(name);
        checkKeyLength(keyBytes + extraKeyBytes(name, kind, isUnion));
        if (kind !== "directory" || inodeOf(reader, child)?.mountPoint !== false) continue;
        stack.push({ directory: child, keyBytes, isUnion });
      }
      if (timeout.aborted) return;
    }
  }
}

function checkKeyLength(bytes: number): void {
  if (bytes <= maxKeyBytes) return;
  throw new WeirError(
    "NameTooLong",
    `a path below it needs an S3 key of ${bytes} bytes, over the limit of ${maxKeyBytes}`,
  );
}
