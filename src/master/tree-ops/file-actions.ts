/**
 * What a data job does with the bytes of one file: has workers get what they do not have, has cached copies dropped, or has it
 * written to its store. Each is idempotent: what is as it was to be is left alone.
 */
import { type Clock, sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { permission } from "../../rpc/posix/access.ts";
import { type CommandResult, unwrap } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { Caller, DataJob } from "../../rpc/protocol/namespace.ts";
import type { Inode } from "../state/core/model.ts";
import { isUnfinished } from "../state/writeback/superseded.ts";
import { inodeOf, may } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Copy } from "../replication/cached-replicas.ts";
import { copyFile, type FileReplicasOptions, type Told } from "../replication/file-replicas.ts";
import { RateLimiter } from "../runtime/rate-limit.ts";
import { replicasToSpare, saidOfReplicas } from "../replication/target-replicas.ts";

/** Copies in flight at each worker: half of what it takes beside its readers, or more of small files. */
const loadsPerWorker = 8;
const smallLoadsPerWorker = 28;
const smallBytes = 1024 * 1024;
const maxPersists = 256;
/** They go together, one task for each worker. */
const maxDrops = 500;
const lookMs = 100;

export interface FileBytesOptions extends FileReplicasOptions {
  readonly reader: StateReader;
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  /** Has workers drop copies. */
  readonly drop: (replicas: readonly Copy[], signal: AbortSignal) => Promise<number>;
  /** How many can be asked to load something. */
  readonly workers: () => number;
  readonly clock: Clock;
}

export class FileBytes {
  readonly #options: FileBytesOptions;
  readonly #job: DataJob;
  readonly #caller: Caller | undefined;
  readonly #signal: AbortSignal;
  readonly #onSpace: () => void;
  readonly #rateLimit: RateLimiter;
  /** The part that is in flight of all that there may be. */
  #share = 0;
  readonly #toDrop: Copy[] = [];
  #dropping: Promise<unknown> | undefined;

  constructor(
    options: FileBytesOptions,
    params: {
      readonly job: DataJob;
      readonly caller: Caller | undefined;
      /** One more file may be begun than before. */
      readonly onSpace: () => void;
    },
    signal: AbortSignal,
  ) {
    this.#options = options;
    this.#job = params.job;
    this.#caller = params.caller;
    this.#onSpace = params.onSpace;
    this.#rateLimit = new RateLimiter(options.clock);
    this.#signal = signal;
  }

  /** Whether one more file may be begun beside those that are worked on. */
  get hasSpace(): boolean {
    return this.#share < 1;
  }

  /**
   * Resolves when the file is as the job wants it; `told` hears of its bytes that were not so before.
   * @throws WeirError why that does not come about
   */
  async settle(inode: InodeId, told: Told): Promise<void> {
    const node = inodeOf(this.#options.reader, inode);
    // What was removed meanwhile needs nothing.
    if (node === undefined || node.nlink === 0 || node.size === 0) return;
    const end = this.#begin(this.#shareOf(node));
    try {
      await this.#settle(node, told);
    } finally {
      end();
    }
  }

  #begin(share: number): () => void {
    this.#share += share;
    return () => {
      this.#share -= share;
      this.#onSpace();
    };
  }

  #shareOf({ size }: Inode): number {
    const { what } = this.#job;
    if (what === "free") return 1 / maxDrops;
    if (what === "persist") return 1 / maxPersists;
    const perWorker = size > smallBytes ? loadsPerWorker : smallLoadsPerWorker;
    return 1 / (perWorker * Math.max(1, this.#options.workers()));
  }

  async #settle(node: Inode, told: Told): Promise<void> {
    const { id: inode } = node;
    const { what } = this.#job;
    const isRead = what === "load" || what === "replicate";
    if (
      !may(this.#options.reader, this.#caller, node, isRead ? permission.read : permission.write)
    ) {
      const is = `who asked may not ${isRead ? "read" : "write"} it`;
      throw new WeirError("PermissionDenied", `Cannot ${what} inode ${inode}: ${is}`);
    }
    if (isRead) await this.#copy(node, told);
    else {
      const bytes = what === "free" ? await this.#free(node) : await this.#persist(node);
      told({ bytes, leftBytes: 0 });
    }
  }

  async #copy(inode: Inode, told: Told): Promise<void> {
    const { what, replicas = 1, bytesPerSecond } = this.#job;
    if (replicas > 1) this.#needAllowed(inode, replicas);
    const share = this.#shareOf(inode);
    const wanted = {
      ...{ replicas, isOfAll: what === "replicate", bytesPerSecond, told },
      rateLimit: (bytes: number) => this.#rateLimited(bytes),
      widen: () => (this.hasSpace ? this.#begin(share) : undefined),
      signal: this.#signal,
    };
    await copyFile(inode.id, wanted, this.#options);
  }

  /** Cached copies beyond the most that a policy allows would be dropped again. */
  #needAllowed({ id }: Inode, replicas: number): void {
    const said = saidOfReplicas(this.#options.reader, id).get("replication");
    const max = said?.policy.replication?.max;
    if (max === undefined || replicas <= max) return;
    const is = `a policy allows at most ${max}, see \`weir path get\``;
    throw new WeirError("InvalidArgument", `Cannot make ${replicas} copies of inode ${id}: ${is}`);
  }

  async #free(inode: Inode): Promise<number> {
    const { reader, locations } = this.#options;
    const replicas = replicasToSpare(reader, locations, inode);
    if (replicas.length === 0) return 0;
    this.#toDrop.push(...replicas);
    this.#dropping ??= this.#dropAll();
    await this.#dropping;
    return inode.size;
  }

  /** Those of one turn of the event loop. */
  async #dropAll(): Promise<void> {
    await new Promise((resolve) => setImmediate(resolve));
    this.#dropping = undefined;
    await this.#options.drop(this.#toDrop.splice(0), this.#signal);
  }

  async #persist({ id, version, size, ...of }: Inode): Promise<number> {
    const { reader, propose } = this.#options;
    if (of.persistedVersion === version) return 0;
    await this.#rateLimited(size);
    const operation = `Cannot persist inode ${id}`;
    const [queued] = await propose([{ kind: "persist", inode: id }], this.#signal);
    unwrap(queued!, operation);
    for (;;) {
      const now = inodeOf(reader, id);
      if (now === undefined || now.nlink === 0) return 0;
      if (now.persistedVersion >= version) return size;
      if (now.persistence === "none") {
        // Another content came in its place, which is not to be persisted by itself.
        if (now.version !== version) return 0;
        // It is still open and empty.
        if (isUnfinished(now)) return 0;
        throw new WeirError(
          "Unavailable",
          `${operation}: its store refuses it, see \`weir writeback ls\``,
        );
      }
      await sleep(lookMs, this.#signal);
    }
  }

  /** Resolves when so many bytes may begin to move: when those before them had their time. */
  async #rateLimited(bytes: number): Promise<void> {
    const { bytesPerSecond } = this.#job;
    if (bytesPerSecond === undefined) return;
    const waitMs = this.#rateLimit.take(bytes, bytesPerSecond);
    if (waitMs > 0) await sleep(waitMs, this.#signal);
  }
}
