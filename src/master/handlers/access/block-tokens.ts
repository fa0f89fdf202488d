/**
 * Issues and renews block tokens, the signed permissions that clients present to workers. Tokens
 * are added to responses outside the state machine, so they never reach the journal, and a retried
 * request gets a new one.
 */
import { createHash } from "node:crypto";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { WriteId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Request } from "../../../rpc/protocol/commands.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { Actor, FileStatus } from "../../../rpc/protocol/namespace.ts";
import {
  type FileLayout,
  layoutWindowBytes,
  type StagedObject,
} from "../../../rpc/protocol/types/layouts.ts";
import type { CallContext } from "../../../rpc/tcp/calls.ts";
import type { BlockToken, Grant } from "../../../security/block-tokens.ts";
import {
  ordinaryUserOf,
  type Principal,
  type TokenPrincipal,
} from "../../../security/principal.ts";
import { sealFingerprint, sealPath } from "../../../security/sealed-fingerprints.ts";
import { mayLearnObjectPath } from "../../auth/read-permissions.ts";
import { clusterOf, inodeOf, may } from "../../state/core/queries.ts";
import {
  blockFileOf,
  isReserved,
  reservationOf,
  writerLeaseOf,
  blockFileInodeOf,
} from "../../state/core/block-file-queries.ts";
import {
  type Consistency,
  layoutsOf,
  type MasterParts,
  type MasterServer,
  readBarrier,
} from "../context.ts";
import { grantsByToken, grantsOf } from "./read-grants.ts";
import type { BlockFileName } from "../../state/extents/block-files.ts";
import { ownsSession, isKnownOwner } from "./session-owners.ts";
import { inodesPerReservation } from "../../../rpc/protocol/reserved-inodes.ts";
import { sourceOf } from "../../state/core/file-states.ts";

/**
 * A directory listing comes with one read token for its files. It covers at most this many block
 * files and byte ranges, so that it fits in the 64 KiB header of a block message.
 */
const grantsPerListing = 768;
const extentsPerListedFile = 16;

interface Read {
  readonly consistency: Consistency;
  readonly caller: Actor;
}

export function serveBlockTokens(server: MasterServer, parts: MasterParts): void {
  server.handle(masterApi.renewBlockToken, async ({ token }, call) => {
    const { blockTokens, metastore } = parts;
    const operation = "Cannot renew the block token";
    if (token.mode !== "read" || clusterOf(metastore) === undefined) {
      await readBarrier(parts, "linearizable", call);
    }
    const owner = ownerOf(parts, call.principal, "superuser");
    if (blockTokens?.isAuthentic(token) !== true || token.owner.split(":")[0] !== owner) {
      // The token's secret may have been retired, or its user's groups have changed. A writer's
      // lease proves its right just as well, and a reader fetches the layout again.
      const grant = token.mode === "write" ? token.grants[0] : undefined;
      const lease = grant && writerLeaseOf(metastore, grant);
      if (blockTokens && lease && isKnownOwner(parts, call.principal, lease.session)) {
        return { token: writeToken(parts, grant, owner)! };
      }
      throw new WeirError("Unauthenticated", `${operation}: it was not issued to this client`);
    }
    // Renew a read token without checking permissions again: like a file descriptor, it survives
    // chmod and unlink. It covers only immutable bytes that its owner was allowed to read.
    if (token.mode === "read") return blockTokens.extend(token);
    const renewed =
      token.mode === "create" ? undefined : writeToken(parts, token.grants[0]!, token.owner);
    if (renewed === undefined)
      throw new WeirError("LeaseLost", `${operation}: the write lease has ended`);
    return { token: blockTokens.reissue(token, renewed) };
  });

  server.handle(masterApi.writeState, async (blockFile, call) => {
    await readBarrier(parts, "linearizable", call);
    return writeStateOf(parts, blockFile);
  });

  server.handle(masterApi.reservationToken, async ({ writeId }, call) => {
    await readBarrier(parts, "linearizable", call);
    const found = reservationOf(parts.metastore, writeId);
    if (found === undefined || !(await ownsSession(parts, call, found.session))) {
      const reason = `this client has no reservation ${writeId}`;
      throw new WeirError("LeaseLost", `Cannot issue a block token: ${reason}`);
    }
    const grants = unusedRanges(parts, { inode: found.first, writeId });
    const owner = ownerOf(parts, call.principal, "superuser");
    return { token: parts.blockTokens?.issue({ mode: "create", owner, grants }) };
  });

  server.handle(masterApi.areReserved, async ({ blockFiles }, call) => {
    await readBarrier(parts, "linearizable", call);
    return { areReserved: blockFiles.every((each) => isReserved(parts.metastore, each)) };
  });
}

