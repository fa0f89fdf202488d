/** The RPC handler for layouts, which waits while a lost file is recomputed. */
import { sleepOn } from "../../../lib/clock.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import { noteServerWait } from "../../../lib/waits.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { viewerOf } from "../../lineage/visibility.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { primaryLinkOf, inodeOf, may } from "../../state/core/queries.ts";
import {
  existingInode,
  layoutsOf,
  type MasterParts,
  type MasterServer,
  readBarrier,
  waitForUfs,
} from "../context.ts";
import { describeFile, requireOpenable, requireReadable } from "../../auth/read-permissions.ts";
import { visibleLayout, withReadTokens } from "../access/block-tokens.ts";
import { ordinaryUserOf } from "../../../security/principal.ts";
import { leaseBarrier } from "../lease-barrier.ts";
import { previousOf } from "../../state/extents/previous-content.ts";
import { isForWriting, revalidateOpened, loadAttributes } from "./loading.ts";

/** Maximum extents per layout page for a user, which bounds the memory of one request. */
const maxUserExtents = 65_536;
/** Delay before rechecking a recovered file. Prevents a busy loop if it is lost again at once. */
const lostAgainMs = 5;

export function serveLayouts(server: MasterServer, parts: MasterParts): void {
  const { metastore, config, clock } = parts;

  server.handle(masterApi.layout, async (request, { signal, principal }) => {
    const { inode, offset, length, consistency, caller, opened, changed, access } = request;
    const { attemptTimeoutMs } = request;
    const max =
      ordinaryUserOf(principal) === undefined
        ? request.max
        : Math.max(1, Math.min(request.max ?? maxUserExtents, maxUserExtents));
    await readBarrier(parts, consistency, { signal });
    // A worker's block reports may not reach a follower, so leave the retries of a read, and
    // questions about locations, to the leader.
    if (opened !== false || request.verified === true) await parts.leader(signal);
    // Only an open waits for another client's exclusive directory lease to be recalled. Other
    // layout requests may come from a worker that is serving that very client.
    const isOpening = access !== undefined || opened === false;
    if (isOpening) await leaseBarrier(parts, request, inode, { signal });
    if (isForWriting(access)) await revalidateOpened(parts, inode, signal);
    await loadAttributes(parts, [inode], signal);
    const node = access === undefined ? undefined : inodeOf(metastore, inode);
    if (node !== undefined) requireOpenable(metastore, caller, node, access!);
    if (length > 0) requireReadable(metastore, caller, inode, opened ?? false);
    // The permission checks above are skipped for a missing inode. Fail now, or an inode created
    // while this call waits would be returned unchecked.
    if (caller !== "superuser") existingInode(metastore, inode);
    if (changed !== undefined && length > 0) {
      // Compare with what this caller is shown, or the sync would confirm a guessed fingerprint.
      const known = await (await layoutsOf(parts, consistency, signal)).layoutOf(inode, 0, 0);
      const isCurrent = visibleLayout(parts, known, principal).ufs?.fingerprint === changed;
      if (isCurrent) await syncChangedFile(parts, inode, signal);
    }
    const longestMs = config.master.recoveryWaitMs;
    const untilMs = clock.monotonicMs() + Math.min(attemptTimeoutMs ?? longestMs, longestMs);
    for (let isRetry = false; ; isRetry = true) {
      if (isRetry) await sleepOn(clock, lostAgainMs, signal);
      const layouts = await layoutsOf(parts, consistency, signal);
      const readAtIndex = metastore.appliedIndex;
      const previous = previousOf(inodeOf(metastore, inode));
      const isHidden = previous?.isReadable === false && previous.version === request.version;
      if (isHidden && (request.isForWorker !== true || caller !== "superuser")) {
        throw new WeirError("Stale", `Cannot read inode ${inode}: it is being overwritten`);
      }
      const found = await layouts.layoutOf(inode, offset, length, max, request.version);
      // If its object is gone, a worker that uploads a file needs every cache that may have the bytes.
      const anyChance = request.isForWorker === true;
      const layout =
        request.verified === true ? await layouts.verified(found, { anyChance }) : found;
      // Read permission was not checked for an empty range, so return no block access token. Also
      // hide the UFS fingerprint from callers without read permission: on S3 it is a hash of the
      // content.
      if (length === 0) {
        const mayRead = may(metastore, caller, existingInode(metastore, inode), permission.read);
        const ufs = mayRead ? visibleLayout(parts, layout, principal).ufs : undefined;
        return { appliedIndex: readAtIndex, layout: { ...layout, ufs } };
      }
      // A sync may have brought other rights along with new content.
      requireReadable(metastore, caller, inode, opened ?? false);
      if (!layouts.isLost(layout)) {
        return {
          appliedIndex: readAtIndex,
          layout: withReadTokens(parts, layout, principal, caller),
        };
      }
      // Only the leader decides that data is lost.
      const leader = await parts.leader(signal);
      if (layouts !== leader.layouts) continue;
      if (
        layout.status.draft !== undefined &&
        layout.status.version !== inodeOf(metastore, inode)?.version
      ) {
        throw new WeirError("Stale", `Cannot read inode ${inode}: it is being overwritten`);
      }
      const leftMs = untilMs - clock.monotonicMs();
      await waitForWorkers(signal, leader.writeback.untilSearched(inode));
      const wait = { attemptTimeoutMs: leftMs, signal, viewer: viewerOf(principal, caller) };
      const waitsFor =
        leftMs > 0
          ? await waitForWorkers(signal, leader.recovery.untilReadable(inode, wait))
          : "it is lost again each time it is recomputed";
      if (waitsFor === undefined) continue;
      if (attemptTimeoutMs !== undefined) return { appliedIndex: readAtIndex, layout, waitsFor };
      // Throw instead of returning the incomplete layout, because a caller that did not set
      // `attemptTimeoutMs` assumes that any returned layout is readable.
      const file = describeFile(metastore, caller, inode);
      throw new WeirError("DeadlineExceeded", `Cannot read ${file} yet: ${waitsFor}`);
    }
  });
}

/** Awaits workers that search or recompute a file, and records the time for the client's profile. */
function waitForWorkers<T>(request: AbortSignal, work: Promise<T>): Promise<T> {
  const startMs = performance.now();
  return work.finally(() => noteServerWait(request, "worker", performance.now() - startMs));
}

/**
 * Syncs a file after a reader found that its UFS object had changed or disappeared.
 * @throws WeirError `NotFound` if the object was deleted
 */
async function syncChangedFile(
  parts: MasterParts,
  inode: InodeId,
  signal: AbortSignal,
): Promise<void> {
  const { metastore, logger } = parts;
  const link = primaryLinkOf(metastore, inode);
  if (link === undefined) return;
  // The reader may know only another hard link.
  const file = inodeOf(metastore, inode)?.nlink === 1 ? quoted(link.name) : `inode ${inode}`;
  const { observer } = await parts.leader(signal);
  try {
    await waitForUfs(parts, signal, observer.syncName(link.parent, link.name, signal));
  } catch (thrown) {
    if (signal.aborted) throw thrown;
    const { message } = toWeirError(thrown, "Cannot query the UFS");
    logger.warn(
      { inode, error: message },
      "cannot sync a changed UFS object; serving cached metadata",
    );
  }
  if (primaryLinkOf(metastore, inode) === undefined) {
    throw new WeirError("NotFound", `Cannot read ${file}: it no longer exists in the UFS`);
  }
}
