/**
 * Keeps trees from becoming too deep (depths.ts). A move takes along what lies below, so each directory has a *height*: no
 * directory below it lies deeper than it by more than that.
 *
 * Invariants, for all directories that are counted (master/state/quotas/usage-ledger.ts, invariant 2)
 * 1. A directory's height is at least that of each directory in it and what its name adds. It is not lowered by what goes,
 *    until no directory is left in it, or a client asks for that (`lowerHeight`): it may be more than there is, never less.
 * 2. Depth and height of a directory are together no more than `maxMovedDepth`, unless a release before this made it so.
 */
import { maxLoweredDirectories } from "../../../rpc/protocol/client-commands.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { type Context, needDirectory, patchUnseen, refuse } from "../core/context.ts";
import { depthOfName, maxDepth, maxMovedDepth } from "./depths.ts";
import type { Inode, Link } from "../core/model.ts";
import { needSearch } from "../access/permissions.ts";
import { firstLinkOf, inodeOf } from "../core/queries.ts";

/** Refuses to make a directory too deep. */
export function needSpaceToMake(context: Context, link: Link): void {
  const depth = depthOfLink(context, link);
  if (depth > maxDepth) refuse("NameTooLong", validationErrorOf(depth, maxDepth));
}

/** Refuses to show a directory of a store that lies too deep. */
export function needSpaceToShow(context: Context, link: Link): void {
  const depth = depthOfLink(context, link);
  if (depth > maxMovedDepth) {
    refuse(
      "NameTooLong",
      `"${link.name}" of the store: ${validationErrorOf(depth, maxMovedDepth)}`,
    );
  }
}

/** Refuses to move a directory down so far that it, or one below, is too deep. One that goes no deeper may go. */
export function needSpaceToMove(context: Context, inode: Inode, from: Link, to: Link): void {
  if (inode.kind !== "directory") return;
  const depth = depthOfLink(context, to);
  const deepest = depth + (inode.height ?? 0);
  if (deepest <= maxMovedDepth || depth <= depthOfLink(context, from)) return;
  refuse("NameTooLong", `with what is below ${validationErrorOf(deepest, maxMovedDepth)}`);
}

function depthOfLink(context: Context, { parent, name }: Link): number {
  return (context.depths.of(parent) ?? 0) + depthOfName(name);
}

function validationErrorOf(depth: number, max: number): string {
  return `the path would have ${depth} bytes, wanted at most ${max} (a name counts 8 or more)`;
}

/** Heights are raised as if the deepest directory lay at the next multiple of this: seldom, where trees grow downwards. */
const stepBytes = 1024;

/** Tells the directories above of a directory that has a name there now. */
export function raiseAbove(context: Context, child: Inode, link: Link): void {
  if (child.kind !== "directory") return;
  let height = child.height ?? 0;
  const reach = height + depthOfName(link.name);
  if ((inodeOf(context.state, link.parent)!.height ?? 0) >= reach) return;
  const deepest = (context.depths.of(link.parent) ?? 0) + reach;
  height += Math.ceil(deepest / stepBytes) * stepBytes - deepest;
  for (let up: Link | undefined = link; up !== undefined; ) {
    height += depthOfName(up.name);
    const above = inodeOf(context.state, up.parent)!;
    // Those above know of at least as much then.
    if ((above.height ?? 0) >= height) return;
    patchUnseen(context, above.id, { height });
    up = firstLinkOf(context.state, above.id);
  }
}

/** Makes the height of a directory as low as those of the directories in it allow. Their number is known, so none can be left out. */
export function lowerHeight(
  context: Context,
  { directory, below }: Extract<Command, { kind: "lowerHeight" }>,
): CommandResult {
  const inode = needDirectory(context, directory);
  needSearch(context, inode);
  if (below.length > maxLoweredDirectories) {
    refuse(
      "InvalidArgument",
      `${below.length} directories, wanted ${maxLoweredDirectories} at most`,
    );
  }
  const named = new Set(below);
  if (named.size !== inode.nlink - 2) refuse("Stale", "other directories are in it");
  let height = 0;
  for (const id of named) {
    const child = inodeOf(context.state, id);
    const link = child?.kind === "directory" ? firstLinkOf(context.state, id) : undefined;
    if (link?.parent !== directory) refuse("Stale", `directory ${id} is not in it`);
    height = Math.max(height, (child!.height ?? 0) + depthOfName(link.name));
  }
  const isLower = height < (inode.height ?? 0);
  if (isLower) patchUnseen(context, directory, { height });
  return { ok: true, id: isLower ? 1 : 0 };
}
