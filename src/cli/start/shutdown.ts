/**
 * Stops a local cluster's mount and workers without losing data. First the mount flushes its open
 * files, then write-back runs, and finally the workers move any remaining dirty data to disk.
 */
import type { Config } from "../../lib/config/config.ts";
import { toWeirError } from "../../lib/errors.ts";
import { mountAt } from "../../lib/os/mount-table.ts";
import type { DirtyFiles, FlushProgress } from "../../rpc/protocol/durability.ts";
import { flush, type FlushResult } from "../../rpc/flush.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { connectMasters, connectWith } from "../../client/monitoring/cluster-view.ts";
import { bytesText } from "../../lib/bytes-text.ts";
import { countOf } from "../format/output.ts";
import { showPath } from "../paths.ts";
import type { SupervisedChild } from "./child.ts";
import type { Layout } from "../../lib/config/local-layout.ts";
import { removeIfEmpty, safeList } from "./leftovers.ts";
import { abortConnection, detachAll } from "../../lib/os/unmount.ts";
import { loadCredentials } from "../../security/tls/credentials.ts";
import { quoteName } from "../../lib/printable.ts";
import { toApiMessage } from "../../api/paths.ts";

/** How long shutdown waits without progress. Allows for a leader election or a worker restart. */
const stallMs = 8000;
/** Time allowed for a worker to exit. It may have to copy its whole memory tier to a slow disk. */
const workerGraceMs = 600_000;

/** A shutdown first waits for write-back, and then saves the remaining data to local disks. */
export type ShutdownStep =
  { readonly kind: "persist"; readonly queue: FlushProgress } | { readonly kind: "save" };

export interface ShutdownOptions {
  /** How long to wait for write-back; by default `worker.shutdownTimeoutMs`. */
  readonly timeoutMs?: number | undefined;
  /** Aborts the wait for write-back. */
  readonly skipWriteback: AbortSignal;
  readonly onProgress: (step: ShutdownStep) => void;
}

export interface ShutdownReport {
  /** Whether the UFS has everything, so that the tiers hold only cache. */
  readonly isPersisted: boolean;
  /** False if data was discarded, or would be lost in a reboot. */
  readonly isSafe: boolean;
  /** Messages for the user about unpersisted data and failures. */
  readonly messages: readonly string[];
}

interface Running {
  readonly layout: Layout;
  readonly config: Config;
  readonly mount: SupervisedChild | undefined;
  readonly workers: readonly SupervisedChild[];
}

/** Stops the mount and the workers. After a failed start, pass no `options` to skip write-back. */
export async function stopDataPath(
  cluster: Running,
  options: ShutdownOptions | undefined,
): Promise<ShutdownReport> {
  const { layout, config, mount, workers } = cluster;
  const failures = mount === undefined ? [] : await stopMount(mount, cluster);
  let left: FlushResult =
    options === undefined
      ? { kind: "unknown", error: "not started" }
      : await persistAll(cluster, options);
  const isDrained = leftText(left).length === 0;
  if (options !== undefined && !isDrained && !layout.ephemeral) {
    options.onProgress({ kind: "save" });
    // A worker moves its data from the memory tier to disk when it is asked to stop. Wait for any
    // crashed worker to restart, so that it can do this too.
    await Promise.allSettled(workers.map((worker) => worker.ready(stallMs)));
  }
  const exits = await Promise.all(workers.map((worker) => worker.stop(workerGraceMs, "SIGUSR2")));
  if (options !== undefined && isDrained) {
    // Check again, because other clients may have written more data before the workers stopped.
    left = await persistAll(cluster, { ...options, skipWriteback: AbortSignal.abort() });
  }
  const messages = leftText(left);
  const isPersisted = messages.length === 0;
  for (const worker of workers.filter((_, index) => !exits[index] && !isPersisted)) {
    failures.push(
      `${worker.name} did not stop cleanly and may have left data in memory. ` +
        `Run weir start again before you reboot. Log: ${worker.log}`,
    );
  }
  if (layout.ephemeral && !isPersisted) {
    const isOnlyCache =
      left.kind === "known" && left.queue.operations + left.dirty.unpersisted.files === 0;
    (isOnlyCache ? messages : failures).push("This data was deleted with the ephemeral state.");
  } else if (!isPersisted && failures.length === 0) {
    messages.push(
      "This data is on the workers' disks and survives a reboot. The next weir start resumes write-back.",
    );
  }
  if (options !== undefined && left.kind === "known")
    messages.push(...(await conflictsText(config)));
  if (mount !== undefined) messages.push(...strayFilesText(layout));
  return { isPersisted, isSafe: failures.length === 0, messages: [...messages, ...failures] };
}

