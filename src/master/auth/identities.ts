/**
 * Maps the user that a client claims to act for to an effective identity, by applying the
 * superuser, group and root squash settings. For writes, the leader does this before logging the
 * request, so that all masters apply it as the same user.
 *
 * This concerns only mounts, gateways and admins. An ordinary user's identity comes from the token
 * instead (gate.ts).
 */
import type { Clock } from "../../lib/clock.ts";
import type { SecurityConfig } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { UserFiles, UserGroups } from "../../lib/os/user-files.ts";
import { isMember } from "../../rpc/inode-rules/access.ts";
import type { Command, Request } from "../../rpc/protocol/commands.ts";
import { type Actor, type Caller, maxGroups } from "../../rpc/protocol/namespace.ts";
import { SystemGroups } from "./system-groups.ts";
import { maxId, type User } from "../../rpc/protocol/users.ts";

/** The effective ids of this process. */
interface OwnIds {
  readonly ownUid: number;
  readonly ownGid: number;
}

export class Identities {
  readonly anonymous: Caller;
  readonly #security: SecurityConfig;
  readonly #own: OwnIds;
  readonly #superusers: ReadonlySet<number>;
  /** Looks up a user's groups. Undefined if the groups sent by the client are trusted. */
  readonly #groupsOf: ((uid: number) => UserGroups | undefined) | undefined;

  /**
   * Creates the identity mapper for the configured source of group memberships.
   * @param options.ownUid The uid of this process. It counts as a superuser only if
   *   `security.insecure` is set.
   * @throws WeirError if system groups are configured and cannot be read
   */
  static async open(options: {
    security: SecurityConfig;
    ownUid: number;
    ownGid: number;
    clock: Clock;
    logger: Logger;
    readUserFiles?: () => Promise<UserFiles>;
  }): Promise<Identities> {
    const { security, clock, logger, readUserFiles: read } = options;
    if (security.groupMapping === "client") return new Identities(security, options, undefined);
    if (security.groupMapping === "static") {
      return new Identities(security, options, staticGroups(security));
    }
    const system = await SystemGroups.open({
      clock,
      logger,
      ...(read === undefined ? {} : { read }),
    });
    return new Identities(security, options, (uid) => system.of(uid));
  }

  private constructor(
    security: SecurityConfig,
    { ownUid, ownGid }: OwnIds,
    groupsOf: ((uid: number) => UserGroups | undefined) | undefined,
  ) {
    this.anonymous = { uid: security.anonymousUid, gid: security.anonymousGid, groups: [] };
    this.#security = security;
    this.#own = { ownUid, ownGid };
    this.#superusers = new Set([...security.superusers, ...(security.insecure ? [ownUid] : [])]);
    this.#groupsOf = groupsOf;
  }

  /**
   * Returns the identity to use for permission checks.
   * @throws WeirError `InvalidArgument`
   */
  of(sent: Caller): Actor {
    const { squash, supergroup } = this.#security;
    if (squash === "root" && sent.uid === 0) return this.anonymous;
    if (this.#superusers.has(sent.uid)) return "superuser";
    check(sent);
    const caller = this.#withGroups(sent);
    if (supergroup !== undefined && isMember(caller, supergroup)) return "superuser";
    return squash === "all" ? this.anonymous : caller;
  }

  /**
   * Returns the request with the caller that the client claimed replaced by its effective identity.
   * Files that the request creates get that identity as their owner too.
   */
  identified<Q>(request: Q, sent: Caller): Q {
    const { commands } = request as Partial<Request>;
    const caller = this.of(sent);
    if (caller === sent) return request;
    if (caller === "superuser" || commands === undefined) return { ...request, caller };
    return {
      ...request,
      caller,
      commands: commands.map((command) => withMappedOwner(command, sent, caller)),
    };
  }

  /**
   * Reserves the servers' uid and gid, which own the root directory and the files of a local UFS.
   * @throws WeirError `InvalidArgument`
   */
  checkNewUser({ name, role, uid, gid, groups }: User): void {
    const { ownUid, ownGid } = this.#own;
    // The state machine reserves uid 0, and root gives each file its own group.
    if (role === "admin" || ownUid === 0) return;
    if (uid !== ownUid && !isMember({ uid, gid, groups }, ownGid)) return;
    const [kind, id] = uid === ownUid ? ["uid", ownUid] : ["gid", ownGid];
    throw new WeirError(
      "InvalidArgument",
      `Cannot add user "${name}": only an admin may have ${kind} ${id}, because the servers run as it. Hint: choose another ${kind}`,
    );
  }

  #withGroups(sent: Caller): Caller {
    if (this.#groupsOf === undefined) return sent;
    const { uid } = sent;
    const groups = this.#groupsOf(uid);
    return groups === undefined
      ? { uid, gid: this.#security.anonymousGid, groups: [] }
      : { uid, ...groups };
  }
}

function staticGroups(security: SecurityConfig): (uid: number) => UserGroups | undefined {
  const table = new Map<number, UserGroups>();
  for (const [uid, [gid, ...groups]] of Object.entries(security.staticGroups)) {
    table.set(Number(uid), { gid: gid!, groups });
  }
  return (uid) => table.get(uid);
}

/** Replaces the claimed identity with the mapped one as the owner of a new inode. */
function withMappedOwner(command: Command, sent: Caller, caller: Caller): Command {
  if (command.kind !== "create" && command.kind !== "createFile") return command;
  const uid = command.uid === sent.uid ? caller.uid : command.uid;
  const isOurs = isMember(sent, command.gid) && !isMember(caller, command.gid);
  return { ...command, uid, gid: isOurs ? caller.gid : command.gid };
}

function check({ uid, gid, groups }: Caller): void {
  const wrong = [uid, gid, ...groups.slice(0, maxGroups)].find((id) => id > maxId);
  if (wrong !== undefined) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot accept user ${uid}: ${wrong} is not a valid uid or gid, expected at most ${maxId}`,
    );
  }
  if (groups.length > maxGroups) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot accept user ${uid}: it has ${groups.length} groups, expected at most ${maxGroups}`,
    );
  }
}
