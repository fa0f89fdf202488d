/** Builds the `FileHost`: the client services that open files use to read, write and sync. */
import { cpuStarvation } from "../../lib/os/cpu-starvation.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { isMemoryOnly } from "../../rpc/protocol/durability.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { personOf } from "../caller.ts";
import { chooseChain, type Candidate } from "../write/placement.ts";
import { BlockFileOpener } from "../write/block-file-opener.ts";
import type { InodeCommands } from "./inode-commands.ts";
import { moveToDisk, syncDirtyData } from "../write/late-sync.ts";
import type { FileHost } from "../files/open-file.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import type { ReadSources } from "../files/file-reader.ts";
import type { ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { ClientTraffic } from "../traffic.ts";
import type { Workers } from "../workers.ts";
import type { OwnVersions } from "../files/own-versions.ts";
import type { SharedFiles } from "../files/shared-files.ts";
import type { WriteTargets } from "../write/targets.ts";
import { untilStaged } from "../write/until-staged.ts";
import type { BlockToken } from "../../security/block-tokens.ts";

interface HostDependencies {
  readonly inodes: InodeCommands;
  /** Its `layouts` ask with the client's own credentials, and those of `inodes` with the user's. */
  readonly reads: ReadSources;
  readonly writes: WriteTargets;
  readonly traffic: ClientTraffic;
}

interface WriterDependencies extends Pick<WriteTargets, "budget" | "cleanup" | "waits" | "spares"> {
  readonly inodes: InodeCommands;
  readonly workers: Workers;
  readonly candidates: () => Promise<Candidate[]>;
  readonly sharing: ColocatedWorkers;
  readonly files: Pick<SharedFiles, "get">;
  readonly versions: OwnVersions;
}

export function makeFileHost(
  options: InodeClientOptions,
  { inodes, reads, writes, traffic }: HostDependencies,
): Omit<FileHost, "truncate" | "onClosed"> {
  const { layouts, workers, clock, operationTimeoutMs } = reads;
  const { outages } = options.masters;
  const { uid } = personOf(options.caller, options.masters.credentials);
  const countRead = (status: FileStatus, bytes: number) =>
    traffic.byFile.add("readBytes", uid, status, bytes);
  /** Persists a file for fsync when no disk tier has space. Returns the persisted version. */
  const syncToUfs = async (
    inode: InodeId,
    diskError: unknown,
    isUnnamed: boolean,
  ): Promise<number> => {
    const status = await inodes.fetchStatus(inode);
    if (isMemoryOnly(status)) throw diskError;
    if (isUnnamed && status.nlink === 0) {
      const stage = () => inodes.read(masterApi.stageUnnamed, { inode });
      await untilStaged(status, stage, { clock, operationTimeoutMs, outages });
      return status.version;
    }
    // Do not persist an unlinked file, since nobody could open it after a power loss.
    if (status.nlink === 0) return status.version;
    const operation = `Cannot sync inode ${inode}`;
    try {
      await options.session.execute({ kind: "persist", inode }, operation);
      await inodes.waitPersisted(inode, status.version);
    } catch (cause) {
      if (hasCode(cause, "NotFound")) return status.version;
      const reason = `neither a disk tier nor the UFS accepted the data (${toWeirError(cause, operation).message})`;
      throw new WeirError("Unavailable", `${operation}: ${reason}`, { cause, outcome: "unknown" });
    }
    return status.version;
  };
  return {
    reads: { ...reads, layouts: inodes.layouts, outages, countRead },
    writes,
    defaultWriteType: options.config.client.writeType,
    fetchStatus: (inode) => inodes.fetchStatus(inode),
    leasedOrFetchedStatus: (inode) => inodes.leasedOrFetchedStatus(inode),
    // Fetch the file's layout with the client's own credentials. That needs read permission, which
    // the user who calls fsync may lack.
    syncDirtyData: (inode, { isUnnamed }) =>
      syncDirtyData(inode, { layouts, workers, clock, operationTimeoutMs, outages }).catch(
        (error: unknown) => syncToUfs(inode, error, isUnnamed),
      ),
    waitPersisted: (...args) => inodes.waitPersisted(...args),
    free: (inode) => inodes.freeIfPersisted(inode),
    onRead: (status) => inodes.wasRead(status),
    isSessionResumed: () => options.session.isResumed,
    onWritten: (status, bytes) => traffic.countWrite(uid, status, bytes),
  };
}

export function makeWriteTargets(
  options: InodeClientOptions,
  parts: WriterDependencies,
): WriteTargets {
  const { inodes, workers, candidates, sharing, files, versions, ...shared } = parts;
  const { session, blocks, clock, logger, config, cache, masters } = options;
  const { operationTimeoutMs, writeReplicas, strictWriteReplicas, placement } = config.client;
  const attemptTimeoutMs = Math.max(config.master.recoveryWaitMs, operationTimeoutMs);
  const { outages } = masters;
  const renew = async (token: BlockToken) =>
    (await inodes.read(masterApi.renewBlockToken, { token })).token;
  let turn = 0;
  return {
    session,
    clock,
    logger,
    operationTimeoutMs,
    outages,
    ...shared,
    blockFiles: new BlockFileOpener({ blocks, sharing, threads: options.threads, clock, logger }),
    synced: versions.synced,
    defaultWriteReplicas: writeReplicas,
    strictWriteReplicas,
    riskPowerLoss: config.client.riskPowerLoss,
    chain: async (request) => {
      if (request.attempt > 0) await workers.refresh();
      const found = await candidates();
      await shared.budget.refresh();
      return chooseChain(found, { ...request, placement, turn: turn++ });
    },
    distrustUnresponsive: (chain) => workers.distrustUnresponsive(chain),
    avoid: (failed) => {
      for (const each of failed) if (!workers.distrusts(each)) workers.distrust(each);
    },
    hasOthers: async (chain) =>
      (await candidates()).some((each) => !each.distrusted && !chain.includes(each.worker.id)),
    isAnyHealthy: async (ids) =>
      (await Promise.all(ids.map((id) => workers.isHealthy(id)))).includes(true),
    isAnyFull: async (ids) =>
      (await Promise.all(ids.map((id) => workers.isFull(id)))).includes(true),
    spaceOutlook: (inode) => inodes.read(masterApi.spaceOutlook, { inode }),
    moveToDisk: (blockFile, end, holders, token) => {
      const dirty = { end, holders: new Set(holders), token };
      return moveToDisk(blockFile, dirty, { workers, operationTimeoutMs, renew });
    },
    stageSealed: (inode, size) => {
      const stage = () => inodes.read(masterApi.stageSealed, { inode });
      return untilStaged({ inode, size }, stage, { clock, operationTimeoutMs, outages });
    },
    blockSizeBytes: (inode) => inodes.layouts.blockSizeBytes(inode),
    fetchStatus: (inode) => inodes.fetchStatus(inode),
    recoverIfLost: async (inode) => {
      await masters.call(
        masterApi.recover,
        { inode },
        { deadlineMs: attemptTimeoutMs, idempotent: true },
      );
    },
    receivesRecalls: () => cache.isFeedLive,
    isStarved: () => cpuStarvation() !== undefined,
    onCommitted: (status, at, from, resizedFrom) => {
      versions.record(status.inode, { from, to: status.version });
      cache.putResult(status, at);
      inodes.layouts.forget(status.inode, status.version);
      files.get(status.inode)?.changedByUs(resizedFrom ?? from, status);
      files.get(status.inode)?.committed(status);
    },
    onLeased: (status) => files.get(status.inode)?.follow(status),
    onFailure: (inode, error) => {
      logger.warn({ inode, error: error.message }, "uncommitted writes were lost");
      files.get(inode)?.failed(error);
    },
  };
}

/** Returns the workers that accept new data. */
export async function candidatesOf({
  workers,
  owners,
  sharing,
}: ReadSources): Promise<Candidate[]> {
  const live = (await workers.liveForWrite()).filter(({ draining }) => draining !== true);
  return await Promise.all(
    live.map(async (worker) => {
      const distrusted = workers.isAvoided(worker);
      const mayShare = !distrusted && owners.isNear(worker.id);
      const shared = mayShare && (await sharing.prove(worker.id)) !== undefined;
      return { worker, distrusted, shared };
    }),
  );
}
