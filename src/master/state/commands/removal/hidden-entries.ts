/** Removes the entries that a mount had before it became a data set, and that its index hides. */
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import { type Context, requireAtMost } from "../../context/context.ts";
import { edgeOf, inodeOf } from "../../core/queries.ts";
import { requireDataSet } from "../../mounts/generations.ts";
import { moveToRemoved } from "./trees.ts";

export const maxHiddenEntries = 64;

export function dropHiddenEntries(context: Context, command: CommandOf<"dropHiddenEntries">): void {
  const { root: parent } = requireDataSet(context, command.mount);
  requireAtMost(command.names.length, maxHiddenEntries, "names");
  for (const name of command.names) {
    const edge = edgeOf(context.state, parent, name);
    if (edge) moveToRemoved(context, inodeOf(context.state, edge.child)!, { parent, name });
  }
}
