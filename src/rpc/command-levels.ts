/** Which commands came later, and what all masters must know before the leader may write one. */
import type { Command } from "./commands.ts";
import type { leaderCommands } from "./leader-commands.ts";
import type { Job } from "./namespace.ts";
import type { PathPolicy } from "./path-policy.ts";

/**
 * Commands that came later, and the version of the protocol between masters whose nodes can decode them. Who leads writes
 * one only when `RaftNode.oldestVersion` says that all members can.
 */
export const sinceVersion = { refuseMount: 3, raiseLevel: 4 } as const satisfies Partial<
  Record<keyof typeof leaderCommands, number>
>;

/**
 * The newest level of the state. A state begins at level 1, and `raiseLevel` raises it once all members speak the version
 * of the protocol that came with the level: from there on commands may do what masters before would not have done alike.
 */
export const newestLevel = 11;

/** The version of the protocol that came with each level, from level 2 on. */
const versionsOfLevels = [sinceVersion.raiseLevel, 5, 6, 7, 8, 9, 10, 11, 12, 14];

/** The newest level that masters know who speak this version of the protocol. */
export function levelOfVersion(version: number): number {
  return 1 + versionsOfLevels.filter((since) => since <= version).length;
}

const sinceLevel: Partial<Record<Command["kind"], number>> = {
  addKeeper: 2,
  startTreeOp: 2,
  cancelTreeOp: 2,
  stepTreeOp: 2,
  touchAtimes: 2,
  setXattr: 2,
  removeXattr: 2,
  updateMount: 2,
  clearExtents: 2,
  retain: 2,
  countUsage: 2,
  setPathPolicy: 2,
  setTtlClock: 2,
  expire: 2,
  clearPathPolicy: 2,
  retryEffect: 2,
  discardEffect: 2,
  ufsFailed: 2,
  fenceLease: 2,
  setDataPolicy: 2,
  deleteDataPolicy: 2,
  runDataPolicy: 2,
  startCompaction: 2,
  compactContent: 2,
  endCompaction: 2,
  startDataJob: 3,
  drainWorker: 3,
  forgetWorker: 3,
  lock: 5,
  unlock: 5,
  endLockWait: 5,
  punch: 5,
  invalidateLineage: 5,
  filesRemoved: 6,
  lowerHeight: 9,
  startEvacuation: 10,
  moveExtents: 10,
  endEvacuation: 10,
};

/** The level that the state must have for a command: by its kind, or by a field that it has. */
export function levelOf(of: Command): number {
  if (of.kind === "setPathPolicy" && isNewPolicy(of.policy)) return 4;
  if (of.kind === "clearPathPolicy" && of.keys.includes("strictKeepers")) return 4;
  if ((of.kind === "mount" || of.kind === "updateMount") && namesNewStore(of)) return 3;
  if (of.kind === "create" && (of.rdev !== undefined || of.umask !== undefined)) return 2;
  if (of.kind === "mount" && (of.shared ?? of.owner ?? of.overlap ?? of.layers) !== undefined)
    return 2;
  if (of.kind === "unmount" && of.force !== undefined) return 2;
  if (of.kind === "release" && of.version !== undefined) return 2;
  if (of.kind === "setAttributes" && of.touch !== undefined) return 2;
  if (of.kind === "reapGarbage" && of.retained !== undefined) return 6;
  if (of.kind === "commitAttempt" && of.log !== undefined) return 8;
  if (of.kind === "commitAttempt" && of.wanted !== undefined) return 6;
  if (of.kind === "ufsDone" && of.written !== undefined) return 4;
  if (of.kind === "ufsDone" && of.aside !== undefined) return 2;
  if (of.kind === "loadPage" && (of.missing ?? of.startedAtMs) !== undefined) return 2;
  if (of.kind === "stepTreeOp" && of.files !== undefined) return of.files.ahead ? 4 : 3;
  if (of.kind === "startDataJob" && (of.job.what === "replicate" || of.job.copies)) return 4;
  if (of.kind === "setDataPolicy" && of.migration.bytesPerSecond !== undefined) return 4;
  if (of.kind === "runDataPolicy" && of.bytesPerSecond !== undefined) return 4;
  if (of.kind === "drainWorker" && of.bytesPerSecond !== undefined) return 4;
  if (of.kind === "rename" && of.exchange !== undefined) return 2;
  if (of.kind === "recordLineage" && of.job.mount !== undefined) return 8;
  if (of.kind === "recordLineage" && isNewJob(of.job)) return 7;
  return sinceLevel[of.kind] ?? 1;
}

/** Whether a policy says what members of before level 4 cannot read. */
function isNewPolicy({ strictKeepers, readType }: PathPolicy): boolean {
  return strictKeepers !== undefined || readType === "CACHE_PROMOTE";
}

/** Whether a job says what members of before level 7 cannot read. */
function isNewJob(job: Job): boolean {
  const { labels, deterministic, attempts } = job;
  return hasNewOptions(job) || (labels ?? deterministic ?? attempts) !== undefined;
}

/** Whether a job says what workers of before level 7 pass over: they would run another one. */
export function hasNewOptions({ shell, directory, cpuMillis, memoryBytes }: Job): boolean {
  return (shell ?? directory ?? cpuMillis ?? memoryBytes) !== undefined;
}

/** Whether a store is of a kind that members of before level 3 refuse. */
function namesNewStore(of: Extract<Command, { kind: "mount" | "updateMount" }>): boolean {
  const addresses = (of.layers ?? []).map(({ uri }) => uri);
  if (of.kind === "mount") addresses.push(of.uri);
  return addresses.some((uri) => uri !== undefined && /^(https?|s?webhdfs):/.test(uri));
}
