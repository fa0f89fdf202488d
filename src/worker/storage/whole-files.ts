/**
 * Prepares the objects that this worker has completely for FUSE passthrough, which needs one
 * verified file. A complete filling file only gets the name of the ordinary block file. Anything
 * else is gathered or verified first.
 *
 * Invariants
 * 1. An open waits only for work on up to `maxJoinedBytes`.
 * 2. Longer work is done for one file at a time.
 */
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { pageBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import { waitAtMost } from "../../lib/clock.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { hasCode } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { maxJoinedBytes } from "../../rpc/protocol/bulk-reads.ts";
import { type BlockFile, fillingIdOf } from "../block-files/block-file.ts";
import type { Expected, WholeObject } from "./filling-files.ts";
import { bytesOf, gather, stepsOf } from "./gather.ts";
import { relink } from "./relink.ts";
import { joinPages } from "../block-files/stored-ranges.ts";
import type { StripedStore } from "./stripes.ts";

/** The longest wait of an open, on a slow disk or a busy worker. */
const openWaitMs = 2000;

type Wanted = Pick<Expected, "id" | "size" | "isLoad">;

/** Neither promise rejects: after a failure, the object is still cached. */
interface Preparation {
  /** Resolves when the work has ended, or has turned out to be long. */
  readonly brief: Promise<void>;
  readonly done: Promise<void>;
}

type Running = Preparation & { readonly long: PromiseWithResolvers<undefined> };

export class WholeFiles {
  readonly #store: StripedStore;
  readonly #failures: FailureLog;
  /** The latest preparation of each object, by its name. */
  readonly #running = new Map<string, Running>();
  readonly #closing = new AbortController();
  #lastLong: Promise<unknown> = Promise.resolve();

  constructor(store: StripedStore, logger: Logger) {
    this.#store = store;
    const hint = "Reads work, but without passthrough. Check this worker's disks and free space";
    this.#failures = new FailureLog("the preparation of a file", { logger }, { hint });
  }

  /** Returns an object's block file if the kernel may read it, or can within a moment. */
  async open(object: Expected & { readonly isImmutable: boolean }) {
    const { id, size, isImmutable } = object;
    await this.#store.lookUp(id);
    const ready = await this.#ready(object);
    if (ready !== undefined) return ready;
    if (isImmutable) this.#store.fillings.expect(object);
    // The next write would undo long work on a file that may change.
    if (!this.#mayHaveAll(object) || (!isImmutable && size > maxJoinedBytes)) return undefined;
    const { brief } = this.#running.get(blockFileName(id)) ?? this.prepare(object);
    await waitAtMost(openWaitMs, brief);
    return await this.#ready(object);
  }

  /**
   * Call when pages of an object were stored. If it has no filling file, the copy of all its stripes
   * is left to the next open, because many files are read only once.
   */
  async grown(id: BlockFileId): Promise<void> {
    const object = this.#store.fillings.expected(id);
    if (object !== undefined && this.#store.peek(fillingIdOf(id)) && this.#mayHaveAll(object))
      await this.prepare(object).brief;
  }

  /** Does nothing unless this worker has all of the object. */
  prepare(object: Wanted): Preparation {
    const name = blockFileName(object.id);
    // Behind long work on the same object, this is long too.
    const long = this.#running.get(name)?.long ?? Promise.withResolvers<undefined>();
    const spend = (bytes: number, work: () => Promise<void>) => {
      if (bytes <= maxJoinedBytes) return work();
      long.resolve(undefined);
      return (this.#lastLong = this.#lastLong.then(work, work));
    };
    const done = this.#store.turns
      .run(object.id, () => this.#prepare(object, spend))
      .then(
        () => this.#failures.succeeded(name),
        (err: unknown) => {
          if (!this.#closing.signal.aborted && !hasCode(err, "NotFound", "NoSpace"))
            this.#failures.failed(err, { blockFile: object.id }, name);
        },
      )
      .finally(() => {
        if (this.#running.get(name) === preparation) this.#running.delete(name);
      });
    const preparation: Running = { brief: Promise.race([long.promise, done]), done, long };
    this.#running.set(name, preparation);
    return preparation;
  }

  async close(): Promise<void> {
    this.#closing.abort();
    await Promise.all(this.#running.values().map(({ done }) => done));
  }

  async #prepare(
    object: Wanted,
    spend: (bytes: number, work: () => Promise<void>) => Promise<void>,
  ): Promise<void> {
    const [store, { id, size }, { signal }] = [this.#store, object, this.#closing];
    signal.throwIfAborted();
    const found = await store.lookUp(id);
    if (!this.#mayHaveAll(object) || (found !== undefined && found.writers > 0)) return;
    if (found?.soundLength !== size && found?.dirty !== true) {
      const first = store.peek({ ...id, stripe: 0 });
      const isOneStripe = first?.soundLength === size;
      const steps = isOneStripe ? [] : store.fillings.isUsable ? stepsOf(store, object) : undefined;
      if (steps === undefined) return;
      if (steps.length > 0)
        await spend(bytesOf(steps.flat()), () => gather(store, object, steps, signal));
      const paged = isOneStripe ? first : store.peek(fillingIdOf(id));
      if (paged?.isUnverified === true)
        await spend(size, () => store.verified.verify(paged, signal));
      if (paged?.soundLength === size) await this.#rename(paged, object);
    }
    const whole = store.peek(id);
    if (whole?.soundLength !== size || whole.record !== undefined) return;
    // A crash during `relink` leaves both names.
    const left = store.peek(fillingIdOf(id));
    if (left?.writers === 0) {
      store.dropClean(left);
      await store.removalOf(left);
    }
    if ((await store.verified.current(whole)) === undefined)
      await spend(size, () => store.verified.verify(whole, signal));
  }

  /** Turns a file that has all pages of an object into its ordinary block file. */
  async #rename(paged: BlockFile, { id, size }: WholeObject): Promise<void> {
    const store = this.#store;
    const isTrusted = await store.fillings.isTrusted(paged);
    const partial = store.peek(id);
    if (partial?.dirty === false && partial.writers === 0) store.dropClean(partial);
    const blocks = () => blocksOf(paged, size, store.blockSizeBytes);
    const whole = await relink(store, paged, { id, blocks });
    if (whole === undefined) return;
    store.fillings.completed(id);
    // Removing the old name changes the ctime.
    await store.removalOf(paged);
    if (isTrusted) await store.verified.note(whole);
  }

  async #ready({ id, size }: WholeObject) {
    const blockFile = this.#store.peek(id);
    if (blockFile?.soundLength !== size || blockFile.directory.hangs) return undefined;
    const stamp = await this.#store.verified.current(blockFile);
    return stamp?.size === size ? { blockFile, stamp } : undefined;
  }

  /** A quick test, in which reserved space and duplicate pages count too. */
  #mayHaveAll({ id, size }: WholeObject): boolean {
    return this.#store.stripes.bytesOf(id) + (this.#store.peek(id)?.bytes ?? 0) >= size;
  }
}

function* blocksOf(paged: BlockFile, size: number, blockSizeBytes: number) {
  for (let at = 0; at < size; at += blockSizeBytes) {
    const { length, crcs } = joinPages(paged, at / pageBytes, Math.min(blockSizeBytes, size - at));
    const block: BlockInfo = { length, crcs: crcs.slice(0, Math.ceil(length / unitBytes)) };
    yield [at / blockSizeBytes, block] as const;
  }
}
