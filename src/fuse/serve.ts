/**
 * The serving process of a mount, started by its supervisor (main.ts).
 * Arguments: `--config weir.yaml [--mount DIR] [-o OPTIONS [--sloppy]]`.
 * `--masters HOST:PORT,…` can replace `--config`. `--log FILE` names the file that standard output
 * goes to, if this process must rotate it. The supervisor adds `--remount JSON` after a remount.
 */
import { randomUUID } from "node:crypto";
import { resolve } from "node:path";
import { parseArgs } from "node:util";
import { WeirClient } from "../client/client.ts";
import { DeferredFiles } from "../client/deferred-writes/deferred-files.ts";
import type { SessionTicket } from "../client/session/session.ts";
import { registerProcess } from "../diagnostics/registration.ts";
import { systemClock } from "../lib/clock.ts";
import { exitCodeOf, toWeirError } from "../lib/errors.ts";
import { createLogger } from "../lib/logger.ts";
import { RotatedLog } from "../lib/logs/rotation.ts";
import { settingsOfMasters, settingsOfOptions } from "../lib/config/mount-options.ts";
import { cpuUse } from "../lib/os/cpu-starvation.ts";
import { announceMount } from "../lib/os/mount-presence.ts";
import { printErrorLine, die, endOnBugs, stopOnSignals } from "../lib/os/process.ts";
import { serveMonitor } from "../metrics/server.ts";
import { intactDrafts } from "./kernel/saved-handles.ts";
import { configOfMount, optionsInForce } from "./options.ts";
import { whyUnusable } from "./readiness.ts";
import { SavedState } from "./saved-state.ts";
import { type RunningMount, startFuse } from "./server.ts";
import { SessionFile } from "./session-file.ts";
import { awaitTurn, crash, onHandOver, saveLine, notifySupervisor } from "./supervisor/link.ts";
import { inheritedDescriptor } from "./supervisor/protocol.ts";
import { reclaimMemory } from "../lib/memory/reclaim.ts";
import { applyMemoryLimit } from "../lib/memory/settings.ts";
import { collectGarbage, retainCompiledCode, tuneHeapGrowth } from "../lib/os/gc-tuning.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import { followCluster, restartAfterRestore } from "./cluster-changes.ts";

const operation = "Cannot run the mount";

