/**
 * Opens the files of co-located workers for FUSE passthrough. A worker counts as co-located if this
 * process can read its tier directories, whatever its host name.
 *
 * Invariants
 * 1. The worker has verified each file (`worker/storage/whole-files.ts`), and has confirmed that at
 *    most `shareMs` ago. The file's ctime has not changed since.
 * 2. An open file is leased, so that its worker does not evict it and count its space as free. A lost
 *    lease is taken again. The bytes do not depend on it, because they stay readable after an unlink.
 */
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { LocalFile } from "../file-system.ts";
import {
  callTimeoutMs,
  type ColocatedWorker,
  ColocatedWorkers,
  type ColocatedWorkersOptions,
  refusalMs,
} from "./colocated-workers.ts";
import { openForReading } from "./shared-directory.ts";

/** A worker may verify or copy a file for a moment before it responds. */
const openTimeoutMs = 2 * callTimeoutMs;
/**
 * For this long, further opens of a read-only file that is still open need no request. Every rank of a
 * loader opens each shard twice, and on a busy host each request would wait for the worker's turn.
 */
const shareMs = 1000;

export interface WantedFile {
  readonly blockFile: BlockFileId;
  readonly size: number;
  readonly isImmutable: boolean;
  /** The worker that owns every stripe, if there is one. */
  readonly soleOwner?: WorkerId | undefined;
}

interface Hold extends WantedFile {
  readonly lease: number;
  readonly worker: WorkerId;
  /** The grantor of the lease; undefined while there is none. */
  shared?: ColocatedWorker | undefined;
}

interface OpenFile extends Omit<LocalFile, "version"> {
  isUnchanged(): Promise<boolean>;
}

/** One attempt to open a file, and the number of opens that use its result. */
interface Share {
  readonly key: string;
  readonly opening: Promise<OpenFile | undefined>;
  readonly untilMs: number;
  users: number;
}

export class LocalStorage {
  readonly sharing: ColocatedWorkers;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #holds = new Set<Hold>();
  /** The latest share of each read-only file, while it has users. */
  readonly #shares = new Map<string, Share>();
  #lastLease = 0;

  constructor(options: Omit<ColocatedWorkersOptions, "onLost">) {
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.sharing = new ColocatedWorkers({
      ...options,
      onLost: (connection) => {
        for (const hold of this.#holds) {
          if (hold.shared?.connection !== connection) continue;
          hold.shared.leases--;
          hold.shared = undefined;
          this.#leaseAgain(hold);
        }
      },
    });
  }

  /** Opens a file that consists of exactly the wanted bytes, on the first of `workers` that has one. */
  async hold(
    wanted: WantedFile,
    workers: readonly WorkerId[],
  ): Promise<Omit<LocalFile, "version"> | undefined> {
    const key = `${blockFileName(wanted.blockFile)} ${wanted.size}`;
    const recent = this.#shares.get(key);
    if (recent !== undefined && this.#clock.monotonicMs() < recent.untilMs) {
      const file = await this.#use(recent);
      if (file === undefined || (await file.isUnchanged())) return file;
      file.release();
    }
    const untilMs = this.#clock.monotonicMs() + shareMs;
    const share = { key, opening: this.#openOnAny(wanted, workers), untilMs, users: 0 };
    if (wanted.isImmutable) this.#shares.set(key, share);
    return await this.#use(share);
  }

  async close(): Promise<void> {
    this.#holds.clear();
    this.#shares.clear();
    this.sharing.close();
  }

  async #use(share: Share): Promise<OpenFile | undefined> {
    share.users++;
    const file = await share.opening;
    let isUsed = true;
    const release = () => {
      if (!isUsed) return;
      isUsed = false;
      if (--share.users > 0) return;
      if (this.#shares.get(share.key) === share) this.#shares.delete(share.key);
      file?.release();
    };
    if (file === undefined) release();
    return file && { ...file, release };
  }

  async #openOnAny(wanted: WantedFile, workers: readonly WorkerId[]) {
    for (const worker of new Set(workers)) {
      const hold: Hold = { lease: ++this.#lastLease, worker, ...wanted };
      this.#holds.add(hold);
      const opened = await this.#open(hold).catch(() => undefined);
      if (opened !== undefined) return opened;
      this.#end(hold);
    }
    return undefined;
  }

  async #open(hold: Hold): Promise<OpenFile | undefined> {
    const { shared, path, fileId } = (await this.#lease(hold)) ?? {};
    const directory = shared?.directoryOf(path!);
    if (directory === undefined) return undefined;
    const file = await openForReading(directory, path!);
    const release = () => {
      void file.close().catch(() => undefined);
      this.#end(hold);
    };
    const stat = () => file.stat().catch(() => undefined);
    const found = await stat();
    if (found?.ino === fileId && found?.size === hold.size) {
      const isUnchanged = async () => (await stat())?.ctimeMs === found.ctimeMs;
      return { descriptor: file.fd, replica: `${shared!.id}/${fileId}`, release, isUnchanged };
    }
    release();
    return undefined;
  }

  async #lease(hold: Hold) {
    const { blockFile, size, lease, isImmutable, worker, soleOwner } = hold;
    const shared = await this.sharing.prove(worker);
    // The kernel could keep a file of another container open after that has exited, which would
    // keep its volume from being unmounted.
    if (shared === undefined || shared.isInContainer) return undefined;
    const request = { blockFile, size, lease, isImmutable, keepsAll: worker === soleOwner };
    const { file } = await shared.connection
      .call(workerApi.openWhole, request, { deadlineMs: openTimeoutMs })
      .catch((error: unknown) => {
        this.#logger.debug({ blockFile, error: String(error) }, "failed to open for passthrough");
        if (hasCode(error, "Unavailable", "DeadlineExceeded"))
          this.sharing.forget(shared.connection);
        return { file: undefined };
      });
    if (file === undefined) return undefined;
    hold.shared = shared;
    shared.leases++;
    this.sharing.renewAfter(shared, file.leaseMs / 3);
    if (!this.#holds.has(hold)) this.#end(hold);
    return { shared, ...file };
  }

  #leaseAgain(hold: Hold): void {
    this.#clock.after(refusalMs, () => {
      if (!this.#holds.has(hold)) return;
      void this.#lease(hold).then((leased) => leased ?? this.#leaseAgain(hold));
    });
  }

  #end(hold: Hold): void {
    const { shared, lease } = hold;
    this.#holds.delete(hold);
    if (shared === undefined) return;
    hold.shared = undefined;
    shared.leases--;
    shared.connection
      .call(workerApi.closeWhole, { lease }, { deadlineMs: callTimeoutMs })
      .catch(() => undefined);
  }
}
