/**
 * What a client would ask next of the inodes that its commands touched: it is told with their results. A result alone tells how
 * an inode was right behind its command; others may have changed it in the same entry, and of the directory it says nothing.
 */
import type { InodeId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { PostOpAttributes } from "../../rpc/protocol/namespace.ts";
import { edgeOf, inodeOf, statusOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** A client that changes many things at once does not look at each of them afterwards. */
const maxCommands = 4;

/** As of now, which is behind the commands; undefined: there is nothing to tell. */
export function postOpAttributesOf(
  metastore: PointReader & { readonly appliedIndex: number },
  commands: readonly Command[],
  results: readonly CommandResult[],
): PostOpAttributes | undefined {
  if (commands.length > maxCommands) return undefined;
  const touched = new Set<InodeId>();
  const named: number[] = [];
  for (const [place, command] of commands.entries()) {
    const result = results[place];
    if (result?.ok !== true) continue;
    const made = result.status?.inode;
    if (made !== undefined) touched.add(made);
    if (!("parent" in command) || !("name" in command)) continue;
    touched.add(command.parent);
    if (made !== undefined && edgeOf(metastore, command.parent, command.name)?.child === made) {
      named.push(place);
    }
  }
  if (touched.size === 0) return undefined;
  const statuses = [...touched].flatMap((inode) => {
    const found = inodeOf(metastore, inode);
    return found === undefined ? [] : [statusOf(found)];
  });
  return { appliedIndex: metastore.appliedIndex, statuses, named };
}
