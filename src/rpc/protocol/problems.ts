/**
 * Cluster problems: the conditions that need an operator, as `weir status` and the SDK list them.
 */
import {
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import { isVersionMismatch } from "../../lib/codec/version-mismatch.ts";
import { partsOf } from "../../lib/errors.ts";
import { openWord } from "../../lib/codec/additions.ts";
import type { WritebackOpId } from "../../lib/ids.ts";
import { mountId, workerId } from "./ids.ts";

/**
 * The kinds of problem. The client itself detects `noQuorum`, `expiringCertificate` and those of
 * its machine's FUSE mount. The leader reports all others, and `degradedMount` for other machines.
 */
export const problemKinds = [
  "noQuorum",
  "noWorkers",
  "lostWorker",
  "lostFiles",
  "unreachableUfs",
  "stuckWriteback",
  "conflicts",
  "failingSpill",
  "deadMount",
  "insecure",
  "expiringCertificate",
  "deadMaster",
  "fullDisk",
  "failingDisk",
  "ufsAccessDenied",
  "suspectWorker",
  "unresponsiveMaster",
  "unresponsiveMount",
  "frequentElections",
  "stuckWork",
  "starvedMaster",
  "starvedWorker",
  "natsDown",
  "degradedMount",
  "failingQueue",
  "wrongUfsClock",
  "slowRevalidation",
  "unfinalizedUpgrade",
  "wrongCluster",
  "unclaimedData",
  "fullCache",
  "ufsRefusesWrites",
  "quarantinedData",
  "failingAudit",
  "slowedWriters",
  "failingDataSet",
] as const;

/**
 * Returns whether the cluster works despite a problem. Clients list such warnings separately. A kind
 * from a newer release is not a warning, because it may be serious.
 */
export function isWarning({ kind }: Problem): boolean {
  return [
    "starvedMaster",
    "starvedWorker",
    "wrongUfsClock",
    "slowRevalidation",
    "unfinalizedUpgrade",
    "quarantinedData",
    "slowedWriters",
  ].includes(kind);
}

/** A problem lists at most this many of the paths that it affects. */
export const maxExamples = 5;

/**
 * How long the leader waits for workers to test their access to each UFS. It is a little longer
 * than a worker's own 10 s timeout for a UFS call.
 */
export const ufsTestTimeoutMs = 12_000;

export const problem = struct({
  kind: openWord(...problemKinds),
  /** Description of the problem. It contains no file names, because every user may read it. */
  message: text,
  /** How to fix it. */
  hint: text,
  /** Number of affected files or operations; 1 for other kinds. */
  count: unsigned(),
  /** Some affected files or tier directories. Empty unless the caller is a superuser. */
  examples: list(struct({ path: name, detail: text })),
  mountId: optional(mountId),
  worker: optional(workerId),
});
export type Problem = Infer<typeof problem>;

/** Builds a problem; by default it affects one thing and has no examples. */
export function newProblem(
  fields: Pick<Problem, "kind" | "message" | "hint"> & Partial<Problem>,
): Problem {
  const { count = 1, examples = [] } = fields;
  return { ...fields, count, examples, mountId: fields.mountId, worker: fields.worker };
}

function deadMaster(master: string, address: string): Problem {
  return newProblem({
    kind: "deadMaster",
    message: `Master ${master} at ${address} is down: nothing listens there`,
    hint:
      `Read its log, and run weir host start there. Without a joined host, run weir master --name ${master} ` +
      `and, if its data is lost, weir cluster replace ${master}`,
  });
}

function unresponsiveMaster(master: string, address: string): Problem {
  return newProblem({
    kind: "unresponsiveMaster",
    message: `Master ${master} at ${address} does not respond, but may still be running`,
    hint:
      "Check its machine's load and network before you restart it. " +
      `If the machine is gone for good, run weir host remove ${master} if it had joined, or else: weir cluster replace ${master}`,
  });
}

/** Explains the error with which a call to a master has failed. */
export function failedMaster(
  master: string,
  address: string,
  { error, isDown }: { readonly error: unknown; readonly isDown: boolean },
): Problem {
  if (!isVersionMismatch(error)) return (isDown ? deadMaster : unresponsiveMaster)(master, address);
  const [reason, hint = ""] = partsOf(error.message).reason.split(". Hint: ");
  const message = `Master ${master} is unusable: ${reason!}`;
  return newProblem({ kind: "unresponsiveMaster", message, hint });
}

/** `server` names a master or worker, and `code` is the error of its last write. */
export function failingAudit(server: string, code: string): Problem {
  return newProblem({
    kind: "failingAudit",
    message: `The audit log of ${server} is losing records: its last write failed with ${code}`,
    hint: "The server's log names the directory. Give it free space, or restore its owner and mode. The problem ends with the next record",
  });
}

/** Describes the FUSE mounts that fell back to libfuse. `mounts` gives mount points and hosts. */
export function degradedMounts(mounts: Problem["examples"]): Problem {
  const subject = mounts.length === 1 ? "A FUSE mount has" : `${mounts.length} FUSE mounts have`;
  return newProblem({
    kind: "degradedMount",
    count: mounts.length,
    examples: mounts.slice(0, maxExamples),
    message: `${subject} fallen back to libfuse, whose locks do not exclude other mounts and which cannot recover from a crash`,
    hint: "The mount's log gives the reason. To accept these limits, mount with -o transport=native",
  });
}

/** The measurements of a starved worker; see `CpuUse`. */
export const cpuStarvation = struct({
  runPercent: unsigned(),
  waitPercent: unsigned(),
  throttledPercent: unsigned(),
});

/** A write-back operation that has failed on the reporting worker, or is taking long. */
export const retriedOp = struct({
  mount: mountId,
  op: unsigned<WritebackOpId>(),
  /** Failed attempts since the operation last advanced, in any leader term. */
  attempts: unsigned(),
  error: text,
  /** Time since the last failure or progress. */
  idleMs: unsigned(),
  advancedAgoMs: optional(unsigned()),
});
export type RetriedOp = Infer<typeof retriedOp>;
