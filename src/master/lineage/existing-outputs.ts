/**
 * Decides whether a job's first run may replace entries that the job did not produce. The client
 * has described those entries when it recorded the job (client/lineage/existing-outputs.ts).
 *
 * Invariants
 * 1. An entry is replaced only if it is unchanged since then, and either the run has reproduced it
 *    or the user has asked to replace it.
 * 2. The job's owner could have removed each entry. The client's description grants nothing more.
 */
import { isDeniedBySticky, permission } from "../../rpc/inode-rules/access.ts";
import {
  contentFact,
  digestOf,
  forceHint,
  versionFact,
} from "../../rpc/protocol/lineage/job-outputs.ts";
import type { ExistingOutput } from "../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { may } from "../state/core/queries.ts";
import { callerOf } from "../state/lineage/input-commands.ts";
import { foreignFileReason } from "../state/lineage/outputs.ts";
import { shownPath } from "./attempt-verdict.ts";

/** An entry at or below an output's path that the job did not produce. */
export interface ForeignEntry {
  /** Its path below the output, such as "/a/b". The output itself is "". */
  readonly below: string;
  readonly node: Inode;
  readonly parent: Inode;
  /** The entry that will take its place, if any. */
  readonly next: Inode | undefined;
}

interface Replacement {
  readonly record: Lineage;
  readonly path: string;
  readonly existing: ExistingOutput;
  /** Returns the hash of a new regular file. */
  readonly hashOf: (file: Inode) => string | undefined;
}

/** Returns why the entries must stay, or undefined if the job may replace them. */
export function reasonToKeep(
  reader: PointReader,
  entries: readonly ForeignEntry[],
  { record, path, existing, hashOf }: Replacement,
): string | undefined {
  const caller = callerOf(reader, record);
  const all = permission.read | permission.write | permission.execute;
  // Parents come first, so no message names an entry of a directory that the owner may not list.
  for (const { below, node, parent } of entries) {
    const isDenied =
      (below !== "" && !may(reader, caller, parent, all)) ||
      isDeniedBySticky(caller, parent, node) ||
      (node.childCount > 0 && !may(reader, caller, node, all));
    if (isDenied) return `the job's owner may not remove everything in ${shownPath(path)}`;
    const shown = shownPath(path + below);
    if (node.mountPoint) return `${shown} is a mount point`;
    if (node.lineage?.producer !== undefined)
      return `${shown} is another output of a job; move it first`;
    if (node.kind === "directory" && !node.loaded) return `${shown} cannot be listed`;
  }
  const versions = digestOf(entries.map(({ below, node }) => [below, versionFact(node.id, node)]));
  if (versions !== existing.versions) {
    return `${shownPath(path)} has changed since the job was recorded; repeat the command`;
  }
  if (existing.content === undefined) return undefined;
  const facts: [string, string][] = [];
  for (const { below, node, next } of entries) {
    if (next === undefined) return foreignFileReason(path + below);
    const shown = shownPath(path + below);
    const hash = next.kind === "file" ? hashOf(next) : undefined;
    // A declared file has no size until the commit.
    if (next.kind !== node.kind || (below !== "" && next.size !== node.size)) return differs(shown);
    const aclCount = ((node.acl ?? 0) & 1) + ((node.acl ?? 0) >> 1);
    if ((node.xattrCount ?? 0) > aclCount || (node.kind === "file" && node.nlink > 1)) {
      return `${shown} has hard links or extended attributes, which would be lost; ${forceHint}`;
    }
    facts.push([below, contentFact(next, hash)]);
  }
  return digestOf(facts) === existing.content ? undefined : differs(shownPath(path));
}

function differs(shown: string): string {
  return `${shown} exists already, and differs from the job's result; ${forceHint}`;
}
