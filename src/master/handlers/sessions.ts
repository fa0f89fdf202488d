/**
 * RPC handlers for client sessions and the commands sent within them.
 *
 * Invariant: a retried request gets the result recorded in the session table. Rejections caused by
 * a UFS or a worker are recorded there too, so a retry cannot have a different outcome.
 */
import { randomUUID } from "node:crypto";
import { type ErrorCode, hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { Command, Request } from "../../rpc/protocol/commands.ts";
import {
  rejectInlineCredentials,
  withSealedCredentials,
  withCredentials,
} from "../../rpc/protocol/credentials.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { CallContext } from "../../rpc/tcp/calls.ts";
import {
  directoriesToLoad,
  directoriesWorthListing,
  pendingAttributesOf,
  unknownNames,
} from "../state/preload.ts";
import { primaryLinkOf, sessionOf, edgeOf, inodeOf } from "../state/core/queries.ts";
import { writebackOpOf } from "../state/core/op-queries.ts";
import { isDecided, sequenceWindow } from "../state/sessions/session-table.ts";
import { postOpAttributesOf } from "../reads/post-op-attributes.ts";
import { checkUfs, ufsToCheck } from "../ufs-sync/mount-check.ts";
import {
  isFresh,
  type MasterParts,
  type MasterServer,
  readBarrier,
  waitForUfs,
} from "./context.ts";
import { costOfRows } from "../auth/fair-calls.ts";
import type { Outcome } from "../runtime/proposer.ts";
import { inheritedChanges, preservePrefixRights } from "./prefix-rights.ts";
import { withDefaultOwner } from "./default-owner.ts";
import {
  checkDescendantKeys,
  lengthenedDirectories,
  movesBlockedDirectory,
} from "./rename-check.ts";
import { hasRole, type Principal } from "../../security/principal.ts";
import { isKnownOwner, ownsSession, sessionOwnerOf } from "./access/session-owners.ts";
import { writeTokensOf } from "./access/block-tokens.ts";
import { checkLeaseCount, withPermittedLeases, grantsOfRequest } from "./directory-leases.ts";
import { holdingsOf } from "../state/directory-leases/table.ts";
import type { Link } from "../state/core/model.ts";
import { execute } from "../runtime/leader-loop.ts";
import { descriptorOf } from "../state/command-table.ts";
import { resealText } from "../../lib/encrypted-text.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { accountOf } from "../state/access/users.ts";
import { hashOf } from "../auth/token-keys.ts";
import { sourceOf } from "../state/core/file-states.ts";
import { sleepOn } from "../../lib/clock.ts";
import { maxClockRateRatio } from "../../rpc/protocol/directory-leases.ts";
import { feedSilenceMs } from "../../rpc/protocol/master/feed.ts";
import { mayRevokeGrants } from "../data-sets/revocation.ts";

/**
 * Loading the directories that a request needs from the UFS can reveal more to load. After this
 * many rounds, the request is proposed to Raft anyway.
 */
const loadRounds = 8;
/** The limit exceeds PATH_MAX because a client's name may include the path of its mount point. */
const maxClientNameLength = 4200;
/** Upper bound on request sequence numbers, so that adding `sequenceWindow` never exceeds 2^53. */
const sequencesEnd = 2 ** 53 - 2 * sequenceWindow;

export function serveSessions(server: MasterServer, parts: MasterParts): void {
  const { proposer, config, metastore } = parts;

  server.handle(masterApi.openSession, async ({ build, clientName }, { signal, principal }) => {
    if (clientName.length > maxClientNameLength) {
      const expected = `expected a client name of at most ${maxClientNameLength} characters`;
      throw new WeirError("InvalidArgument", `Cannot open a session: ${expected}`);
    }
    const timeoutMs = config.master.sessionTimeoutMs;
    const owner = sessionOwnerOf(principal);
    const holdKey = principal.kind === "token" ? randomUUID() : undefined;
    const graceMs = config.security.lapseGraceMs;
    const hold = holdKey && {
      user: principal.name,
      userAddedAt: accountOf(metastore, principal.name)?.addedAt,
      keyHash: hashOf(holdKey),
      graceMs,
      token: tokenOf(principal),
    };
    const command = { kind: "openSession", clientName, timeoutMs, owner, hold, build } as const;
    const { session } = await execute(proposer, command, "Cannot open a session", signal);
    return { session, timeoutMs, clusterVersion: parts.machine.clusterVersion, holdKey };
  });

  server.handle(masterApi.keepSession, async ({ session }, call) => {
    if (!(await ownsSession(parts, call, session))) throw expired(session);
    const token = tokenOf(call.principal);
    const command = { kind: "touchSessions", sessions: [session], token } as const;
    const { count } = await execute(proposer, command, "Cannot renew a session", call.signal);
    if (count === 0) throw expired(session);
    return { clusterVersion: parts.machine.clusterVersion };
  });

  server.handle(masterApi.closeSession, async ({ session, clientName }, call) => {
    const { signal, principal } = call;
    if (!hasRole(principal, "admin") && !(await ownsSession(parts, call, session))) return {};
    if (clientName !== undefined) {
      await readBarrier(parts, "linearizable", { signal });
      if (sessionOf(metastore, session)?.clientName !== clientName) return {};
    }
    // Directory leases can end at once if their client no longer uses them. That is the case if the
    // client closes its own session, or if the caller passes `clientName` to clean up after an
    // exited process.
    const hasStopped = clientName !== undefined || isKnownOwner(parts, principal, session);
    if (hasStopped && holdingsOf(metastore, session).all > 0) {
      await proposer.propose([{ kind: "endDirectoryLeases", session }], signal);
    }
    const command = { kind: "closeSession", session } as const;
    while ((await execute(proposer, command, "Cannot close a session", signal)).hasMore);
    return {};
  });

  server.handle(masterApi.mutate, (received, call) => {
    const request = withPermittedLeases(parts, sealed(parts, received));
    if (request.commands.length === 0) {
      throw new WeirError("InvalidArgument", "Cannot accept a request without commands");
    }
    if (request.session === 0) throw expired(request.session);
    if (request.sequence >= sequencesEnd) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot accept request sequence number ${request.sequence}: expected one below ${sequencesEnd}`,
      );
    }
    checkLeaseCount(request);
    const isReady =
      isKnownOwner(parts, call.principal, request.session) &&
      parts.leading()?.observer.writeChecks.namesToCheck(request.commands).length === 0 &&
      !endsWriteback(request) &&
      !deletesJob(request) &&
      directoriesOf(parts, request.commands).length === 0 &&
      unlistedOf(parts, request.commands).length === 0 &&
      pendingAttributesOf(metastore, request.commands).length === 0 &&
      inheritedChanges(metastore, request).length === 0 &&
      !queriesUfs(parts, request);
    const mayRevoke = request.commands.some((command) => mayRevokeGrants(metastore, command));
    const outcome = isReady
      ? proposer.enqueue(request, call)
      : mutateWhenReady(parts, request, call);
    const respond = ({ position, results, rows, isReplay }: Outcome) => {
      call.charge(costOfRows(rows));
      // A repeated request may carry other commands, whose inodes nothing has checked.
      const checked = isReplay ? [] : request.commands;
      const postOpAttributes = postOpAttributesOf(metastore, checked, results);
      // Return the updated attributes only if none of the inodes is due for a UFS sync. Otherwise
      // the client would cache them and skip the lookup that triggers the sync.
      const isCacheable = postOpAttributes?.statuses.every(({ inode, nlink }) => {
        const link = nlink === 0 ? undefined : primaryLinkOf(metastore, inode);
        return link === undefined || isFresh(parts, link.parent, link.name);
      });
      return {
        position,
        results,
        postOpAttributes: isCacheable === true ? postOpAttributes : undefined,
        leases: grantsOfRequest(parts, request, position, results),
        writeTokens: writeTokensOf(parts, results, request, call.principal),
      };
    };
    return outcome.then((applied) => {
      const { writeback } = parts.leading() ?? {};
      const hold =
        mayRevoke && applied.results.some(({ ok }) => ok)
          ? sleepOn(parts.clock, feedSilenceMs * maxClockRateRatio, call.signal)
          : writeback?.delayResponse(applied.position, request.commands.length);
      return hold === undefined ? respond(applied) : hold.then(() => respond(applied));
    });
  });
}

/**
 * Returns whether the request must be validated against a UFS first: it adds or changes a mount as
 * the superuser, or renames a directory that gets a longer path or has blocked write-back.
 */
function queriesUfs(parts: MasterParts, { caller, commands }: Request): boolean {
  const { metastore } = parts;
  if (caller === "superuser" && commands.some(changesUfs)) return true;
  return commands.some(
    (command) =>
      lengthenedDirectories(metastore, command, caller).length > 0 ||
      movesBlockedDirectory(metastore, parts.leading()?.writeback, command),
  );
}

function tokenOf(principal: Principal) {
  if (principal.kind !== "token") return undefined;
  return { id: principal.tokenId, expiresAtMs: principal.expiresAtMs };
}

function deletesJob({ commands }: Request): boolean {
  return commands.some(({ kind }) => kind === "deleteLineage");
}

/** Encrypts the mount credentials in a request, if a cluster secret is configured. */
function sealed({ keyring }: MasterParts, request: Request): Request {
  if (!request.commands.some(changesUfs)) return request;
  request.commands.forEach(rejectInlineCredentials);
  if (keyring === undefined) return request;
  const commands = request.commands.map((command) =>
    withSealedCredentials(command, keyring.current),
  );
  return { ...request, commands };
}

/** Keeps a request that has waited during a rotation from storing credentials under the old secret. */
function resealed({ keyring }: MasterParts, request: Request): Request {
  if (keyring === undefined || !request.commands.some(changesUfs)) return request;
  const change = (value: string, key: string) => resealText(keyring, value, key);
  return { ...request, commands: request.commands.map((each) => withCredentials(each, change)) };
}

function changesUfs({ kind }: Command): boolean {
  return kind === "mount" || kind === "updateMount";
}

/**
 * Returns whether the request unmounts a UFS or makes it read-only. Pending write-back has to
 * finish before either.
 */
function endsWriteback({ commands }: Request): boolean {
  return commands.some(
    (each) => each.kind === "unmount" || (each.kind === "updateMount" && each.readOnly === true),
  );
}

/** Starts the delayed uploads now, and waits up to `syncWaitMs` for them to finish. */
async function finishDelayedUploads(parts: MasterParts, signal: AbortSignal): Promise<void> {
  const { metastore, clock, config } = parts;
  const timeoutMs = config.master.syncWaitMs;
  const retry = new Retry(policies.localPoll, { clock, signal, timeoutMs });
  for (const id of (await parts.leader(signal)).hurryWriteback()) {
    while (writebackOpOf(metastore, id) !== undefined && (await retry.again()));
  }
}

/**
 * Handles a request that cannot be proposed to Raft right away, because it must wait for an
 * election, for metadata from the UFS or for pending uploads.
 */
async function mutateWhenReady(
  parts: MasterParts,
  received: Request,
  call: CallContext,
): Promise<Outcome> {
  const { signal } = call;
  const { leadership, proposer, metastore } = parts;
  const leaderTerm = await leadership.whenLeading(signal);
  if (!(await ownsSession(parts, call, received.session))) throw expired(received.session);
  if (isDecided(metastore, received)) return await proposer.submit(received, signal);
  const { observer, inputs } = await parts.leader(signal);
  // Delete unused input manifests (lists of the files that a job read) first. Until its manifest is
  // gone, a recently deleted job still counts as a reader of other jobs' outputs.
  if (deletesJob(received)) await inputs.sweep();
  const names = observer.writeChecks.namesToCheck(received.commands);
  const hasName = (command: Command) => {
    const change = descriptorOf(command).attributes?.(command);
    return change !== undefined && primaryLinkOf(metastore, change.inode) !== undefined;
  };
  const hadName = received.commands.map(hasName);
  await waitForUfs(
    parts,
    signal,
    Promise.all(names.map((name) => observer.writeChecks.checkName(name, signal))),
  );
  // A chmod by path must not succeed on a file that has just turned out to be replaced.
  const index = received.commands.findIndex(
    (command, i) => hadName[i] === true && !hasName(command),
  );
  if (index >= 0 && names.some((link) => isFromUfs(parts, link))) {
    const detail = "the file was replaced in the UFS; try again";
    return await proposer.submit(refused(received, { index, code: "Stale", detail }), signal);
  }
  if (endsWriteback(received)) await finishDelayedUploads(parts, signal);
  const absent = await waitForUfs(parts, signal, loadForCommands(parts, received.commands, signal));
  await preservePrefixRights(parts, received, signal);
  const request = absent.length === 0 ? received : { ...received, absent };
  const checked = queriesUfs(parts, request)
    ? await waitForUfs(parts, signal, checkAgainstUfs(parts, request, signal))
    : request;
  // `absent` lists names that were not found in the UFS. If leadership has changed since, another
  // leader may have renamed their directories and the list may be out of date, so make the client
  // retry.
  if (absent.length > 0 && leadership.leaderTerm !== leaderTerm) throw leadership.error();
  return await proposer.submit(resealed(parts, checked), signal);
}

/** Returns whether a name refers to a file that was found in the UFS, not written through Weir. */
function isFromUfs({ metastore }: MasterParts, { parent, name }: Link): boolean {
  const edge = edgeOf(metastore, parent, name);
  return edge !== undefined && sourceOf(inodeOf(metastore, edge.child))?.since !== undefined;
}

/**
 * Replaces the rejected command with one that always fails, and makes the request atomic so that
 * nothing else takes effect. Applying it records the error in the session, for retries.
 */
function refused(request: Request, { index, code, detail }: UfsRefusal): Request {
  const commands = request.commands.with(index, { kind: "refuseCommand", code, detail });
  return { ...request, atomic: true, commands };
}

/** Returns the directories that must be listed from the UFS before the commands can run. */
function directoriesOf(
  parts: MasterParts,
  commands: readonly Command[],
  absent: Absent = [],
): readonly InodeId[] {
  const unloaded = commands.flatMap((each) => directoriesToLoad(parts.metastore, each, absent));
  return unloaded.length === 0 ? unloaded : [...new Set(unloaded)];
}

/** Returns the directories whose first page should be loaded before the commands run. */
function unlistedOf(parts: MasterParts, commands: readonly Command[]): InodeId[] {
  return commands
    .flatMap((command) => directoriesWorthListing(parts.metastore, command))
    .filter((directory) => parts.leading()?.observer.cached.stateOf(directory) === "unlisted");
}

type Absent = NonNullable<Request["absent"]>;

/** Loads the UFS metadata that the commands need. Returns the names confirmed absent in the UFS. */
async function loadForCommands(
  parts: MasterParts,
  commands: readonly Command[],
  signal: AbortSignal,
): Promise<Absent> {
  const { metastore } = parts;
  const { observer } = await parts.leader(signal);
  for (const id of unlistedOf(parts, commands)) {
    const mountId = inodeOf(metastore, id)?.mountId;
    if (mountId === undefined) continue;
    await observer.waits.attempt({ mountId }, (limit) => observer.loadFirstPage(id, limit), signal);
  }
  const unknown = commands.flatMap((command) => unknownNames(metastore, command));
  const areLacking = await Promise.all(
    unknown.map(({ directory, name }) => observer.confirmAbsent(directory, name, signal)),
  );
  const absent = unknown.filter((_, index) => areLacking[index]);
  for (let round = 0; round < loadRounds; round++) {
    const unloaded = directoriesOf(parts, commands, absent);
    if (unloaded.length === 0) break;
    await Promise.all(unloaded.map((directory) => observer.load(directory, signal)));
  }
  await observer.loadAttributes(pendingAttributesOf(metastore, commands), signal);
  return absent;
}

/** A command that failed its UFS check. `index` is its index in the request. */
interface UfsRefusal {
  readonly index: number;
  readonly code: ErrorCode;
  readonly detail: string;
}

/**
 * Returns the request with the rights of new mount roots, or refused. The caller commits a
 * rejection through Raft. If it were sent as a plain RPC error, the client would keep retrying for
 * as long as the UFS is down.
 */
async function checkAgainstUfs(
  parts: MasterParts,
  request: Request,
  signal: AbortSignal,
): Promise<Request> {
  const { caller } = request;
  const { defaultOwner } = parts.config.master;
  const commands = request.commands.map((each) =>
    withDefaultOwner(parts.metastore, each, defaultOwner),
  );
  for (const [index, command] of commands.entries()) {
    const ufs = caller === "superuser" ? ufsToCheck(parts.metastore, command) : undefined;
    const moved = lengthenedDirectories(parts.metastore, command, caller);
    const { dispatcher, observer, writeback } = await parts.leader(signal);
    if (movesBlockedDirectory(parts.metastore, writeback, command)) {
      const detail = "the UFS denies an earlier change in the directory; see weir status";
      return refused(request, { index, code: "PermissionDenied", detail });
    }
    try {
      await checkDescendantKeys({ reader: parts.metastore, observer }, moved);
      if (ufs === undefined) continue;
      const { rootRights, disks } = await checkUfs(
        { reader: parts.metastore, dispatcher, clock: parts.clock },
        ufs,
        signal,
      );
      if (command.kind === "mount") commands[index] = { ...command, rootRights, disks };
      if (command.kind === "updateMount") commands[index] = { ...command, disks };
    } catch (thrown) {
      if (signal.aborted || hasCode(thrown, "NotLeader")) throw thrown;
      const { code, message: detail } = toWeirError(thrown, "Cannot check the UFS");
      return refused(request, { index, code, detail });
    }
  }
  return { ...request, commands };
}

function expired(session: SessionId): WeirError {
  return new WeirError(
    "SessionExpired",
    `Cannot use session ${session}: it was closed or has expired`,
  );
}
