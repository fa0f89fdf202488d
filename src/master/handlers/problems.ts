/**
 * Finds the cluster's problems on the leader. The list is derived on each request and never
 * stored, so a problem disappears together with its cause.
 */
import type { InodeId } from "../../lib/ids.ts";
import { ageText, clockOffsetText } from "../../lib/units.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  failingAudit,
  maxExamples,
  newProblem,
  type Problem,
} from "../../rpc/protocol/problems.ts";
import type { Mount } from "../state/core/model.ts";
import {
  inodeOf,
  mountOf,
  mountsOf,
  mountTargetOf,
  pathOf,
  workersOf,
} from "../state/core/queries.ts";
import { canBeRecomputed } from "../state/core/lineage-queries.ts";
import type { StateReader } from "../metastore/types.ts";
import { findConflicts, conflictsPage } from "../writeback/conflicts.ts";
import type { UfsChecks } from "../problems/ufs-checks.ts";
import { findFullCache } from "../problems/full-cache.ts";
import { workerDiskProblems } from "../problems/worker-disks.ts";
import { lostFiles } from "../reads/listings.ts";
import { findFrequentElections, starvedWorkers } from "../problems/starvation.ts";
import {
  stuckCopies,
  stuckJobs,
  stuckPolicies,
  stuckTreeOps,
  stuckWriteback,
} from "../problems/stuck-work.ts";
import type { LeaderServices } from "../leader/leader-services.ts";
import { confirmedLeader, type MasterParts, type MasterServer, readBarrier } from "./context.ts";
import { backpressureHint, type WritebackQueue } from "../writeback/queue.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import type { StagingObjects } from "../writeback/staging-objects.ts";
import { requireSuperuser } from "../auth/read-permissions.ts";
import { mayTraverse } from "../state/access/visibility.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";
import { findUnfinalizedUpgrade } from "./upgrade.ts";
import { dataSetProblems } from "../data-sets/summaries.ts";

/** Maximum number of lost files to count, so that the request stays fast after a large loss. */
const maxLostFiles = 10_000;

/** Longer than the renewal of expired credentials, or the repair of a policy by a deployment. */
const minRefusalMs = 60_000;

const insecure = newProblem({
  kind: "insecure",
  message: "Security is off: anyone who can reach a port has full access to files and hosts",
  hint: "Restart all processes without --insecure and security.insecure; see weir cert --help",
});

export interface ProblemSources
  extends Pick<LeaderServices, "recovery" | "replicas" | "stepFailures"> {
  readonly reader: StateReader;
  readonly registry: WorkerRegistry;
  readonly writeback: WritebackQueue;
  readonly staging: Pick<StagingObjects, "errorOf">;
  readonly ufsChecks: UfsChecks;
  readonly workerSuspectMs: number;
  readonly clusterTimeMs: number;
}

type Finder = (sources: ProblemSources) => Problem[] | Promise<Problem[]>;

/** Ordered so that a cause (a lost worker) is listed before its consequences (lost files). */
const finders: readonly Finder[] = [
  findMissingWorkers,
  findWorkerDisks,
  findFailingAudits,
  findNatsOutages,
  findLostFiles,
  findWrongUfsClocks,
  findDeniedUfs,
  findUnreachableUfs,
  findRefusingUfs,
  findSlowedWriters,
  findStuckWriteback,
  findStuckWork,
  findFullCache,
  findConflicts,
  findFailingSpills,
  findStarvedWorkers,
];

export function serveProblems(server: MasterServer, parts: MasterParts): void {
  const { metastore: reader } = parts;
  server.handle(masterApi.conflicts, async ({ caller, after }, { signal }) => {
    requireSuperuser(caller, "Cannot list conflicts");
    await readBarrier(parts, "linearizable", { signal });
    return conflictsPage(reader, after);
  });
  server.handle(masterApi.ownProblems, async () => ({ problems: await parts.masterChecks.own() }));
  server.handle(masterApi.problems, async ({ caller, thorough }, { signal }) => {
    const leader = await confirmedLeader(parts, signal);
    const problems = await leaderProblems(parts, leader, caller === "superuser" && thorough);
    if (caller === "superuser") return { problems };
    return { problems: problems.flatMap((problem) => redacted(reader, caller, problem) ?? []) };
  });
}