/**
 * A client reserves a batch of inode ids, starting at `first`, for files that it will create.
 * Returns the ranges of ids that are still unused, as permissions to put in a block token.
 */
function unusedRanges(
  { metastore }: MasterParts,
  { inode: first, writeId }: BlockFileName,
): Grant[] {
  const grants: (BlockFileName & { size: number; ufs: undefined })[] = [];
  for (let inode = first; inode < first + inodesPerReservation; inode++) {
    if (!isReserved(metastore, { inode, writeId })) continue;
    const last = grants.at(-1);
    if (last !== undefined && last.inode + last.size === inode) last.size++;
    else grants.push({ inode, writeId, size: 1, ufs: undefined });
  }
  return grants;
}

/**
 * Returns a layout as `principal` may see it. Until a change is written back, UFS objects still
 * have the bytes that it removed, so an ordinary user gets their fingerprints encrypted. So is
 * an object's path, if it may name a directory that is closed to the user.
 */
export function visibleLayout(
  { metastore, keyring }: MasterParts,
  layout: FileLayout,
  principal: Principal,
): FileLayout {
  const user = ordinaryUserOf(principal);
  if (keyring === undefined || user === undefined) return layout;
  const { ufs, status } = layout;
  const sealed = <T extends StagedObject>(object: T, writeId: WriteId): T => ({
    ...object,
    fingerprint: sealFingerprint(keyring, status.inode, { ...object, writeId }),
  });
  const staged = new Map<WriteId, StagedObject>();
  const segments = layout.segments.map((segment) => {
    const { block } = segment;
    if (block?.staged === undefined) return segment;
    if (!staged.has(block.writeId)) staged.set(block.writeId, sealed(block.staged, block.writeId));
    return { ...segment, block: { ...block, staged: staged.get(block.writeId) } };
  });
  if (ufs === undefined) return { ...layout, segments };
  const file = inodeOf(metastore, status.inode);
  const isCurrent =
    sourceOf(file)?.fingerprint === ufs.fingerprint && file!.persistedVersion === file!.version;
  const object = isCurrent ? ufs : sealed(ufs, ufs.writeId);
  const isPrivate =
    file !== undefined &&
    !mayLearnObjectPath(metastore, user, file, ufs.path) &&
    clusterOf(metastore)!.version >= 18;
  const path = isPrivate ? sealPath(keyring, ufs) : ufs.path;
  return { ...layout, segments, ufs: { ...object, path } };
}

/** Adds read tokens to a layout. The caller must have checked read permission. */
export function withReadTokens(
  parts: MasterParts,
  found: FileLayout,
  principal: Principal,
  caller: Actor,
): FileLayout {
  const { blockTokens } = parts;
  const layout = visibleLayout(parts, found, principal);
  // A worker needs no tokens in the layout, because it can sign its own.
  if (blockTokens === undefined || principal.role === "worker") return layout;
  const owner = ownerOf(parts, principal, caller);
  const tokens = grantsByToken(grantsOf(layout, principal)).map((grants) =>
    blockTokens.issue({ mode: "read", owner, grants }),
  );
  return { ...layout, tokens };
}

/**
 * Adds the layout of the file's first window to the result of a lookup, if the caller may read that
 * version, it has few extents and none is lost.
 */
export async function withLayout<T extends { readonly status: FileStatus }>(
  parts: MasterParts,
  finding: T | Promise<T>,
  { consistency, caller }: Read,
  { principal, signal }: Pick<CallContext, "principal" | "signal">,
): Promise<T & { layout?: FileLayout }> {
  const found = await finding;
  const { kind, inode, version } = found.status;
  if (kind !== "file") return found;
  const layouts = await layoutsOf(parts, consistency, signal);
  const layout = await layouts
    .layoutOf(inode, 0, layoutWindowBytes, extentsPerListedFile)
    .catch(undefinedOn("NotFound"));
  const file = inodeOf(parts.metastore, inode);
  if (file === undefined || layout?.status.version !== version || layout.end !== undefined)
    return found;
  if (!may(parts.metastore, caller, file, permission.read) || layouts.isLost(layout)) return found;
  return { ...found, layout: withReadTokens(parts, layout, principal, caller) };
}

/**
 * Returns the first few extents of each listed file that the caller may read, with one read token
 * that covers them all. `length` limits them to the first bytes of each file.
 */
