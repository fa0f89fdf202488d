/**
 * RPC handler for online fsck. Checks a metastore snapshot in steps of about a millisecond, and
 * compares it with the workers' block reports to find missing and orphaned replicas.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { sleep } from "../../lib/clock.ts";
import { type InodeId, indexOfPosition, type WorkerId, type WriteId } from "../../lib/ids.ts";
import type { Finding, FsckItem } from "../../rpc/protocol/fsck-items.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { hints } from "../fsck/finding.ts";
import { runCheck } from "../fsck/run-check.ts";
import { workersOf } from "../state/core/queries.ts";
import { blockFileUse } from "../state/core/block-file-queries.ts";
import { MissingReplicas } from "./missing-replicas.ts";
import type { MasterParts, MasterServer } from "./context.ts";
import { requireSuperuser } from "../auth/read-permissions.ts";

/** Inodes whose replicas are checked before yielding to the event loop. */
const replicasPerStep = 100;

type RateLimiter = (rows: number) => Promise<void>;

/** A sample of findings and their total count. */
interface FindingSample {
  readonly findings: readonly Finding[];
  readonly count: number;
}

export function serveFsck(server: MasterServer, parts: MasterParts): void {
  server.handleStream(masterApi.fsck, ({ caller, ...request }, { signal }) => {
    requireSuperuser(caller, "Cannot check the metadata");
    return checkLive(parts, request, signal);
  });
}

/** The components that an online check needs. */
type CheckedParts = Pick<MasterParts, "name" | "metastore" | "locations" | "registry" | "clock">;

/** Checks a snapshot of the metastore and the workers' block reports. */
export async function* checkLive(
  parts: CheckedParts,
  request: { readonly rowsPerSecond: number; readonly limit: number },
  signal: AbortSignal,
): AsyncGenerator<FsckItem, void> {
  const { metastore, name } = parts;
  const { limit } = request;
  const rateLimit = rateLimitOf(request.rowsPerSecond, parts, signal);
  const snapshot = await metastore.snapshot();
  try {
    const missing = new MissingReplicas(parts, limit);
    const run = runCheck({ source: snapshot, rateLimit, limit, holders: missing.holders });
    let step = await run.next();
    for (; step.done !== true; step = await run.next()) yield { kind: "progress", ...step.value };
    const { findings, found, inodes, rows } = step.value;
    const lost = await missing.decided(signal);
    const orphans = await orphansOf(parts, rateLimit, limit);
    yield {
      kind: "end",
      master: name,
      index: snapshot.index,
      rows,
      inodes,
      found: found + lost.length + orphans.count,
      findings: [...findings, ...lost, ...orphans.findings].slice(0, limit),
    };
  } finally {
    await snapshot.close();
  }
}

/** Returns a rate limiter that also yields to the event loop after every step. */
function rateLimitOf(
  rowsPerSecond: number,
  { clock }: CheckedParts,
  signal: AbortSignal,
): RateLimiter {
  const startMs = clock.monotonicMs();
  let rows = 0;
  return async (count) => {
    signal.throwIfAborted();
    rows += count;
    const dueMs = rowsPerSecond === 0 ? 0 : startMs + (rows / rowsPerSecond) * 1000;
    const waitMs = dueMs - clock.monotonicMs();
    if (waitMs >= 1) await sleep(waitMs, signal, clock);
    else await nextTurn();
  };
}

/** Finds reported replicas that the metadata does not reference. */
async function orphansOf(
  { metastore, locations }: CheckedParts,
  rateLimit: RateLimiter,
  limit: number,
): Promise<FindingSample> {
  const findings: Finding[] = [];
  let count = 0;
  let checked = 0;
  const known = new Set(workersOf(metastore).map(({ id }) => id));
  for (const inode of locations.inodes()) {
    if (inode === undefined || ++checked % replicasPerStep === 0) await rateLimit(0);
    if (inode === undefined) continue;
    for (const { worker, writeId } of locations.blockFilesOf(inode)) {
      if (indexOfPosition(writeId) > metastore.appliedIndex || !known.has(worker)) continue;
      if (blockFileUse(metastore, { inode, writeId }) !== "unknown") continue;
      count++;
      if (findings.length < limit) findings.push(orphan(inode, writeId, worker));
    }
  }
  return { findings, count };
}

function orphan(inode: InodeId, writeId: WriteId, worker: WorkerId): Finding {
  return {
    check: "orphan",
    inode,
    path: undefined,
    subject: `block file ${inode}.${writeId}`,
    is: `is stored on worker ${worker}, but nothing references it`,
    wanted: "none",
    hint: hints.orphan,
  };
}