/** Returns the problems and warnings for `weir status` and the metric `weir_cluster_problems`. */
export async function leaderProblems(
  parts: MasterParts,
  {
    writeback,
    staging,
    ufsChecks,
    recovery,
    replicas,
    stepFailures,
    queues,
    observer,
    indexBuilder,
  }: LeaderServices,
  thorough = false,
): Promise<Problem[]> {
  const { metastore: reader, registry, config, masterChecks, relay, leadership, clock } = parts;
  const { workerSuspectMs } = workerTimeoutsOf(config.master);
  const workers = liveWorkers(reader).map(({ id }) => id);
  // A mounted generation reads through its data set, and has no credentials of its own.
  const mounts = mountsOf(reader).filter(({ index }) => index?.origin === undefined);
  const dataSets = mounts.filter(({ immutable }) => immutable === true).map(({ id }) => id);
  const [problems] = await Promise.all([
    masterChecks.all(),
    ufsChecks.refresh(mounts.map(mountTargetOf), workers, thorough, dataSets),
  ]);
  problems.push(
    ...findFrequentElections(leadership.elections, clock.wallMs()),
    ...parts.historyGuard.problems,
    ...relay.problems(),
    ...queues.problems,
    ...observer.slowRevalidation.problems(),
    ...findUnfinalizedUpgrade(parts),
    ...dataSetProblems(reader, registry, indexBuilder),
  );
  const sources = {
    reader,
    registry,
    writeback,
    staging,
    ufsChecks,
    recovery,
    replicas,
    stepFailures,
    workerSuspectMs,
    clusterTimeMs: leadership.clusterTimeMs(),
  };
  for (const find of finders) problems.push(...(await find(sources)));
  return config.security.insecure ? [...problems, insecure] : problems;
}

/**
 * Removes the details of a problem that could reveal other users' files. Returns undefined if the
 * problem concerns a mount that the user cannot access.
 */
function redacted(reader: StateReader, user: Caller, problem: Problem): Problem | undefined {
  if (problem.mountId === undefined) return { ...problem, examples: [] };
  const mount = mountOf(reader, problem.mountId);
  if (mount === undefined || !mayTraverse(reader, user, mount.root)) return undefined;
  // These messages end in ": <UFS error>". Cut that off, as it may name another user's file.
  const quotesUfs = [
    "unreachableUfs",
    "ufsAccessDenied",
    "ufsRefusesWrites",
    "failingSpill",
    "failingQueue",
  ].includes(problem.kind);
  return {
    ...problem,
    examples: [],
    message: quotesUfs ? problem.message.split(": ")[0]! : problem.message,
  };
}

function liveWorkers(reader: StateReader) {
  return workersOf(reader).filter(({ state, isSuspect }) => state !== "lost" && !isSuspect);
}

function findWorkerDisks({ reader, registry }: ProblemSources): Problem[] {
  return liveWorkers(reader).flatMap((each) => workerDiskProblems(each, registry.disks(each.id)));
}

function findFailingAudits({ reader, registry }: ProblemSources): Problem[] {
  return liveWorkers(reader).flatMap(({ id, address }) => {
    const code = registry.auditFailure(id);
    return code === undefined
      ? []
      : { ...failingAudit(`worker ${id} at ${address}`, code), worker: id };
  });
}

function findNatsOutages({ reader, registry }: ProblemSources): Problem[] {
  return liveWorkers(reader).flatMap(({ id, address }) => {
    const reason = registry.natsProblem(id);
    if (reason === undefined) return [];
    return newProblem({
      kind: "natsDown",
      worker: id,
      message: `Worker ${id} at ${address} serves no remote reads or writes: ${reason}`,
      hint: "Read the worker's log or, with worker.nats.externalName, start that NATS server",
    });
  });
}

