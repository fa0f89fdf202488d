/**
 * Makes a revocation take effect before its command returns. A grant is no lease, so the masters cannot
 * recall it. But a client uses one only while its cache shows the root and the directories above
 * unchanged, and that cache is at most `feedSilenceMs` old. So the response waits that long.
 */
import type { InodeId } from "../../lib/ids.ts";
import { accessAclName } from "../../rpc/inode-rules/acl.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { PointReader } from "../metastore/types.ts";
import { dataSetsOf } from "../state/core/data-sets.ts";
import { edgeOf, inodeOf, isInSubtree, mountOf } from "../state/core/queries.ts";

/** Returns whether a command may close a data set to some user. Call it before the command is applied. */
export function mayRevokeGrants(reader: PointReader, command: Command): boolean {
  const id = gateOf(reader, command);
  if (id === undefined || inodeOf(reader, id)?.kind !== "directory") return false;
  return dataSetsOf(reader).some(({ root }) => isInSubtree(reader, root, id));
}

/** Returns the inode whose rights or place a command changes. */
function gateOf(reader: PointReader, command: Command): InodeId | undefined {
  if (command.kind === "setAttributes")
    return (command.mode ?? command.uid ?? command.gid) === undefined ? undefined : command.inode;
  if (command.kind === "setXattr" || command.kind === "removeXattr")
    return command.name === accessAclName ? command.inode : undefined;
  if (command.kind === "rename")
    return edgeOf(reader, command.sourceParent, command.sourceName)?.child;
  if (command.kind === "unmount") return edgeOf(reader, command.parent, command.name)?.child;
  if (
    command.kind === "closeGeneration" ||
    (command.kind === "updateMount" && command.shared === false)
  )
    return mountOf(reader, command.mount)?.root;
  return undefined;
}
