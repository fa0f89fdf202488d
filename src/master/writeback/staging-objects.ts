/**
 * Uploads and deletes staging objects: temporary UFS objects that hold dirty block files so that
 * workers can free the space (see master/state/writeback/staging.ts). Each leader term has its own
 * instance.
 *
 * Invariant: an object is deleted only if no block file uses it and no upload to it can still be
 * committed. Checking this leader's own uploads is enough, because only the leader that started an
 * upload can commit it.
 */
import { assert } from "../../lib/assert.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { randomUUID } from "node:crypto";
import { sleepOn } from "../../lib/clock.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { isOwnedBy, stagingPath } from "../../lib/reserved-names.ts";
import { policies } from "../../lib/retry/policies.ts";
import { withRetries } from "../../lib/retry/retry.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Extent, FileLayout } from "../../rpc/protocol/types/layouts.ts";
import { type MountTarget, unmountedId } from "../../rpc/protocol/tasks.ts";
import { writebackLeaseMsOf } from "../../rpc/protocol/worker/heartbeats.ts";
import { wholeBlocks } from "../state/extents/extents.ts";
import { allStagingRange, blockFileKey, blockFileOfKey } from "../state/core/keys.ts";
import { clusterOf, mountOf, mountTargetOf, ufsOwnerOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import { isStagingInUse, stagingOf } from "../state/writeback/staging.ts";
import { repeatWhileLeading, type LeaderContext } from "../runtime/leader-loop.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import { RangeWalk } from "../reads/tree-walk.ts";

const sweepEveryMs = 500;
/** Callers ask again at once, so a failed upload or delete returns only after this delay. */
const failureDelayMs = 2000;
/** While a mount keeps failing, attempts pause for a quarter of that time, and at most this long. */
const maxPauseMs = 30_000;
/** The objects of a former mount are given up after their deletion has failed for this long. */
const abandonAfterMs = 3_600_000;
const deletesAtOnce = 8;
/** How long the error of a failed upload is remembered. A successful upload clears it earlier. */
const failureLifetimeMs = 60_000;

export interface StagingObjectsOptions extends LeaderContext {
  readonly run: TaskDispatcher["run"];
  readonly packedLayoutOf: (inode: InodeId, extents: readonly Extent[]) => FileLayout;
  readonly workerSuspectMs: number;
}

interface Unused extends BlockFileName {
  readonly path: string;
  readonly mount: MountTarget;
}

/** The latest failed upload of a series that began at `sinceMs`. */
interface Failure {
  readonly message: string;
  readonly sinceMs: number;
  readonly atMs: number;
}

export class StagingObjects {
  readonly #options: StagingObjectsOptions;
  readonly #deleteFailures: FailureLog;
  readonly #walk: RangeWalk;
  /** Names of the block files that are being uploaded. */
  readonly #uploading = new Set<string>();
  /**
   * Mounts on which unused staging objects are being deleted. Each mount is cleaned independently,
   * so that one hung UFS does not block the others.
   */
  readonly #cleaning = new Set<MountId>();
  readonly #failures = new Map<MountId, Failure>();
  /** Since when no deletion has succeeded. */
  readonly #undeletableSinceMs = new Map<MountId, number>();
  /**
   * No object is deleted before this time, as the previous leader's uploads may still be running.
   */
  readonly #sweepFromMs: number;

  constructor(options: StagingObjectsOptions) {
    this.#options = options;
    this.#deleteFailures = new FailureLog("the deletion of a staging object", options, {
      hint: "Check that workers may delete in this UFS",
    });
    this.#walk = new RangeWalk(options.reader);
    this.#sweepFromMs = options.clock.monotonicMs() + writebackLeaseMsOf(options.workerSuspectMs);
    void repeatWhileLeading(options, {
      operation: "Cannot look for unused staging objects",
      pauseMs: sweepEveryMs,
      step: () => this.#sweep(),
    });
  }

  isUploading(id: BlockFileName): boolean {
    return this.#uploading.has(blockFileKey(id.inode, id.writeId));
  }

  /** Returns the error of the mount's latest upload, if that failed recently. */
  errorOf(mount: MountId): string | undefined {
    const failure = this.#failures.get(mount);
    const sinceMs = this.#options.clock.monotonicMs() - failureLifetimeMs;
    return failure !== undefined && failure.atMs > sinceMs ? failure.message : undefined;
  }

  /**
   * Returns whether uploads to the mount should pause after a failure. Each one takes a log entry, and
   * fills a full disk again. Write-back that has succeeded since, `quietMs` ago, ends the pause.
   */
  isBackingOff(mount: MountId, quietMs: number): boolean {
    const failure = this.#failures.get(mount);
    if (failure === undefined) return false;
    const agoMs = this.#options.clock.monotonicMs() - failure.atMs;
    return agoMs < pauseAfter(failure.atMs - failure.sinceMs) && quietMs >= Math.floor(agoMs);
  }

  /**
   * Makes one attempt to upload a block file to a temporary UFS object. On failure, logs the error
   * and waits `failureDelayMs` instead of rejecting.
   */
  async upload(id: BlockFileName): Promise<void> {
    const { clock, leaderTerm, logger } = this.#options;
    if (this.isUploading(id)) return;
    this.#uploading.add(blockFileKey(id.inode, id.writeId));
    const error = await this.#upload(id).catch(String);
    this.#uploading.delete(blockFileKey(id.inode, id.writeId));
    if (error === undefined || leaderTerm.signal.aborted) return;
    logger.warn({ ...id, error }, "a block file could not be spilled to the UFS");
    await sleepOn(clock, failureDelayMs, leaderTerm.signal);
  }

  /** Has a worker upload the block file. Returns the worker's error message if that fails. */
  async #upload({ inode, writeId }: BlockFileName): Promise<string | undefined> {
    const { reader, run, packedLayoutOf, leaderTerm, clock } = this.#options;
    const { blockSizeBytes } = clusterOf(reader)!;
    const object = { inode, writeId, path: stagingPath(randomUUID(), ufsOwnerOf(reader)) };
    const started = await this.#proposeUntilApplied({ kind: "startStaging", ...object });
    const blockFile = blockFileOf(reader, inode, writeId);
    if (!started.ok || blockFile === undefined) return undefined;
    const { mount, path } = stagingOf(reader, object)!;
    const extents = wholeBlocks({ writeId, size: blockFile.size, blockSizeBytes });
    const task = { kind: "stage", mount, path, layout: packedLayoutOf(inode, extents) } as const;
    const result = await run(task, { prefer: blockFile.holders, urgent: false }, leaderTerm.signal);
    if (result.kind === "staged") {
      this.#failures.delete(mount.id);
      await this.#proposeUntilApplied({
        kind: "finishStaging",
        ...object,
        fingerprint: result.fingerprint,
      });
      return undefined;
    }
    // If the block file was deleted during the upload, the failure is not the fault of the UFS.
    if (blockFileOf(reader, inode, writeId) === undefined) return undefined;
    const message = result.kind === "failed" ? result.message : `unexpected "${result.kind}"`;
    const atMs = clock.monotonicMs();
    const earlier = this.errorOf(mount.id) === undefined ? undefined : this.#failures.get(mount.id);
    this.#failures.set(mount.id, { message, sinceMs: earlier?.sinceMs ?? atMs, atMs });
    return message;
  }

  /** Proposes a command through Raft, retrying until it gets a result or leadership is lost. */
  async #proposeUntilApplied(command: Command): Promise<CommandResult> {
    const { propose, leaderTerm, clock } = this.#options;
    const { signal } = leaderTerm;
    const options = { clock, signal, retryIf: () => !signal.aborted };
    return (await withRetries(policies.slow, options, () => propose([command], signal)))[0]!;
  }

  async #sweep(): Promise<void> {
    const { reader, clock } = this.#options;
    if (clock.monotonicMs() < this.#sweepFromMs) return;
    const ids = (await this.#walk.next(allStagingRange)).map(blockFileOfKey);
    await reader.readAhead(ids.map(({ inode, writeId }) => blockFileKey(inode, writeId)));
    const unused = new Map<MountId, Unused[]>();
    for (const id of ids) {
      const isUsed = isStagingInUse(reader, id);
      const row = isUsed || this.isUploading(id) ? undefined : stagingOf(reader, id);
      if (row === undefined || this.#cleaning.has(row.mount.id)) continue;
      if (!unused.has(row.mount.id)) unused.set(row.mount.id, []);
      unused.get(row.mount.id)!.push({ ...id, ...row });
    }
    for (const [mount, objects] of unused) void this.#clean(mount, objects);
  }

  /** Deletes unused objects. If a whole batch fails, leaves the rest to a later sweep. */
  async #clean(mount: MountId, objects: Unused[]): Promise<void> {
    const { reader, clock, leaderTerm, logger } = this.#options;
    const sinceMs = this.#undeletableSinceMs.get(mount) ?? clock.monotonicMs();
    const failingMs = () => clock.monotonicMs() - sinceMs;
    const tryDelete = (object: Unused) =>
      this.#delete(object).catch((thrown: unknown) => {
        const { path } = object;
        // The bucket or its credentials often go with the mount, and then nobody can repair this.
        if (mountOf(reader, mount) === undefined && failingMs() >= abandonAfterMs) {
          logger.warn(
            { uri: object.mount.uri, path },
            "a staging object stays in an unmounted UFS",
          );
          return this.#forget(object).catch(() => false);
        }
        this.#deleteFailures.failed(thrown, { mountId: mount, path }, path);
        return false;
      });
    this.#undeletableSinceMs.delete(mount);
    this.#cleaning.add(mount);
    while (objects.length > 0) {
      const batch = objects.splice(0, deletesAtOnce);
      const deleted = await Promise.all(batch.map(tryDelete));
      if (deleted.includes(true)) continue;
      this.#undeletableSinceMs.set(mount, sinceMs);
      await sleepOn(clock, Math.max(failureDelayMs, pauseAfter(failingMs())), leaderTerm.signal);
      break;
    }
    this.#cleaning.delete(mount);
  }

  async #delete({ mount: recorded, ...object }: Unused): Promise<boolean> {
    const { reader, run, leaderTerm } = this.#options;
    const current = mountOf(reader, recorded.id);
    const mount =
      current?.readOnly === false ? mountTargetOf(current) : { ...recorded, id: unmountedId };
    const { staged } = blockFileOf(reader, object.inode, object.writeId) ?? {};
    assert(staged?.path !== object.path, "a staging object with unpersisted data is deleted");
    const task = { kind: "deleteStaging", mount, path: object.path } as const;
    // A cluster that was restored from a backup has rows for the staging objects of the original. That
    // one may still run, and have no other copy of the data. So only the row is deleted.
    if (isOwnedBy(object.path, ufsOwnerOf(reader))) {
      const result = await run(task, { urgent: false }, leaderTerm.signal);
      if (result.kind !== "dropped") throw failureOf(result, "Cannot delete a staging object");
    }
    return await this.#forget(object);
  }

  async #forget({ inode, writeId, path }: Omit<Unused, "mount">): Promise<boolean> {
    return (await this.#proposeUntilApplied({ kind: "forgetStaging", inode, writeId, path })).ok;
  }
}

function pauseAfter(failingMs: number): number {
  return Math.min(failingMs / 4, maxPauseMs);
}
