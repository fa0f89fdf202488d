/**
 * Deletes a tree bottom-up when it cannot be detached as a whole. The state machine
 * validates each step (master/state/commands/removal/trees.ts). There is no cursor: a new leader restarts
 * at the root of the remaining tree.
 *
 * Invariants
 * 1. A directory without subdirectories is deleted with its files in one command. Files are deleted
 *    individually only if that is rejected.
 * 2. One proposal is in flight at a time, and each is followed by a pause as long as the proposal
 *    took, which leaves time for client requests.
 */
import { sleepOn } from "../../lib/clock.ts";
import { toWeirError } from "../../lib/errors.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import { permission } from "../../rpc/inode-rules/access.ts";
import type { TreeOp } from "../state/core/records/tree-ops.ts";
import { edgeOf, inodeOf, may, treeOpOf } from "../state/core/queries.ts";
import type { LoadAttributes } from "../ufs-sync/attributes.ts";
import { directoriesBelow, namePages } from "../reads/listings.ts";
import { type BacklogOptions, untilUfsCatchesUp } from "../runtime/backlog.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";

/** Maximum directory entries deleted by one log entry. */
const namesPerStep = 64;
const namesPerPage = 1000;

export interface TreeRemovalOptions extends LeaderContext, Omit<BacklogOptions, "reader"> {
  /**
   * Loads a directory's entries from the UFS. In a union mount, loads them again if the directory
   * was renamed after the last load.
   */
  readonly load: (directory: InodeId, signal: AbortSignal) => Promise<void>;
  readonly loadAttributes: LoadAttributes;
  /** Called for each failed step that will be retried. */
  readonly onStepFailure?: (id: TreeOpId, thrown: unknown) => void;
}

/** Runs or resumes a removal until it is complete or `signal` is aborted. */
export async function removeTree(
  id: TreeOpId,
  signal: AbortSignal,
  options: TreeRemovalOptions,
): Promise<void> {
  while (!signal.aborted) {
    const treeOp = treeOpOf(options.reader, id);
    if (treeOp?.state !== "running" || treeOp.work.kind !== "remove") return;
    const { parent, name } = treeOp.work;
    try {
      const removal = new TreeRemoval(id, treeOp, signal, options);
      await removal.step({ directory: parent, names: [], last: false });
      await removal.removeDirectories(parent, [{ name, child: treeOp.root }]);
    } catch (thrown) {
      if (signal.aborted) return;
      options.onStepFailure?.(id, thrown);
      await new Retry(policies.slow, { clock: options.clock, signal }).pause();
    }
  }
}

interface Step {
  readonly directory: InodeId;
  readonly names: readonly string[];
  readonly last: boolean;
  /** The error that prevented listing the directory. */
  readonly error?: string;
}

interface Directory {
  readonly name: string;
  readonly child: InodeId;
}

class TreeRemoval {
  readonly #id: TreeOpId;
  readonly #treeOp: TreeOp;
  readonly #signal: AbortSignal;
  readonly #options: TreeRemovalOptions;

  constructor(id: TreeOpId, treeOp: TreeOp, signal: AbortSignal, options: TreeRemovalOptions) {
    this.#id = id;
    this.#treeOp = treeOp;
    this.#signal = signal;
    this.#options = options;
  }

  /** Recursively deletes subdirectories of `parent`, as far as permissions allow. */
  async removeDirectories(parent: InodeId, directories: readonly Directory[]): Promise<void> {
    // First try to delete all the directories in one batch. That succeeds for those without
    // subdirectories, which is most of them.
    await this.#stepAll(parent, directories, false);
    for (const each of directories) {
      if (!this.#exists(parent, each)) continue;
      await this.#emptyOfDirectories(each.child);
      await this.#stepAll(parent, [each], false);
      if (!this.#exists(parent, each)) continue;
      await this.#emptyOfFiles(each.child);
      await this.#stepAll(parent, [each], true);
    }
  }

  async #emptyOfDirectories(directory: InodeId): Promise<void> {
    const { reader, load } = this.#options;
    if (!this.#may(directory, permission.read | permission.execute)) return;
    if (inodeOf(reader, directory)?.loaded === false) {
      try {
        await load(directory, this.#signal);
      } catch (thrown) {
        if (this.#signal.aborted) throw thrown;
        const { message: error } = toWeirError(thrown, "Cannot load a directory");
        await this.step({ directory, names: [], last: false, error });
      }
    }
    const fetch = (after?: string) => directoriesBelow(reader, directory, namesPerPage, after);
    for await (const { directories } of pagesOf(fetch, ({ scanned }) => scanned)) {
      await this.removeDirectories(directory, directories);
    }
  }

  /** Deletes files individually, because a sticky bit may protect some of them. */
  async #emptyOfFiles(directory: InodeId): Promise<void> {
    const all = permission.read | permission.write | permission.execute;
    if (!this.#may(directory, all)) return;
    for await (const page of namePages(this.#options.reader, directory, namesPerPage)) {
      const files = page.filter(({ kind }) => kind !== "directory");
      await this.#stepAll(directory, files, true);
    }
  }

  async #stepAll(directory: InodeId, all: readonly Directory[], last: boolean): Promise<void> {
    for (const part of batchesOf(all, namesPerStep)) {
      if (this.#treeOp.caller !== "superuser") {
        await this.#options.loadAttributes(
          part.map(({ child }) => child),
          this.#signal,
        );
      }
      const names = part.map(({ name }) => name);
      await this.step({ directory, names, last });
    }
  }

  async step(step: Step): Promise<void> {
    const { propose, clock } = this.#options;
    await untilUfsCatchesUp(this.#options, this.#treeOp.root, this.#signal);
    this.#signal.throwIfAborted();
    const { directory, names, last, error } = step;
    const beginMs = clock.monotonicMs();
    const at = { treeOp: this.#id, directory, after: undefined, names, upTo: undefined };
    const command = { kind: "stepTreeOp", ...at, scanned: names.length, last, error } as const;
    await propose([command], this.#signal);
    const tookMs = clock.monotonicMs() - beginMs;
    if (tookMs > 0) await sleepOn(clock, tookMs, this.#signal);
  }

  #exists(parent: InodeId, { name, child }: Directory): boolean {
    return edgeOf(this.#options.reader, parent, name)?.child === child;
  }

  /** Whether the caller has these permissions on the directory. False for mount points. */
  #may(directory: InodeId, access: number): boolean {
    const { reader } = this.#options;
    const inode = inodeOf(reader, directory);
    return inode?.mountPoint === false && may(reader, this.#treeOp.caller, inode, access);
  }
}
