/**
 * Runs a restore. A worker lists the tree as it was, a page at a time. This module brings the metastore
 * up to date for the names of each page, and proposes them as steps, which the state machine decides
 * (state/commands/restore/). The copies are write-back operations.
 *
 * Invariant: memory holds two pages, and the queue about `maxPending` copies, whatever the size of the
 * tree and the number of its versions.
 */
import { basename } from "node:path/posix";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, innermostReason } from "../../lib/errors.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil, Retry } from "../../lib/retry/retry.ts";
import { ignoreRefusal, isRefusal } from "../../lib/ufs-failures.ts";
import { type PendingChanges, untilChangesPersisted } from "../../rpc/pending-changes.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import {
  levelOf,
  type MarkerPass,
  type PastRun,
  type RestoreJob,
} from "../../rpc/protocol/types/restores.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { edgeOf, inodeOf, mountOf, mountTargetOf, treeOpOf } from "../state/core/queries.ts";
import { firstCursor, isNewerThan, prefixOfKey } from "../state/tree-ops/restore-progress.ts";
import { conditionalWritesOf, maxRestoredAtOnce } from "../state/writeback/reserved-entries.ts";
import type { UfsObserver } from "../ufs-sync/observer.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** Enough to keep the mount's write-back slots busy. */
const maxPending = 96;
/** Files and directories per log entry. Kept small, because applying them blocks the event loop. */
const entriesPerProposal = 48;
/** More than the depth of any tree, so that returning to a directory does not list it again. */
const rememberedSyncs = 4096;

export interface RestoreOptions extends Pick<LeaderContext, "reader" | "propose" | "clock"> {
  readonly dispatcher: Pick<TaskDispatcher, "run">;
  readonly observer: Pick<UfsObserver, "load" | "syncDirectory" | "syncName" | "loadAttributes">;
  /** Counts the queued operations at and below a path in `inode`, and ends their delay. */
  readonly pendingChanges: (
    inode: InodeId,
    lastOp: number | undefined,
    path: string,
  ) => Promise<PendingChanges>;
  /** Called for each failed step that will be retried. */
  readonly onStepFailure: (id: TreeOpId, thrown: unknown) => void;
}

/** Runs or resumes a restore until it has ended or `signal` is aborted. Never rejects. */
export async function runRestore(
  id: TreeOpId,
  signal: AbortSignal,
  options: RestoreOptions,
): Promise<void> {
  const retry = new Retry(policies.slow, { clock: options.clock, signal });
  while (!signal.aborted) {
    const treeOp = treeOpOf(options.reader, id);
    if (treeOp?.state !== "running" || treeOp.work.kind !== "restore") return;
    const pass = new Pass({ id, root: treeOp.root, job: treeOp.work.job }, signal, options);
    try {
      await (treeOp.openDirectories > 0 ? pass.run() : pass.untilPending(0));
    } catch (thrown) {
      if (signal.aborted) return;
      options.onStepFailure(id, thrown);
      await retry.pause();
    }
  }
}

type Step = Pick<CommandOf<"stepRestore">, "run" | "error">;

/** One walk over the old keys, from the saved position on. */
class Pass {
  readonly #id: TreeOpId;
  readonly #root: InodeId;
  readonly #job: RestoreJob;
  readonly #signal: AbortSignal;
  readonly #options: RestoreOptions;
  readonly #markers: MarkerPass | undefined;
  readonly #synced = lru<string, true>(rememberedSyncs);
  #after: string | undefined;

