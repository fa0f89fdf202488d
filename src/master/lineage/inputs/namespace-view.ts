/**
 * Lets the leader read the namespace as a client would see it: with metadata loaded and synced from
 * the UFS, and with the deferred changes of directory lease holders committed.
 */
import { toWeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { currentName, generationNamed, splitStablePath } from "../../../lib/stable-paths.ts";
import type { Actor } from "../../../rpc/protocol/namespace.ts";
import type { LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { LeaseRecalls } from "../../directory-leases/recalls.ts";
import type { StateReader } from "../../metastore/types.ts";
import { abortable } from "../../runtime/signals.ts";
import { type Found, inodeOf, isDataSetRoot, mountOf } from "../../state/core/queries.ts";
import { readClaims, recallsFor } from "../../state/directory-leases/claims.ts";
import { hasPendingAttributes } from "../../state/writeback/pending-attributes.ts";
import { freshSinceMs } from "../../state/mounts/sync-interval.ts";
import { pathSteps } from "../../state/namespace/path-walk.ts";
import type { UfsObserver } from "../../ufs-sync/observer.ts";
import type { IndexedInput } from "../../../rpc/protocol/data-sets.ts";
import { splitGlob } from "../../../rpc/protocol/lineage/inputs.ts";
import { type DataSet, seesGeneration } from "../../state/core/data-sets.ts";
import { failureOf } from "../../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../../workers/task-dispatcher.ts";

export interface NamespaceViewOptions {
  readonly reader: StateReader;
  readonly observer: Pick<UfsObserver, "load" | "loadName" | "loadAttributes" | "revalidate">;
  readonly leases: Pick<LeaseRecalls, "recall">;
  readonly run: TaskDispatcher["run"];
  readonly syncIntervalMs: number;
  readonly clusterTimeMs: () => number;
  /** Yields to the event loop if the time budget is spent. Rejects if `signal` has aborted. */
  readonly rest: (signal: AbortSignal) => Promise<void>;
  /** Records the missing content hashes of files. Never rejects. */
  readonly hash: (inodes: readonly InodeId[], rest: () => Promise<void>) => Promise<void>;
  /** Cluster time before which cached UFS metadata is too old, whatever the sync interval. */
  readonly notBeforeMs: number;
}

export class NamespaceView {
  readonly reader: StateReader;
  readonly caller: Actor;
  /** Set once the UFS has failed to confirm cached metadata. The sync interval then applies. */
  ufsError: string | undefined;
  readonly #options: NamespaceViewOptions;
  readonly #signal: AbortSignal;

  constructor(options: NamespaceViewOptions, caller: Actor, signal: AbortSignal) {
    this.reader = options.reader;
    this.caller = caller;
    this.#options = options;
    this.#signal = signal;
  }

  rest(): Promise<void> {
    return this.#options.rest(this.#signal);
  }

  /** Records the missing content hashes of files, as far as workers can read them. */
  hash(inodes: readonly InodeId[]): Promise<void> {
    const hashed = this.#options.hash(inodes, () => this.rest());
    return abortable(hashed, this.#signal, "Stopped waiting for input files to be hashed");
  }

  /** Resolves a path with the caller's permissions, following symbolic links. */
  async resolve(path: string): Promise<Found> {
    const steps = pathSteps(this.reader, path, { caller: this.caller, follow: true });
    for (;;) {
      const { done, value } = steps.next();
      if (done === true) return value;
      const { directory, name, isAncestor } = value;
      await this.loadAttributes([directory]);
      if (name !== "." && name !== "..") await this.sync(directory, name, isAncestor);
    }
  }

  /** Returns the digest of what an input selects in the data set now at its path, if there is one. */
  async digestOf({ path, kind }: LineageInput, read: IndexedInput): Promise<number | undefined> {
    const { reader, caller } = this;
    const { base, pattern } =
      kind === "glob" ? splitGlob(path) : { base: path, pattern: undefined };
    const found = await this.resolve(base);
    const { root, rest } = found.found ? { root: found.inode, rest: "" } : (found.indexed ?? {});
    const mount = root && isDataSetRoot(reader, root) ? mountOf(reader, root.mountId) : undefined;
    const { name = currentName, rest: below = "" } = splitStablePath(rest ?? "") ?? { rest };
    const shown = generationNamed(mount?.index?.generations ?? [], name);
    if (
      shown === undefined ||
      !seesGeneration({ mount: mount as DataSet, generation: shown }, caller)
    )
      return undefined;
    if (shown.first === read.first) return read.digest;
    const task = { kind: "select", first: shown.first, path: below, pattern } as const;
    const result = await this.#options.run(task, { urgent: true }, this.#signal);
    if (result.kind === "selected") return result.digest;
    throw failureOf(result, "Cannot compare an input with its data set");
  }

  /** Brings a directory, or only its entry `name`, up to date. */
  async sync(directory: InodeId, name?: string, isAncestor?: boolean): Promise<void> {
    const { reader, observer, leases, syncIntervalMs, clusterTimeMs } = this.#options;
    const signal = this.#signal;
    await this.rest();
    const recalls = recallsFor(reader, readClaims(reader, [directory]), undefined);
    if (recalls.length > 0) {
      await abortable(leases.recall(recalls, true), signal, "Cannot recall a directory lease");
    }
    const inode = inodeOf(reader, directory);
    if (inode?.kind !== "directory") return;
    await this.#revalidate(directory, name);
    const nowMs = clusterTimeMs();
    const sinceMs = freshSinceMs(reader, inode, syncIntervalMs, nowMs);
    // If the UFS cannot be read, `ufsError` reports that.
    const request = { name, maxAgeMs: nowMs - sinceMs, mayBeStale: true };
    await observer.revalidate(directory, request, signal);
    if (name !== undefined)
      await observer.loadName(directory, name, signal, { sinceMs, isAncestor });
    else if (!inode.loaded) await observer.load(directory, signal);
  }

  async #revalidate(directory: InodeId, name: string | undefined): Promise<void> {
    const { observer, clusterTimeMs, notBeforeMs } = this.#options;
    if (this.ufsError !== undefined) return;
    const request = { name, maxAgeMs: clusterTimeMs() - notBeforeMs, isStrict: true };
    await observer.revalidate(directory, request, this.#signal).catch((thrown: unknown) => {
      const { code } = toWeirError(thrown, "Cannot sync a directory");
      if (this.#signal.aborted || code === "NotLeader") throw thrown;
      // Report only the code. The message may name UFS addresses, which are not for all users.
      this.ufsError = code;
    });
  }

  /**
   * Fetches the owners and modes that permission checks need. Does nothing for an admin, who
   * bypasses those checks.
   */
  async loadAttributes(inodes: readonly InodeId[]): Promise<void> {
    if (this.caller === "superuser") return;
    const pending = inodes.filter((inode) => hasPendingAttributes(this.reader, inode));
    if (pending.length > 0) await this.#options.observer.loadAttributes(pending, this.#signal);
  }
}
