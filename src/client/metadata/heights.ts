/**
 * Masters know of each directory how deep the tree below it may reach at most, and refuse a move that might take it too deep. That
 * bound rises with each move of directories into one another, and does not sink when they are moved out again. Who is refused has
 * it made exact.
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
 * Lowers the heights of a tree from its leaves upwards, as far as the caller may list it and nobody changes it meanwhile. Answers
 * whether any was too high, or may still be since others changed the tree. It takes a listing and a command for each
 * directory that has directories in it.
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
    // Whatever else keeps a directory from being measured, its height stays as it is, and so does the refusal.
    return isLowered || hasCode(error, "Stale", "NotFound");
  }
}
