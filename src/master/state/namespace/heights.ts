/**
 * Enforces the limits on path length (depths.ts). A directory's depth is the length of its path in
 * bytes. Its height is an upper bound on the longest directory path below it, which lets a rename
 * check a whole subtree without walking it.
 *
 * Storing depths instead would make a rename rewrite every descendant.
 *
 * Invariants
 * 1. A directory's height is at least each subdirectory's height plus the depth of its name. It
 *    decreases only when the last subdirectory is removed, or through `lowerHeight`.
 * 2. Depth plus height never exceeds `maxMovedDepth`.
 */
import { maxLoweredDirectories } from "../../../rpc/protocol/client-commands.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import {
  type Context,
  patchInternal,
  refuse,
  requireAtMost,
  requireDirectory,
} from "../context/context.ts";
import { depthOfName, maxDepth, maxMovedDepth } from "../context/depths.ts";
import type { Inode, Link } from "../core/model.ts";
import { requireSearch } from "../access/permissions.ts";
import { primaryLinkOf, inodeOf } from "../core/queries.ts";

/** Rejects a new directory that would exceed `maxDepth`. */
export function requireDepthToCreate(context: Context, link: Link): void {
  const depth = depthOfLink(context, link);
  if (depth > maxDepth) refuse("NameTooLong", tooDeepMessage(depth, maxDepth));
}

/** Rejects a directory loaded from the UFS that would exceed `maxMovedDepth`. */
export function requireDepthToLoad(context: Context, link: Link): void {
  const depth = depthOfLink(context, link);
  if (depth > maxMovedDepth) {
    refuse("NameTooLong", `UFS directory "${link.name}": ${tooDeepMessage(depth, maxMovedDepth)}`);
  }
}

/**
 * Rejects a rename that makes a subtree too deep. A rename that adds no depth is always allowed.
 */
export function requireDepthToMove(context: Context, inode: Inode, from: Link, to: Link): void {
  if (inode.kind !== "directory") return;
  const depth = depthOfLink(context, to);
  const deepest = depth + (inode.height ?? 0);
  if (deepest <= maxMovedDepth || depth <= depthOfLink(context, from)) return;
  refuse("NameTooLong", `including subdirectories, ${tooDeepMessage(deepest, maxMovedDepth)}`);
}

function depthOfLink(context: Context, { parent, name }: Link): number {
  return (context.depths.of(parent) ?? 0) + depthOfName(name);
}

function tooDeepMessage(depth: number, max: number): string {
  return `the path would have ${depth} bytes, expected at most ${max} (each component counts as at least 8 bytes)`;
}

/**
 * The recorded length of a subtree's longest path is rounded up to a multiple of this, so that most
 * new directories need no update of their ancestors.
 */
const stepBytes = 1024;

/**
 * After a directory is created or moved, updates each ancestor's `height`, the bound on the longest
 * path below it.
 */
export function raiseAncestorHeights(context: Context, child: Inode, link: Link): void {
  if (child.kind !== "directory") return;
  let height = child.height ?? 0;
  const reach = height + depthOfName(link.name);
  if ((inodeOf(context.state, link.parent)!.height ?? 0) >= reach) return;
  const deepest = (context.depths.of(link.parent) ?? 0) + reach;
  height += Math.ceil(deepest / stepBytes) * stepBytes - deepest;
  for (let up: Link | undefined = link; up !== undefined;) {
    height += depthOfName(up.name);
    const above = inodeOf(context.state, up.parent)!;
    // Stop at the first ancestor whose bound is already large enough. A parent's bound always
    // includes those of its children, so the directories above need no update either.
    if ((above.height ?? 0) >= height) return;
    patchInternal(context, above.id, { height });
    up = primaryLinkOf(context.state, above.id);
  }
}

/**
 * Recomputes a directory's `height`, the bound on the longest path below it, which may have become
 * too large after deletions. Fails unless `below` lists all its subdirectories.
 */
export function lowerHeight(
  context: Context,
  { directory, below }: CommandOf<"lowerHeight">,
): ResultOf<"lowerHeight"> {
  const inode = requireDirectory(context, directory);
  requireSearch(context, inode);
  requireAtMost(below.length, maxLoweredDirectories, "directories");
  const named = new Set(below);
  if (named.size !== inode.nlink - 2) refuse("Stale", "its subdirectories have changed");
  let height = 0;
  for (const id of named) {
    const child = inodeOf(context.state, id);
    const link = child?.kind === "directory" ? primaryLinkOf(context.state, id) : undefined;
    if (link?.parent !== directory) refuse("Stale", `directory ${id} is not in it`);
    height = Math.max(height, (child!.height ?? 0) + depthOfName(link.name));
  }
  const isLower = height < (inode.height ?? 0);
  if (isLower) patchInternal(context, directory, { height });
  return { isLower };
}