function findMissingWorkers({ reader }: ProblemSources): Problem[] {
  const workers = workersOf(reader);
  const lost = workers
    .filter(({ state }) => state === "lost")
    .map(({ id, address }) =>
      newProblem({
        kind: "lostWorker",
        worker: id,
        message: `Worker ${id} at ${address} is lost`,
        hint: `Start it again or, if it is gone for good, run: weir workers forget ${id}`,
      }),
    );
  const suspect = workers
    .filter(({ state, isSuspect }) => state === "live" && isSuspect)
    .map(({ id, address }) =>
      newProblem({
        kind: "suspectWorker",
        worker: id,
        message: `Worker ${id} at ${address} does not respond, but has not exited. Its jobs and data wait for it`,
        hint: `Check its machine's load and network or, if it is gone for good, run: weir workers forget ${id}`,
      }),
    );
  if (workers.some(({ state }) => state === "live")) return [...lost, ...suspect];
  const message = "No worker is live, so no file can be read or written";
  const hint =
    "Start one: weir join --roles worker on a new host, weir host start on a joined one, or else weir worker";
  return [newProblem({ kind: "noWorkers", message, hint }), ...lost];
}

async function findLostFiles({ reader }: ProblemSources): Promise<Problem[]> {
  const examples = new Map<InodeId, { path: string; detail: string }>();
  for await (const inode of lostFiles(reader)) {
    const path = pathOf(reader, inode);
    if (path === undefined) continue;
    const detail = canBeRecomputed(reader, inodeOf(reader, inode)!)
      ? "a recorded job can recompute it; run: weir lineage recover"
      : "no live replica";
    if (examples.set(inode, { path, detail }).size === maxLostFiles) break;
  }
  const count = examples.size;
  if (count === 0) return [];
  const files =
    count === 1 ? "file has" : count < maxLostFiles ? "files have" : "or more files have";
  return [
    newProblem({
      kind: "lostFiles",
      count,
      message: `${count} ${files} data that is neither on a live worker nor in the UFS`,
      hint:
        "Start the workers that hold the data; weir fsck lists the files. Otherwise return a " +
        "file to its version in the UFS with weir writeback revert PATH, then remove its copy .NAME.partial-N. " +
        "Overwriting or removing PATH itself deletes that version",
      examples: [...examples.values()].slice(0, maxExamples),
    }),
  ];
}

function findWrongUfsClocks({ reader, ufsChecks }: ProblemSources): Problem[] {
  return mountsOf(reader).flatMap((mount) => {
    const found = ufsChecks.wrongClockOf(mount.id);
    if (found === undefined) return [];
    const ufs = found.layer === undefined ? "the UFS" : `layer "${found.layer}"`;
    return newProblem({
      kind: "wrongUfsClock",
      mountId: mount.id,
      message: `The clock of ${ufs} of ${mountLabel(reader, mount)} is ${clockOffsetText(found.offsetMs)} that of worker ${found.worker}`,
      hint:
        "Synchronize the clocks of the storage and of Weir's hosts with NTP. A store refuses " +
        "requests once they differ by several minutes.",
    });
  });
}

function findDeniedUfs({ reader, ufsChecks }: ProblemSources): Problem[] {
  return mountsOf(reader).flatMap((mount) => {
    const denied = ufsChecks.failuresOf(mount.id).find(({ isDenied }) => isDenied);
    if (denied === undefined) return [];
    return newProblem({
      kind: "ufsAccessDenied",
      mountId: mount.id,
      message: `The UFS of ${mountLabel(reader, mount)} denies access to worker ${denied.worker}: ${denied.reason}`,
      hint: capabilitiesOf(mount).isHostDirectory
        ? "Give the worker's user access to the directory, and list it in worker.localRoots"
        : "Restore the permissions in the storage, or set new credentials: " +
          "weir fs update-mount PATH --option KEY=@env:NAME",
    });
  });
}