/** The access log does without an answer rather than wait long for it. */
const brief = { deadlineMs: 5000, idempotent: true, failsFast: true };

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: {
      config: { type: "string" },
      insecure: { type: "boolean" },
      log: { type: "string" },
      masters: { type: "string" },
      mount: { type: "string" },
      options: { type: "string", short: "o" },
      remount: { type: "string" },
      sloppy: { type: "boolean" },
      "keep-dead-mount": { type: "boolean" },
      source: { type: "string" },
    },
  });
  tuneHeapGrowth();
  retainCompiledCode();
  const mount = values.mount === undefined ? undefined : resolve(values.mount);
  const flags = {
    ...(values.masters === undefined ? {} : settingsOfMasters(values.masters)),
    "fuse.mountPoint": mount,
    "security.insecure": values.insecure,
    "fuse.source": values.source,
    ...settingsOfOptions(values.options ?? "", values.sloppy),
  };
  const { config, remounted } = await configOfMount(values.config, flags, values.remount);
  applyMemoryLimit(config, "mount");
  reclaimMemory(collectGarbage);
  if (values.log !== undefined) await new RotatedLog(values.log, config.logs).start().check();
  const logger = createLogger("fuse", config.logLevel);
  const monitor = await serveMonitor({ role: "mount", config, logger });
  monitor.whyNotReady = () => "not mounted yet";
  const name = `fuse ${config.fuse.mountPoint} ${randomUUID()}`;
  let onSession: (ticket: SessionTicket) => void = () => undefined;
  const client = await WeirClient.connect({
    config,
    logger,
    name,
    program: `mount of ${config.fuse.subdirectory} at ${config.fuse.mountPoint}`,
    role: "mount",
    threadModule: "fuse/threads/mount-thread",
    leases: config.fuse.leases,
    onSession: (ticket) => onSession(ticket),
  });
  // Mount only after the cluster has responded. If it refuses this build, a previous process keeps
  // serving the mount.
  await client.stat("/");
  const limits = { deadlineMs: config.client.operationTimeoutMs, idempotent: true };
  const status = await client.masters.call(masterApi.status, { exact: false }, limits);
  const { clusterId } = status;
  // Not earlier, so that mounting a cluster without a leader fails after the ordinary timeout. Not
  // later, because calls on the mount fail if a replacement process gives up.
  client.waitOutOutages(config.client.outageTimeoutMs);
  // Start measuring, so that the first writer already knows whether the machine is starved.
  cpuUse();

  const { hasDevice, entries, backlog } = await awaitTurn();
  // Try to bind the metrics port again. After a restart, the previous process held it until now.
  await monitor.listen();
  const state = new SavedState(entries, saveLine);
  await followCluster(state, client.masters, { limits, logger });
  const savedSession = state.value<SessionTicket & { clientName: string }>("session");
  const { inherited } = savedSession;
  const sessionFile = new SessionFile(config.fuse.mountPoint);
  let connection: RunningMount["connection"] = undefined;
  onSession = (ticket) => {
    // Save the handles' state before recording the new session. In the opposite order, a crash
    // between the two steps would leave the next process unaware that some handles had lost their
    // locks.
    connection?.save();
    const { session } = ticket;
    const clientName = session === inherited?.session ? inherited.clientName : name;
    savedSession.set({ ...ticket, clientName });
    try {
      sessionFile.write({ session, clientName });
    } catch (error) {
      logger.warn(
        { error: String(error) },
        "cannot write the session file: if this mount is killed, its locks remain until they expire",
      );
    }
  };
  const former = sessionFile.former();
  if (inherited !== undefined) {
    await client.resumeSession(inherited, intactDrafts(state, backlog.failedHandles));
  } else if (former !== undefined) {
    logger.info({ session: former.session }, "ending the session of a mount that was killed");
    await client.endSession(former);
  }
  await client.inodes.saveLocksIn(state.table("delegatedLocks"));
  const { deferCommits, sync, dirSync } = optionsInForce(config, { state, remounted });
  const files = DeferredFiles.over(client.inodes, {
    clock: systemClock,
    logger,
    deferCommits,
    isSynchronous: sync || dirSync,
    operationTimeoutMs: config.client.operationTimeoutMs,
    outages: client.masters.outages,
    unsynced: state.value<boolean>("unsynced"),
  });
  const mounted = await startFuse(config, files, logger, {
    state,
    backlog,
    remounted,
    clusterId,
    credentials: client.masters.credentials,
    threads: client.threads,
    keepsDeadMount: values["keep-dead-mount"],
    metrics: monitor.metrics,
    paths: {
      pathOf: async (inode, caller) => {
        // Under `all_squash`, every local user has the rights of the token.
        const masters = config.fuse.allSquash ? client.masters : client.masters.as(caller);
        return (await masters.call(masterApi.pathOf, { inode }, brief)).path;
      },
      mounts: async () => (await client.masters.call(masterApi.mounts, {}, brief)).mounts,
    },
    descriptor: hasDevice ? inheritedDescriptor.device : undefined,
  });
  connection = mounted.connection;
  restartAfterRestore(client.masters.pin, mounted.transport !== "native", logger);
  files.setTop(mounted.rootInode);
  client.dataSets.hold(mounted.rootInode);
  monitor.whyNotReady = () => whyUnusable(client.masters);
  monitor.warnIfMoved();

  /**
   * Set while this process is stopping or handing the mount to a new process, so that the two never
   * overlap.
   */
  let ending: Promise<void> | undefined;
  onHandOver(() => {
    ending ??= handOver(mounted, client, files).finally(() => {
      ending = undefined;
    });
  });
  const stop = async () => {
    // Waiting commits get one more ordinary timeout, in case the outage is about to end.
    setTimeout(() => client.waitOutOutages(0), config.client.operationTimeoutMs).unref();
    await notifySupervisor({ kind: "stopping" });
    await ending;
    ending = mounted.stop().finally(() => files.close());
    await ending.finally(() => client.close());
    sessionFile.remove();
  };
  // Stopping flushes the open files, so its time limit must exceed the timeout of a write.
  const limitMs = config.client.operationTimeoutMs + 5000;
  const end = stopOnSignals({ stop, limitMs, savesData: true, monitor, logger, operation });
  const endBadly = (thrown: unknown) => {
    const detail = thrown instanceof Error ? thrown.message : String(thrown);
    logger.error({ error: thrown instanceof Error ? thrown.stack : detail }, "uncaught");
    printErrorLine(`${operation}: ${detail}`);
    if (mounted.transport === "native") crash();
    else process.exit(exitCodeOf.Internal);
  };
  endOnBugs(endBadly);
  void mounted.gone.then(() => {
    logger.info({ mountPoint: mounted.mountPoint }, "unmounted externally");
    end(0);
  });
  const { mountPoint, transport, isFallback, device, rootInode } = mounted;
  const { credentials } = client.masters;
  registerProcess({ kind: "mount", address: mountPoint, isFallback, config, credentials, monitor });
  if (device !== undefined) {
    const since = new Date().toISOString();
    const presence = { cluster: config.clusterName, clusterId, rootInode, transport, since };
    await announceMount(device, { ...presence, isFallback }).catch((error: unknown) => {
      logger.warn({ error: String(error) }, "`weir fuse ls` will not show this mount");
    });
  }
  const serving = { mountPoint, transport, device, pid: process.pid, metricsUrl: monitor.url };
  await notifySupervisor({ kind: "serving", serving });
}

/**
 * Hands the mount to a new process: flushes all writes and exits without closing the handles or the
 * session. Returns only if the handover failed.
 */
async function handOver(
  { connection }: RunningMount,
  client: WeirClient,
  files: DeferredFiles,
): Promise<void> {
  let requests: string[];
  try {
    requests = await connection!.drain(async () => {
      await files.commitAll();
      await client.inodes.flushWriters();
    });
  } catch (error) {
    await notifySupervisor({ kind: "failed", message: toWeirError(error, operation).message });
    return;
  }
  client.waitOutOutages(0);
  await client.inodes.close();
  connection!.save();
  await notifySupervisor({ kind: "handedOver", requests });
  process.exit(0);
}

// Exit at once if the supervisor dies, because nothing else would stop or replace this process.
process.on("disconnect", crash);
main().catch(async (thrown: unknown) => {
  await notifySupervisor({ kind: "failed", message: toWeirError(thrown, operation).message });
  die(thrown, operation);
});
