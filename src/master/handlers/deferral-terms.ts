/**
 * Computes the limits, such as the remaining path length, that a client with an exclusive directory
 * lease needs in order to validate changes locally and commit them later.
 */
import { maxKeyBytes } from "../../lib/s3-limits.ts";
import type { DeferralTerms } from "../../rpc/protocol/directory-leases.ts";
import type { Inode } from "../state/core/model.ts";
import { mountOf } from "../state/core/queries.ts";
import { Depths, maxDepth } from "../state/context/depths.ts";
import { hasImmutablePaths } from "../state/context/immutable.ts";
import { keyBytesOf } from "../state/writeback/ufs-limits.ts";
import type { MasterParts } from "./context.ts";

export function deferralTermsOf(
  { metastore, config }: MasterParts,
  { id, mountId }: Inode,
): DeferralTerms | undefined {
  // If the masters remap users or groups, clients cannot check permissions locally. The master
  // makes this decision, because a client's own configuration may lack these settings.
  const { squash, groupMapping } = config.security;
  if (squash !== "none" || groupMapping !== "client") return undefined;
  const depth = new Depths(metastore).of(id) ?? maxDepth;
  const keyBytes = keyBytesOf(metastore, mountId, { parent: id, name: "x" }) ?? -Infinity;
  return {
    roomBytes: Math.max(0, Math.min(maxDepth - depth, maxKeyBytes - keyBytes)),
    mayHaveImmutables: hasImmutablePaths(metastore),
    spansDisks: mountOf(metastore, mountId)?.disks?.some(({ path }) => path !== "") === true,
  };
}