  constructor(
    { id, root, job }: { id: TreeOpId; root: InodeId; job: RestoreJob },
    signal: AbortSignal,
    options: RestoreOptions,
  ) {
    [this.#id, this.#root, this.#job] = [id, root, job];
    this.#signal = signal;
    this.#options = options;
    const { after, level, patterns } = treeOpOf(options.reader, id)!.restoreCursor ?? firstCursor;
    this.#after = after;
    this.#markers = level === undefined ? undefined : { level, patterns };
  }

  async run(): Promise<void> {
    await this.#untilWrittenBack();
    for (let next = this.#list(this.#after); ;) {
      const page = await next;
      if ("error" in page) return this.#propose([{ run: undefined, error: page.error }]);
      if (page.after !== undefined) next = this.#list(page.after);
      // It may fail before it is awaited.
      next.catch(() => undefined);
      await (this.#markers ? this.#restoreMarkers(page.runs) : this.#restore(page.runs));
      if (page.after === undefined) break;
    }
    await this.untilPending(0);
    await this.#propose([{ run: undefined, error: undefined }]);
  }

  /** Waits until at most `count` of the job's copies are queued, and other jobs leave room for more. */
  async untilPending(count: number): Promise<void> {
    const { reader, clock } = this.#options;
    const hasRoom = () => count === 0 || conditionalWritesOf(reader).length < maxRestoredAtOnce / 2;
    const isReady = () => (treeOpOf(reader, this.#id)?.pendingFiles ?? 0) <= count && hasRoom();
    await pollUntil(policies.localPoll, { clock, signal: this.#signal }, isReady);
    this.#signal.throwIfAborted();
  }

  /**
   * A user undoes an `rm -r` or an overwrite seconds after it, while that still waits for write-back.
   * Steps would skip those names. They do skip the ones whose write-back keeps failing.
   */
  async #untilWrittenBack(): Promise<void> {
    const { pendingChanges, clock } = this.#options;
    const { to, below } = this.#job;
    const poll = (lastOp: number | undefined) => pendingChanges(this.#root, lastOp, to ?? below);
    const waiting = untilChangesPersisted(poll, "Cannot restore", { clock, signal: this.#signal });
    await waiting.catch((thrown: unknown) => {
      if (!hasCode(thrown, "DeadlineExceeded")) throw thrown;
    });
  }

  /** Returns a page, or the error that ends the job. An outage is thrown, and so retried. */
  async #list(after: string | undefined) {
    const { reader, dispatcher } = this.#options;
    const root = inodeOf(reader, this.#root);
    const mount = root && mountOf(reader, root.mountId);
    if (mount === undefined) return { runs: [], after: undefined };
    const { source: path, asOfMs } = this.#job;
    const task = { mount: mountTargetOf(mount), path, asOfMs, after, markers: this.#markers };
    const result = await dispatcher.run(
      { kind: "listPast", ...task },
      { urgent: false },
      this.#signal,
    );
    if (result.kind === "pastListed") return result;
    const error = failureOf(result, "Cannot list old versions");
    if (!isRefusal(error) && error.code !== "NotFound" && error.code !== "NotDirectory")
      throw error;
    return { error: { code: error.code, detail: innermostReason(error.message) } };
  }

  async #restore(runs: readonly PastRun[]): Promise<void> {
    let [steps, entries] = [[] as Step[], 0];
    for (const [index, run] of runs.entries()) {
      await this.#observe(run);
      steps.push({ run, error: undefined });
      entries += Math.max(1, run.files.length);
      if (entries < entriesPerProposal && index < runs.length - 1) continue;
      await this.untilPending(maxPending);
      await this.#propose(steps);
      [steps, entries] = [[], 0];
    }
  }

  /** A reader of `_delta_log` takes a missing number for damage, so a tree's markers go one by one. */
  async #restoreMarkers(runs: readonly PastRun[]): Promise<void> {
    const treeOf = (key: string) => prefixOfKey(key, this.#markers!.level);
    for (const { directories, files } of runs) {
      for (const file of files) {
        const run = { directories, files: [file], upTo: file.key };
        const follows = this.#after !== undefined && treeOf(this.#after) === treeOf(file.key);
        await this.#observe(run);
        await this.untilPending(follows ? 0 : maxPending);
        await this.#propose([{ run, error: undefined }]);
      }
    }
  }

  async #propose(steps: readonly Step[]): Promise<void> {
    const commands = steps.map((step) => {
      const at = { treeOp: this.#id, level: this.#markers?.level, after: this.#after };
      this.#after = step.run?.upTo;
      return { kind: "stepRestore", ...at, ...step } as const;
    });
    for (const result of await this.#options.propose(commands, this.#signal))
      unwrap(result, "Cannot continue a restore");
  }

  /** Loads what the bucket has now at the names of a run. Another program may have done the damage. */
  async #observe({ directories, files }: PastRun): Promise<void> {
    const { source, below, from, to } = this.#job;
    const [top, typed] = [levelOf(source), levelOf(below)];
    const names = directories.map(({ name }) => name);
    const fileNames = files.map(({ entry }) => entry.name);
    const oldPath = names.slice(top - typed + 1);
    if (to === undefined) return this.#walk(this.#root, oldPath, { typed, fileNames });
    await this.#walk(from, oldPath, { typed: Infinity, fileNames: [] });
    // If the target of a single file is a directory, the file goes into it.
    if (names.length === top)
      return this.#walk(this.#root, [to], { typed: 2, fileNames: [basename(source)] });
    return this.#walk(this.#root, [to, ...names.slice(top + 1)], { typed: 1, fileNames });
  }

  /** Follows `path` as far as it exists. The first `typed` names are looked up, and the rest listed. */
  async #walk(
    start: InodeId,
    path: readonly string[],
    { typed, fileNames }: { readonly typed: number; readonly fileNames: readonly string[] },
  ): Promise<void> {
    const { reader, observer } = this.#options;
    let directory = start;
    for (const [depth, names] of [...path.map((name) => [name]), fileNames].entries()) {
      const isWhole = depth >= typed && this.#markers === undefined;
      for (const name of names) await this.#sync(directory, isWhole ? undefined : name);
      const children = names.flatMap((name) => edgeOf(reader, directory, name)?.child ?? []);
      await observer.loadAttributes(children, this.#signal).catch(ignoreRefusal);
      const child = children[0] && inodeOf(reader, children[0]);
      if (child?.kind !== "directory" || child.mountPoint) return;
      directory = child.id;
    }
  }

  async #sync(id: InodeId, name: string | undefined): Promise<void> {
    const { reader, observer } = this.#options;
    const directory = inodeOf(reader, id);
    const key = `${id}/${name ?? ""}`;
    if (directory === undefined || isNewerThan(this.#job, directory) || this.#synced.get(key))
      return;
    const syncing =
      name !== undefined
        ? observer.syncName(id, name, this.#signal)
        : directory.loaded
          ? observer.syncDirectory(id, this.#signal)
          : observer.load(id, this.#signal);
    // A copy is conditional, so a name that Weir cannot look up is at worst skipped.
    await syncing.catch(ignoreRefusal);
    this.#synced.set(key, true);
  }
}
