/** Whether a caller may have what a call answers: as permissions of commands are decided, for what enters no log. */
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { isOwner, permission } from "../../rpc/posix/access.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import { immutableHint, isMarkedImmutable } from "../state/policies/immutable.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, linksOf, may, mayReach, mountOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

const names = [
  [permission.read, "read"],
  [permission.write, "write"],
  [permission.execute, "execute or search"],
] as const;

/** Refuses who has not all of `wanted`, a sum of `permission`; `operation` opens the message. */
export function needRight(
  reader: PointReader,
  caller: Caller | undefined,
  inode: Inode,
  wanted: number,
  operation: string,
): void {
  if (may(reader, caller, inode, wanted)) return;
  const lacking = names.filter(([bit]) => (wanted & bit) !== 0 && !may(reader, caller, inode, bit));
  // What each class of a list grants for itself need not be granted together.
  const what = (lacking.length > 0 ? lacking : names.filter(([bit]) => (wanted & bit) !== 0))
    .map(([, name]) => name)
    .join(" and ");
  throw new WeirError("PermissionDenied", `${operation}: ${nameOf(caller)} may not ${what} it`);
}

/** As `needRight`, of who opens a file so: nobody may write where a mount is read-only. */
export function needOpenable(
  reader: PointReader,
  caller: Caller | undefined,
  inode: Inode,
  wanted: number,
): void {
  const operation = `Cannot open inode ${inode.id}`;
  const writes = inode.kind === "file" && (wanted & permission.write) !== 0;
  if (writes && mountOf(reader, inode.mountId)?.readOnly === true) {
    throw new WeirError("ReadOnly", `${operation}: its mount is read-only`);
  }
  if (writes && isMarkedImmutable(reader, inode)) {
    throw new WeirError("NotPermitted", `${operation}: ${immutableHint}`);
  }
  needRight(reader, caller, inode, wanted, operation);
}

/**
 * Refuses who may not read the content. `opened`: he says that he has opened the file; its owner is believed, since the
 * right is checked as a file is opened, and may have changed since.
 */
export function needReadable(
  reader: PointReader,
  caller: Caller | undefined,
  inode: InodeId,
  opened: boolean,
): void {
  if (caller === undefined) return;
  const node = inodeOf(reader, inode);
  if (node === undefined || (opened && isOwner(caller, node))) return;
  needRight(reader, caller, node, permission.read, `Cannot read inode ${inode}`);
}

/**
 * Refuses who may not search some directory on the way to the inode: to its `first` name, for answers that tell of the directories
 * above that, or to each one, where `any` will do.
 */
export function needReachable(
  reader: PointReader,
  caller: Caller | undefined,
  inode: InodeId,
  by: "first" | "any",
): void {
  if (caller === undefined || inode === rootInodeId) return;
  const links = linksOf(reader, inode).slice(0, by === "first" ? 1 : undefined);
  if (links.length === 0 || links.some((link) => mayReach(reader, link, caller))) return;
  throw new WeirError(
    "PermissionDenied",
    `Cannot reach inode ${inode}: ${nameOf(caller)} may not search a directory of it`,
  );
}

/** Refuses everybody but the superuser. */
export function needSuperuser(caller: Caller | undefined, operation: string): void {
  if (caller === undefined) return;
  throw new WeirError(
    "NotPermitted",
    `${operation}: ${nameOf(caller)} is not the superuser (security.superusers)`,
  );
}

/** The caller in messages. */
export function nameOf(caller: Caller | undefined): string {
  return caller === undefined ? "the superuser" : `user ${caller.uid}`;
}