function findUnreachableUfs(sources: ProblemSources): Problem[] {
  const { reader, registry, ufsChecks, workerSuspectMs } = sources;
  return mountsOf(reader).flatMap((mount) => {
    const reports = registry.unhealthyAt(mount.id, workerSuspectMs);
    const [longest] = reports.sort((a, b) => b.forMs - a.forMs);
    const failure = longest ?? ufsChecks.failuresOf(mount.id).find(({ isDenied }) => !isDenied);
    if (failure === undefined) return [];
    const ufs = longest?.layer === undefined ? "The UFS" : `Layer "${longest.layer}"`;
    const state =
      longest === undefined
        ? `cannot be listed by worker ${failure.worker}`
        : `has not answered worker ${longest.worker} for ${ageText(longest.forMs)}`;
    return newProblem({
      kind: "unreachableUfs",
      mountId: mount.id,
      message: `${ufs} of ${mountLabel(reader, mount)} ${state}: ${failure.reason}`,
      hint: capabilitiesOf(mount).isHostDirectory
        ? "Check that the directory exists and that its disk is mounted on every worker"
        : "Check the storage and the network, or correct the options: weir fs update-mount",
    });
  });
}

function findStarvedWorkers({ reader, registry }: ProblemSources): Problem[] {
  return starvedWorkers(
    workersOf(reader).flatMap(({ id, address, state }) => {
      const use = registry.strain(id).starvation;
      return state === "live" && use !== undefined ? { id, address, use } : [];
    }),
  );
}

function findStuckWork(sources: ProblemSources): Problem[] {
  const { reader, recovery, replicas, stepFailures, clusterTimeMs } = sources;
  return [
    ...stuckJobs(reader, recovery.attempted(), clusterTimeMs),
    ...stuckTreeOps(reader, stepFailures.list()),
    ...stuckPolicies(reader),
    ...stuckCopies(reader, replicas.copier.failing(), replicas.underReplicated),
  ];
}

function findRefusingUfs({ reader, writeback }: ProblemSources): Problem[] {
  return mountsOf(reader).flatMap((mount) => {
    const refusal = writeback.refusalOf(mount.id);
    if (refusal === undefined || refusal.forMs < minRefusalMs) return [];
    return newProblem({
      kind: "ufsRefusesWrites",
      mountId: mount.id,
      message: `The UFS of ${mountLabel(reader, mount)} has refused all ${refusal.of} for ${ageText(refusal.forMs)}: ${refusal.error}`,
      hint: "Give it free space, restore the permission to write, or reduce its load. Write-back then resumes by itself",
    });
  });
}

function findSlowedWriters({ reader, writeback }: ProblemSources): Problem[] {
  return mountsOf(reader).flatMap((mount) => {
    if (!writeback.slowsWriters(mount.id)) return [];
    return newProblem({
      kind: "slowedWriters",
      mountId: mount.id,
      message: `Writers to ${mountLabel(reader, mount)} are slowed, because its ${mount.pendingOps} queued operations do not fit in the leader's memory`,
      hint: backpressureHint,
    });
  });
}

function findStuckWriteback(sources: ProblemSources): Problem[] {
  const { reader, registry } = sources;
  const reports = liveWorkers(reader).flatMap(({ id }) => registry.strain(id).retried ?? []);
  return mountsOf(reader).flatMap((mount) => {
    const { count, examples } = stuckWriteback(mount, reports, sources);
    if (count === 0) return [];
    const failing = `${count} of ${mount.pendingOps} queued operations keep failing or have failed`;
    return newProblem({
      kind: "stuckWriteback",
      mountId: mount.id,
      count,
      message: `Write-back to ${mountLabel(reader, mount)} is stuck: ${failing}`,
      hint:
        "Remove the cause that weir writeback ls shows. Retries follow within a minute; " +
        'for "failed" operations run: weir writeback retry --all',
      examples,
    });
  });
}

function findFailingSpills({ reader, staging }: ProblemSources): Problem[] {
  return mountsOf(reader).flatMap((mount) => {
    const error = staging.errorOf(mount.id);
    if (error === undefined) return [];
    return newProblem({
      kind: "failingSpill",
      mountId: mount.id,
      message: `Tiers are filling up, and spilling to ${mountLabel(reader, mount)} fails: ${error}`,
      hint: "Give the UFS free space, and let workers write to .weir-tmp-staging in its root",
    });
  });
}

function mountLabel(reader: StateReader, mount: Mount): string {
  return `mount "${Buffer.from(pathOf(reader, mount.root) ?? "/", "latin1").toString()}"`;
}
