/**
 * A pin also pins the targets of the symbolic links below it. Each target gets a pin of its own, which
 * lists its *sources*: the pinned inodes that lead to it, and itself if it was pinned directly too. Two
 * snapshots of a model share most files, and those stay pinned until neither snapshot is.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { Medium } from "../protocol/types/workers.ts";
import { noPolicy, type Pin } from "../protocol/path-policy.ts";

export function pinSourcesOf(inode: InodeId, pin: Pin | undefined): readonly InodeId[] {
  return pin === undefined ? [] : (pin.sources ?? [inode]);
}

/** Returns an inode's pin, for at least one source. */
export function pinFor(inode: InodeId, medium: Medium | undefined, all: readonly InodeId[]): Pin {
  const sources = [...new Set(all)];
  return sources.some((each) => each !== inode) ? { medium, sources } : { medium };
}

/** Returns the command that gives an inode's pin these sources. Without any, it removes the pin. */
export function setPinSources(
  inode: InodeId,
  medium: Medium | undefined,
  sources: readonly InodeId[],
) {
  if (sources.length === 0) return { kind: "clearPathPolicy", inode, keys: ["pin"] } as const;
  const policy = { ...noPolicy, pin: pinFor(inode, medium, sources) };
  return { kind: "setPathPolicy", inode, policy } as const;
}
