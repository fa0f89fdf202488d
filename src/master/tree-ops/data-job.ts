/**
 * Runs a data job (load, replicate, free or persist) over a subtree. Reads directory entries ahead,
 * processes files concurrently, and commits progress in name order per directory. A new leader
 * repeats at most the files that were in flight, which is safe because the actions are idempotent.
 * links.ts does the work of symbolic links.
 *
 * Invariants
 * 1. A directory entry is recorded as finished in the Raft log once it and all earlier entries of
 *    its directory are finished. Bytes count as progress as soon as they are processed, even if
 *    their entry is not recorded as finished yet (`ahead`).
 * 2. Memory holds at most `maxAhead` entries, plus one page per open directory.
 */
import { setMaxListeners } from "node:events";
import { type Clock, sleep } from "../../lib/clock.ts";
import { toWeirError } from "../../lib/errors.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import { compileGlob, compileGlobAbove } from "../../lib/glob.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import { type PendingChanges, untilChangesPersisted } from "../../rpc/pending-changes.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { DataJob } from "../../rpc/protocol/types/tree-ops.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { type FilesDone, maxTreeStep } from "../../rpc/protocol/leader-commands.ts";
import type { LeavingLink } from "../../rpc/protocol/links.ts";
import { clusterOf, inodeOf, isDataSetRoot, treeOpOf } from "../state/core/queries.ts";
import { LoadBudget } from "../replication/load-budget.ts";
import { saturatingAdd } from "../state/tree-ops/progress.ts";
import { LinkFollower, type LinkOptions, type ProcessFile, type Selection } from "./links.ts";
import { FileActions, type FileActionsOptions } from "./file-actions.ts";
import {
  directoriesBelow,
  type NameBelow,
  namesBelow,
  openTreeDirectories,
} from "../reads/listings.ts";
import { pathBetween } from "../reads/tree-walk.ts";
import { execute } from "../runtime/leader-loop.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil, Retry } from "../../lib/retry/retry.ts";
import { noFiles, runShareJob, type ShareJob, sumFiles } from "../data-sets/share-job.ts";

const maxAhead = 2000;
const namesPerPage = 500;
const directoriesAtOnce = 64;
/** Interval between progress commits while files are in flight. */
const commitIntervalMs = 100;

export interface DataJobOptions extends FileActionsOptions, LinkOptions {
  /** Counts the queued renames, deletions and attribute changes, and ends their delay. */
  readonly pendingChanges: (inode: InodeId, lastOp: number | undefined) => Promise<PendingChanges>;
  /** Whether all reachable workers have sent a full block report. */
  readonly isInformed: () => boolean;
  /** Called for each failed step that will be retried. */
  readonly onStepFailure?: (id: TreeOpId, thrown: unknown) => void;
  readonly clock: Clock;
}

/** Receives the bytes that were transferred and processed since its last call. */
type OnProgress = (movedBytes: number, settledBytes: number) => void;

type Step = Extract<Command, { kind: "stepTreeOp" }>;

/** A directory entry that the job has listed. `end` is its outcome, once it has been processed. */
interface ScannedEntry {
  readonly name: string;
  /** Bytes of the file, or of a link's targets, that are already processed. */
  settledBytes: number;
  end: FilesDone | undefined;
}

/** A directory being processed, or the job's root if that is a file. */
interface OpenDirectory {
  readonly directory: InodeId;
  /** Name of the last entry recorded as finished in the Raft log. The job resumes after it. */
  after: string | undefined;
  /**
   * Bytes already reported as progress for files that are not yet recorded as finished. Tracked so
   * that they are not counted twice.
   */
  aheadBytes: number;
  /** Bytes transferred since the last commit. */
  movedBytes: number;
  /** True once the subdirectories are queued and only files remain. */
  isFilePhase: boolean;
  /** Entries that have been listed but not yet recorded as finished, in name order. */
  entries: ScannedEntry[];
  isReading: boolean;
  /** True once all entries are read, or reading failed with `error`. */
  isWhole: boolean;
  error: string | undefined;
}

