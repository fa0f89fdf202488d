/**
 * The masters keep an upper bound on each directory's subtree height and reject renames that might
 * exceed the depth limit. Renames only raise the bound, so a rejected client recomputes it.
 */
import { hasCode } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { maxLoweredDirectories } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { InodeMetadata } from "./inode-metadata.ts";
import type { Session } from "../session.ts";

interface Parts {
  readonly metadata: Pick<InodeMetadata, "list">;
  readonly session: Pick<Session, "execute">;
}

/**
 * Recomputes heights bottom-up, with one listing and one command per non-leaf directory. Returns
 * whether any height was too high, or may still be because of concurrent changes.
 */
export async function lowerHeights(parts: Parts, top: FileStatus): Promise<boolean> {
  const { kind, nlink, inode: directory } = top;
  if (kind !== "directory" || nlink <= 2) return false;
  let isLowered = false;
  try {
    const below: InodeId[] = [];
    for await (const { status } of parts.metadata.list(directory)) {
      if (status.kind !== "directory") continue;
      if (below.push(status.inode) > maxLoweredDirectories) return isLowered;
      if (await lowerHeights(parts, status)) isLowered = true;
    }
    const operation = `Cannot measure directory ${String(directory)}`;
    const { id } = await parts.session.execute(
      { kind: "lowerHeight", directory, below },
      operation,
    );
    return isLowered || id === 1;
  } catch (error) {
    // Only a concurrent change makes a retry worthwhile. Other errors would recur.
    return isLowered || hasCode(error, "Stale", "NotFound");
  }
}
