/**
 * Private (unshared) mounts. Their root directory has no group or other permissions, so only its
 * owner and the superuser can enter.
 */
import { type Context, refuse } from "../core/context.ts";
import type { Inode } from "../core/model.ts";
import { mountOf } from "../core/queries.ts";

const groupAndOtherBits = 0o077;

/** Returns the mode that a mount root gets while the mount is private. */
export function privateMode(mode: number): number {
  return (mode & ~groupAndOtherBits) | 0o700;
}

/** Rejects a mode that would open a private mount to other users. */
export function requirePrivate(context: Context, inode: Inode, mode: number): void {
  if (!inode.mountPoint || (mode & groupAndOtherBits) === 0) return;
  if (mountOf(context.state, inode.mountId)?.sharedMode === undefined) return;
  refuse(
    "NotPermitted",
    "it is the root of a private mount, which cannot grant access to group or others; share the mount first",
  );
}