/** Runs or resumes a job until it is complete or `signal` is aborted. Never rejects. */
export async function runDataJob(
  id: TreeOpId,
  signal: AbortSignal,
  options: DataJobOptions,
): Promise<void> {
  const treeOp = treeOpOf(options.reader, id);
  if (treeOp?.work.kind !== "data") return;
  setMaxListeners(0, signal);
  const { root, caller, work, cached = [] } = treeOp;
  const budget = new LoadBudget(options, root, cached);
  await new Run({ id, root, job: work.job, caller, budget }, options, signal).runToCompletion();
}

function selectionOf(pattern: string | undefined): Selection {
  if (pattern === undefined) return { matches: () => true, mayContainMatch: () => true };
  try {
    const matches = compileGlob(pattern, { isOfPaths: true });
    return { matches, mayContainMatch: compileGlobAbove(pattern) };
  } catch {
    // Clients validate the pattern, so this should not happen. Treat an invalid pattern as matching
    // nothing.
    return { matches: () => false, mayContainMatch: () => false };
  }
}

class Run {
  readonly #id: TreeOpId;
  readonly #root: InodeId;
  readonly #params: Pick<ShareJob, "id" | "job" | "caller">;
  readonly #selection: Selection;
  readonly #persists: boolean;
  readonly #actions: FileActions;
  readonly #budget: LoadBudget;
  readonly #links: LinkFollower | undefined;
  readonly #signal: AbortSignal;
  readonly #retry: Retry;
  readonly #options: DataJobOptions;
  readonly #open = new Map<InodeId, OpenDirectory>();
  /** Starts the files that wait for their turn. Those of links come first, and are never discarded. */
  readonly #waiting = { targets: [] as (() => void)[], entries: [] as (() => void)[] };
  #inFlight = 0;
  #committedMs = 0;
  /** True if an entry was scanned or finished since the last check. */
  #hasProgress = false;
  #wake: () => void = () => undefined;

