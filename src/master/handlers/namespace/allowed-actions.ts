/**
 * Tells a client which actions on a file can succeed, so that it offers no others. Each action's
 * command runs on a scratch copy of the state, so the answer follows every rule of the state machine
 * without repeating one.
 */
import { randomUUID } from "node:crypto";
import type { SessionId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { ClientCommand } from "../../../rpc/protocol/client-commands.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { type FileAction, fileActions } from "../../../rpc/protocol/master/paths.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import { noPolicy } from "../../../rpc/protocol/path-policy.ts";
import { hasRole, ordinaryUserOf, type Principal } from "../../../security/principal.ts";
import { requireReachable } from "../../auth/read-permissions.ts";
import type { Metastore } from "../../metastore/types.ts";
import { WriteSet } from "../../metastore/write-set.ts";
import { rolesOfCommand } from "../../state/command-table.ts";
import type { Inode } from "../../state/core/model.ts";
import { ownPolicy } from "../../state/core/path-policies.ts";
import { may } from "../../state/core/queries.ts";
import { dryRun } from "../../state/machine.ts";
import { mayProcess } from "../../tree-ops/file-actions.ts";
import { existingInode, type MasterParts, type MasterServer, readBarrier } from "../context.ts";

interface Question {
  readonly metastore: Metastore;
  readonly principal: Principal;
  readonly caller: Actor;
  readonly node: Inode;
}

export function serveAllowedActions(server: MasterServer, parts: MasterParts): void {
  const { metastore } = parts;
  server.handle(masterApi.allowedActions, async ({ inode, caller }, { signal, principal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const question = { metastore, principal, caller, node: existingInode(metastore, inode) };
    requireReachable(metastore, caller, inode, "any");
    return { actions: fileActions.filter((action) => isAllowed(question, action)) };
  });
}

function isAllowed(question: Question, action: FileAction): boolean {
  const { metastore, caller, node } = question;
  const { id: inode } = node;
  const isPinned = ownPolicy(metastore, node)?.pin !== undefined;
  switch (action) {
    case "read":
      return may(metastore, caller, node, permission.read);
    case "create":
      return wouldSucceed(question, newFileIn(node, caller));
    case "pin": {
      const policy = { ...noPolicy, pin: { medium: undefined } };
      return !isPinned && wouldSucceed(question, { kind: "setPathPolicy", inode, policy });
    }
    case "unpin":
      return isPinned && wouldSucceed(question, { kind: "clearPathPolicy", inode, keys: ["pin"] });
    case "load":
    case "free":
    case "persist": {
      // A data job checks each file only when it reaches it.
      if (node.kind === "file" && !mayProcess(metastore, caller, node, action)) return false;
      const job = { what: action, pattern: undefined, bytesPerSecond: undefined };
      return wouldSucceed(question, { kind: "startDataJob", inode, job });
    }
  }
}

function newFileIn(directory: Inode, caller: Actor): ClientCommand {
  const { uid, gid } = caller === "superuser" ? directory : caller;
  const file = { fileKind: "file", mode: 0o644, uid, gid, target: undefined } as const;
  const how = { lease: false, exclusive: true, writeType: undefined };
  return { kind: "create", parent: directory.id, name: randomUUID(), ...file, ...how };
}

function wouldSucceed({ metastore, principal, caller }: Question, command: ClientCommand): boolean {
  if (!hasRole(principal, ...rolesOfCommand(command))) return false;
  const result = dryRun(new WriteSet(metastore), metastore.appliedIndex + 1, {
    session: 0 as SessionId,
    sequence: 0,
    acknowledgedBelow: 0,
    atomic: false,
    commands: [command],
    caller,
    absent: command.kind === "create" ? [{ directory: command.parent, name: command.name }] : [],
    isUntrusted: ordinaryUserOf(principal) !== undefined,
  });
  // Too many data jobs, for one, are a matter of waiting.
  return result.ok || result.code === "Busy";
}