/** Stops the mount and returns any error messages for the user. */
async function stopMount(mount: SupervisedChild, { layout, config }: Running): Promise<string[]> {
  const { mountPoint } = layout;
  const wasServing = mount.readiness() !== undefined;
  // Keep trying to remove the mount point, so that it disappears right after the unmount and
  // running programs cannot write to the local directory by mistake. While it is still mounted, the
  // removal fails harmlessly.
  const removing = setInterval(removeIfEmpty, 1, mountPoint);
  // Wait longer than the mount's own flush timeout, so that it is not killed while flushing.
  const isClean = await mount.stop(wasServing ? config.client.operationTimeoutMs + 15_000 : 3000);
  clearInterval(removing);
  abortConnection(mountPoint);
  await detachAll(mountPoint);
  removeIfEmpty(mountPoint);
  if (!wasServing || isClean) return [];
  return [
    `The mount did not stop cleanly; unsynced writes to open files may be lost. Log: ${mount.log}`,
  ];
}

/** Warns about local files that a program wrote to the mount point after the unmount. */
function strayFilesText({ mountPoint }: Layout): string[] {
  if (mountAt(mountPoint) !== undefined || safeList(mountPoint).length === 0) return [];
  return [
    `A program wrote to ${mountPoint} after the unmount. Those files are on the local disk, ` +
      "not in Weir. Move them away before the next weir start.",
  ];
}

async function persistAll({ config }: Running, options: ShutdownOptions): Promise<FlushResult> {
  let masters: MasterConnection | undefined;
  try {
    masters = connectWith(config, loadCredentials(config, "worker"));
    return await flush(masters, {
      worker: undefined,
      timeoutMs: options.timeoutMs ?? config.worker.shutdownTimeoutMs,
      stallMs,
      signal: options.skipWriteback,
      onProgress: (queue) => options.onProgress({ kind: "persist", queue }),
    });
  } catch (error) {
    return { kind: "unknown", error: toWeirError(error, "Cannot wait for write-back").message };
  } finally {
    masters?.close();
  }
}

/**
 * Returns one message per write-back conflict. They are shown at shutdown because stopping while a
 * file is being overwritten can itself create a conflict.
 */
export async function conflictsText(config: Config): Promise<string[]> {
  const masters = connectMasters(config);
  const { problems } = await masters
    .call(masterApi.problems, {}, { deadlineMs: stallMs, idempotent: true })
    .catch(() => ({ problems: [] }));
  masters.close();
  return problems
    .flatMap(({ kind, examples }) => (kind === "conflicts" ? examples : []))
    .map(({ path, detail }) => `Conflict at ${quoteName(showPath(path))}: ${toApiMessage(detail)}`);
}

/** Describes the data that is not in the UFS, in a few lines. */
export function leftText(left: FlushResult): string[] {
  if (left.kind === "unknown") return [`Some data may not be persisted: ${left.error}`];
  const { queue, dirty } = left;
  const lines = [
    ...filesText("Not persisted", dirty.unpersisted),
    ...filesText("Not persisted by choice (MUST_CACHE)", dirty.mustCache),
  ];
  if (queue.operations > 0) lines.push(`Write-back left: ${queueText(queue)}`);
  if (queue.waitsFor !== undefined) lines.push(`Reason: ${queue.waitsFor}`);
  if (queue.error !== undefined) lines.push(`Last error: ${toApiMessage(queue.error)}`);
  return lines;
}

function filesText(title: string, { files, bytes, examples }: DirtyFiles["unpersisted"]): string[] {
  if (files === 0) return [];
  const names = [
    ...examples.map(showPath).map(quoteName),
    ...(files > examples.length ? ["…"] : []),
  ];
  return [`${title}: ${countOf(files, "file")}, ${bytesText(bytes)} (${names.join(", ")})`];
}

function queueText({ operations, bytes, more }: FlushProgress): string {
  return `${countOf(operations, "operation")}, ${more ? "over " : ""}${bytesText(bytes)}`;
}