export async function listedLayouts(
  parts: MasterParts,
  entries: readonly { readonly status: Pick<FileStatus, "inode" | "kind" | "attributesPending"> }[],
  {
    consistency,
    caller,
    mayLoad,
    length,
  }: Read & Pick<BlockToken, "mayLoad"> & { length?: number },
  { principal, signal }: Pick<CallContext, "principal" | "signal">,
): Promise<{ layouts: FileLayout[]; token: BlockToken | undefined }> {
  const { metastore, blockTokens } = parts;
  const source = await layoutsOf(parts, consistency, signal);
  const layouts: FileLayout[] = [];
  const grants: Grant[] = [];
  let rangeCount = 0;
  for (const { status } of entries) {
    if (grants.length + rangeCount + extentsPerListedFile > grantsPerListing) break;
    if (status.kind !== "file" || status.attributesPending === true) continue;
    const layout = await source
      .layoutOf(status.inode, 0, length, extentsPerListedFile)
      .catch(undefinedOn("NotFound"));
    const file = inodeOf(metastore, status.inode);
    if (layout === undefined || file === undefined || file.attributesPending === true) continue;
    if (!may(metastore, caller, file, permission.read) || source.isLost(layout)) continue;
    const visible = visibleLayout(parts, layout, principal);
    layouts.push(visible);
    for (const grant of grantsOf(visible, principal)) {
      grants.push(grant);
      rangeCount += grant.ranges?.length ?? 0;
    }
  }
  const owner = ownerOf(parts, principal, caller);
  return { layouts, token: blockTokens?.issue({ mode: "read", owner, grants, mayLoad }) };
}

/**
 * Returns one element per command result: a write token if the session still holds the write lease
 * on that result's file, and otherwise undefined.
 */
export function writeTokensOf(
  parts: MasterParts,
  results: readonly CommandResult[],
  { session, caller }: Pick<Request, "session" | "caller">,
  principal: Principal,
): (BlockToken | undefined)[] | undefined {
  if (parts.blockTokens === undefined) return undefined;
  if (!results.some((result) => result.ok && result.writeId !== undefined)) return undefined;
  return results.map((result) => {
    if (!result.ok || result.status === undefined || result.writeId === undefined) return undefined;
    const file = inodeOf(parts.metastore, result.status.inode);
    if (file?.lease?.session !== session) return undefined;
    const inode = blockFileInodeOf(file);
    return writeToken(parts, { inode, writeId: result.writeId }, ownerOf(parts, principal, caller));
  });
}

/** Issues a write token for a block file, or returns undefined if its write lease has ended. */
function writeToken(
  parts: MasterParts,
  { inode, writeId }: BlockFileName,
  owner: string,
): BlockToken | undefined {
  const { isLeased, committedBytes } = writeStateOf(parts, { inode, writeId });
  if (!isLeased) return undefined;
  const grants = [{ inode, writeId, size: committedBytes, ufs: undefined }];
  return parts.blockTokens?.issue({ mode: "write", owner, grants });
}

function writeStateOf({ metastore }: MasterParts, { inode, writeId }: BlockFileName) {
  return {
    isLeased: writerLeaseOf(metastore, { inode, writeId }) !== undefined,
    committedBytes: blockFileOf(metastore, inode, writeId)?.size ?? 0,
  };
}

/**
 * Returns the owner to record in a block token: the client's uid or role, which does not change
 * when credentials are rotated. The cluster id is included because a new cluster with the same
 * secret would reuse inode numbers. A role is followed by the uid that the client acts for, if any,
 * so that workers can tell the users of a mount apart. A user's tokens name the role and groups too,
 * so that they cannot be renewed once those have changed.
 */
export function ownerOf({ metastore }: MasterParts, principal: Principal, caller: Actor): string {
  const { clusterId } = clusterOf(metastore)!;
  if (principal.kind === "token") return `${clusterId}.${rightsHashOf(principal)}/${principal.uid}`;
  return `${clusterId}/${principal.role}${caller === "superuser" ? "" : `:${caller.uid}`}`;
}

const rightsHashes = new WeakMap<TokenPrincipal, string>();

function rightsHashOf(principal: TokenPrincipal): string {
  let hash = rightsHashes.get(principal);
  if (hash === undefined) {
    const text = [principal.role, principal.gid, ...principal.groups].join();
    hash = createHash("sha256").update(text).digest("base64url").slice(0, 11);
    rightsHashes.set(principal, hash);
  }
  return hash;
}
