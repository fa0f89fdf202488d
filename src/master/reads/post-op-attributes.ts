/**
 * Post-op attributes, as in NFSv3: the status of the inodes that a request touched, returned with
 * its results to save a round trip. The command results are not enough: a result omits the parent
 * directory, and later commands in the same log entry may have made it stale.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { PostOpAttributes } from "../../rpc/protocol/namespace.ts";
import { edgeOf, inodeOf, statusOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";
import { entriesOf } from "../state/command-table.ts";

/**
 * Requests with more commands than this get no file attributes in their response, because bulk
 * clients rarely stat each file afterwards.
 */
const maxCommands = 4;

/** Returns the current status of the touched inodes, or undefined if there is none to report. */
export function postOpAttributesOf(
  metastore: PointReader & { readonly appliedIndex: number },
  commands: readonly Command[],
  results: readonly CommandResult[],
): PostOpAttributes | undefined {
  const touched = new Set<InodeId>();
  const named: number[] = [];
  for (const [index, command] of commands.entries()) {
    const result = results[index];
    if (result?.ok !== true) continue;
    // Even a bulk request gets the directories, because a mount needs them for its next change.
    const entries = entriesOf(command);
    for (const { parent } of entries) touched.add(parent);
    if (commands.length > maxCommands) continue;
    const made = result.status?.inode;
    if (made !== undefined) touched.add(made);
    const [entry, another] = entries;
    if (entry === undefined || another !== undefined) continue;
    if (made !== undefined && edgeOf(metastore, entry.parent, entry.name)?.child === made) {
      named.push(index);
    }
  }
  if (touched.size === 0) return undefined;
  const statuses = [...touched].flatMap((inode) => {
    const found = inodeOf(metastore, inode);
    return found === undefined ? [] : [statusOf(found)];
  });
  return { appliedIndex: metastore.appliedIndex, statuses, named };
}