  constructor(
    params: {
      readonly id: TreeOpId;
      readonly root: InodeId;
      readonly job: DataJob;
      readonly caller: Actor;
      readonly budget: LoadBudget;
    },
    options: DataJobOptions,
    signal: AbortSignal,
  ) {
    this.#id = params.id;
    this.#root = params.root;
    this.#params = params;
    this.#budget = params.budget;
    this.#selection = selectionOf(params.job.pattern);
    this.#persists = params.job.what === "persist";
    this.#actions = new FileActions(
      options,
      { ...params, onSlotFreed: () => this.#work() },
      signal,
    );
    const followsLinks = !this.#persists && clusterOf(options.reader)!.version >= 18;
    if (followsLinks)
      this.#links = new LinkFollower(options, { ...params, selection: this.#selection, signal });
    this.#signal = signal;
    this.#options = options;
    this.#retry = new Retry(policies.slow, { clock: options.clock, signal });
    signal.addEventListener("abort", () => this.#wake(), { once: true });
  }

  async runToCompletion(): Promise<void> {
    const { isInformed, clock } = this.#options;
    while (!this.#signal.aborted) {
      try {
        // Wait for all workers' block reports. Until then, existing replicas would seem to be
        // missing.
        await pollUntil(policies.poll, { clock, signal: this.#signal }, isInformed);
        if (!(await this.#read())) return;
        await this.#waitForProgress();
        await this.#commitProgress();
      } catch (thrown) {
        if (this.#signal.aborted) return;
        this.#options.onStepFailure?.(this.#id, thrown);
        await this.#retry.pause();
      }
    }
  }

  /** Starts scanning directories up to the read-ahead limit. Returns false if none is left. */
  async #read(): Promise<boolean> {
    const left = await openTreeDirectories(this.#options.reader, this.#id, directoriesAtOnce);
    for (const { directory, after, isFilePhase = false, aheadBytes = 0 } of left) {
      if (this.#ahead >= maxAhead) break;
      let open = this.#open.get(directory);
      if (open === undefined) {
        open = {
          directory,
          after,
          aheadBytes,
          movedBytes: 0,
          isFilePhase,
          entries: [],
          isReading: false,
          isWhole: false,
          error: undefined,
        };
        this.#open.set(directory, open);
      }
      if (!open.isReading && !open.isWhole) void this.#readNames(open);
    }
    return left.length > 0;
  }

  get #ahead(): number {
    let names = 0;
    for (const { entries } of this.#open.values()) names += entries.length;
    return names;
  }

  async #readNames(open: OpenDirectory): Promise<void> {
    const { reader } = this.#options;
    const { directory } = open;
    open.isReading = true;
    try {
      const inode = inodeOf(reader, directory);
      if (inode?.kind === "file") {
        await this.#actions.refresh([directory]);
        this.#enqueue(open, [{ name: "", child: directory, kind: "file" }], undefined);
      }
      if (inode?.kind !== "directory") {
        open.isWhole = true;
        if (this.#persists && directory === this.#root) open.error = await this.#persistRoot(false);
        return;
      }
      const { matches, mayContainMatch } = this.#selection;
      const above = pathBetween(reader, this.#root, directory);
      if (isDataSetRoot(reader, inode)) {
        const links = this.#links;
        const follow =
          links &&
          ((leaving: readonly LeavingLink[]) =>
            links.followLeaving(directory, leaving, (file) => this.#processTarget(file)));
        const run = { ...this.#params, directory, after: open.after, above, follow };
        await runShareJob(this.#options, run, this.#signal);
        this.#open.delete(directory);
        return;
      }
      if (!inode.loaded) {
        open.error = await this.#loadNames(directory);
        open.isWhole = open.error !== undefined;
      }
      if (!open.isWhole && !open.isFilePhase) {
        await this.#openBelow(open, (name) => mayContainMatch(`${above}${name}`));
      }
      while (!open.isWhole && this.#ahead < maxAhead && !this.#signal.aborted) {
        const after = open.entries.at(-1)?.name ?? open.after;
        const page = await namesBelow(reader, directory, namesPerPage, after);
        // Process each page in its own event loop iteration. Pages of many directories arrive
        // together, and reading all their inodes at once would delay Raft heartbeats. A failover
        // would not help, because the new leader would resume the job and stall in the same way.
        await ownLoopIteration();
        const selected = page.filter(({ name }) => matches(`${above}${name}`));
        const children = selected.map(({ child }) => child);
        await this.#actions.refresh(children);
        // The workers answer for many pages at once.
        await ownLoopIteration();
        const loadedBytes = await this.#actions.loadSmall(children);
        open.movedBytes = saturatingAdd(open.movedBytes, loadedBytes);
        await this.#loadAttributes(selected);
        open.isWhole = page.length < namesPerPage;
        this.#enqueue(open, page, above);
      }
      if (this.#persists && open.isWhole && directory === this.#root) {
        open.error ??= await this.#persistRoot(matches(""));
      }
    } catch (thrown) {
      // A transient error, such as a failed proposal. Restart from the committed position.
      if (!this.#signal.aborted) this.#options.onStepFailure?.(this.#id, thrown);
      await this.#retry.pause();
      this.#open.delete(directory);
    } finally {
      open.isReading = false;
      this.#notifyProgress();
    }
  }

  /**
   * Does what the traversal misses, because it visits only the entries inside directories: persists
   * the root directory if it is selected, and waits for the changes that are queued for the tree.
   * Returns the error message on failure.
   */
  async #persistRoot(isSelected: boolean): Promise<string | undefined> {
    const { pendingChanges, clock } = this.#options;
    try {
      if (isSelected) await this.#actions.settle(this.#root, () => undefined);
      const poll = (lastOp: number | undefined) => pendingChanges(this.#root, lastOp);
      await untilChangesPersisted(poll, "Cannot persist", { clock, signal: this.#signal });
      return undefined;
    } catch (thrown) {
      return toWeirError(thrown, "Cannot persist a directory").message;
    }
  }

  /**
   * Loads the entries' attributes from the UFS. Errors are ignored here, because they are reported
   * per file when each file is processed.
   */
  async #loadAttributes(names: readonly Pick<NameBelow, "child">[]): Promise<void> {
    const inodes = names.map(({ child }) => child);
    await this.#options.loadAttributes(inodes, this.#signal).catch(() => undefined);
  }

  /** Loads a directory from the UFS. Returns the error message if that fails. */
  async #loadNames(directory: InodeId): Promise<string | undefined> {
    try {
      await this.#options.load(directory, this.#signal);
      return undefined;
    } catch (thrown) {
      this.#signal.throwIfAborted();
      return toWeirError(thrown, "Cannot load a directory").message;
    }
  }

  /**
   * Adds a directory's subdirectories to the job before its files are processed, so that work in
   * the subdirectories can start meanwhile.
   */
  async #openBelow(open: OpenDirectory, mayContainMatch: (name: string) => boolean): Promise<void> {
    const { reader } = this.#options;
    const { directory } = open;
    for (;;) {
      const { after } = open;
      const found = await directoriesBelow(reader, directory, maxTreeStep, after);
      const { directories, scanned: upTo } = found;
      const last = upTo === undefined;
      await this.#loadAttributes(directories.filter(({ name }) => mayContainMatch(name)));
      const names = directories.map(({ name }) => name).filter(mayContainMatch);
      if (last && after === undefined && names.length === 0) break;
      const step = { kind: "stepTreeOp", treeOp: this.#id, directory, after, names } as const;
      const rest = { upTo, scanned: 0, last, error: undefined };
      await execute(this.#options, { ...step, ...rest }, "Cannot open directories", this.#signal);
      open.after = upTo;
      if (last) break;
    }
    open.isFilePhase = true;
  }

  /** `above` is the directory's path for the pattern, or undefined if the job's root is a file. */
  #enqueue(open: OpenDirectory, page: readonly NameBelow[], above: string | undefined): void {
    for (const { name, child: inode, kind } of page) {
      const entry: ScannedEntry = { name, settledBytes: 0, end: undefined };
      open.entries.push(entry);
      const onProgress = (movedBytes: number, settledBytes: number) => {
        open.movedBytes = saturatingAdd(open.movedBytes, movedBytes);
        entry.settledBytes = saturatingAdd(entry.settledBytes, settledBytes);
        if (settledBytes > 0) this.#notifyProgress();
      };
      const run = async (work: Promise<FilesDone>) => {
        this.#inFlight++;
        entry.end = await work;
        this.#inFlight--;
        onProgress(entry.end.movedBytes, entry.end.matchedBytes - entry.settledBytes);
        this.#notifyProgress();
      };
      const isSelected = above === undefined || this.#selection.matches(above + name);
      if (kind === "symlink" && this.#links !== undefined) {
        const process: ProcessFile = (file) => this.#processTarget(file, onProgress);
        void run(this.#links.follow(inode, `${above}${name}`, process));
      } else if ((kind === "file" || this.#persists) && isSelected)
        this.#waiting.entries.push(
          () => void run(this.#process(inode, kind === "file", onProgress)),
        );
      else entry.end = noFiles;
    }
    this.#work();
  }

  #work(): void {
    while (this.#actions.hasFreeSlot && !this.#signal.aborted) {
      const start = this.#waiting.targets.shift() ?? this.#waiting.entries.shift();
      if (start === undefined) return;
      start();
    }
  }

  async #processTarget(inode: InodeId, onProgress?: OnProgress): Promise<FilesDone> {
    await this.#actions.refresh([inode]);
    return await new Promise((resolve) => {
      this.#waiting.targets.push(() => resolve(this.#process(inode, true, onProgress)));
      this.#work();
    });
  }

  /**
   * Applies the job's action to an inode. Only regular files count towards the job's progress. The
   * result has the moved bytes unless `onProgress` has got them. Never rejects.
   */
  async #process(inode: InodeId, isFile: boolean, onProgress?: OnProgress): Promise<FilesDone> {
    const sizeNow = () => (isFile ? (inodeOf(this.#options.reader, inode)?.size ?? 0) : 0);
    let [settledBytes, movedBytes] = [0, 0];
    const outcome = await this.#actions
      .settle(inode, ({ bytes, leftBytes }) => {
        const before = settledBytes;
        settledBytes = Math.max(0, sizeNow() - leftBytes);
        if (onProgress === undefined) movedBytes = saturatingAdd(movedBytes, bytes);
        else onProgress(bytes, settledBytes - before);
      })
      .then(
        () => (isFile ? { matched: 1, done: 1 } : {}),
        (thrown: unknown) => {
          const { code, message: detail } = toWeirError(thrown, "Cannot process the file");
          return { matched: 1, failed: 1, failures: [{ inode, code, detail }] };
        },
      );
    const cached = this.#budget.finish(inode);
    return { ...noFiles, ...outcome, matchedBytes: sizeNow(), movedBytes, cached };
  }

  #notifyProgress(): void {
    this.#hasProgress = true;
    this.#wake();
  }

  /** Waits until there is new progress. Spaces out the commits while files are in flight. */
  async #waitForProgress(): Promise<void> {
    if (!this.#hasProgress && !this.#signal.aborted) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    this.#hasProgress = false;
    const restMs = this.#committedMs + commitIntervalMs - this.#options.clock.monotonicMs();
    if (this.#inFlight > 0 && restMs > 0) await sleep(restMs, this.#signal);
  }

  /** Records the job's progress in the Raft log, so that a new leader can resume from there. */
  async #commitProgress(): Promise<void> {
    this.#signal.throwIfAborted();
    const pending = [...this.#open.values()].flatMap((open) => this.#stepsOf(open));
    if (pending.length === 0) return;
    const steps = pending.map(({ step }) => step);
    const results = await this.#options.propose(steps, this.#signal);
    this.#committedMs = this.#options.clock.monotonicMs();
    if (results.some(({ ok }) => !ok)) {
      // Our progress disagrees with the replicated state, for example after a lost response.
      // Discard it and resume from the position recorded there.
      this.#open.clear();
      this.#waiting.entries = [];
      return;
    }
    for (const { open, step } of pending) {
      open.entries.splice(0, step.scanned);
      open.after = step.upTo ?? open.after;
      open.aheadBytes = step.files?.ahead?.is ?? 0;
      open.movedBytes -= step.files?.movedBytes ?? 0;
      if (step.last) this.#open.delete(open.directory);
    }
  }

  /** Builds the `stepTreeOp` commands that record the job's new progress in one directory. */
  #stepsOf(open: OpenDirectory): { readonly open: OpenDirectory; readonly step: Step }[] {
    const { directory, entries, isWhole, isReading, error } = open;
    const unsettled = entries.findIndex(({ end }) => end === undefined);
    const settled = unsettled === -1 ? entries.length : unsettled;
    const isEnd = isWhole && !isReading && unsettled === -1;
    const laterBytes = bytesOf(entries.slice(settled));
    const steps: { readonly open: OpenDirectory; readonly step: Step }[] = [];
    let { after, aheadBytes: was, movedBytes } = open;
    const add = (from: number, to: number, ending: Pick<Step, "last" | "error">) => {
      const part = entries.slice(from, to);
      const sum = sumFiles(part.map(({ end }) => end!));
      // Never reduce the byte count already committed for unfinished files. A previous leader may
      // have processed more of those files than this leader has so far.
      const is = Math.max(was - sum.matchedBytes, to === settled ? laterBytes : 0);
      const matchedBytes = saturatingAdd(sum.matchedBytes, is - was);
      const ahead = { was, is };
      const step: Step = {
        kind: "stepTreeOp",
        treeOp: this.#id,
        directory,
        after,
        names: [],
        ...ending,
        upTo: part.at(-1)?.name,
        scanned: part.length,
        files: { ...sum, matchedBytes, movedBytes, ahead },
      };
      steps.push({ open, step });
      [after, was, movedBytes] = [step.upTo ?? after, is, 0];
    };
    for (let from = 0; from < settled; from += maxTreeStep) {
      const to = Math.min(from + maxTreeStep, settled);
      add(from, to, {
        last: isEnd && error === undefined && to === entries.length,
        error: undefined,
      });
    }
    if (settled === 0 && laterBytes > was) add(0, 0, { last: false, error: undefined });
    // Report a listing error in a command of its own, because the state machine ignores the file
    // counts in a command that carries an error.
    if (isEnd && (error !== undefined || entries.length === 0)) {
      add(settled, settled, { last: true, error });
    }
    return steps;
  }
}

function bytesOf(entries: readonly ScannedEntry[]): number {
  return entries.reduce((sum, { settledBytes }) => saturatingAdd(sum, settledBytes), 0);
}
