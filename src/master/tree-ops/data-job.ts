/**
 * Goes on with one job on the bytes of files below a directory: reads names ahead, has files worked on side by side, and
 * proposes what came of them, in the order of the names of each directory. So where it stands is in the state, and a leader
 * that follows does again what was in flight at most, which does no harm.
 *
 * Invariants
 * 1. A name is told when it and all before it in its directory are settled; bytes count as soon as they are where they belong,
 *    those of names that are told later as well (`ahead`).
 * 2. At most `maxAhead` names, and a page for each open directory, are in memory.
 */
import { setMaxListeners } from "node:events";
import { type Clock, sleep } from "../../lib/clock.ts";
import { toWeirError } from "../../lib/errors.ts";
import { compileGlob, compileGlobAbove } from "../../lib/glob.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Caller, DataJob } from "../../rpc/protocol/namespace.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { type FilesDone, maxFailures, maxTreeStep } from "../../rpc/protocol/leader-commands.ts";
import { inodeOf, treeOpOf } from "../state/core/queries.ts";
import type { LoadAttributes } from "../ufs-sync/attribute-loader.ts";
import { FileBytes, type FileBytesOptions } from "./file-actions.ts";
import {
  directoriesBelow,
  type NameBelow,
  namesBelow,
  openTreeDirectories,
} from "../reads/listings.ts";
import { pathBetween } from "../reads/relative-path.ts";

const maxAhead = 2000;
const namesPerPage = 500;
const directoriesAtOnce = 64;
/** From one proposal to the next, while files are in flight. */
const tellMs = 100;
const failurePauseMs = 1000;
const informedLookMs = 100;

export interface DataJobOptions extends FileBytesOptions {
  /** Loads the names of a directory from its store. */
  readonly load: (directory: InodeId, signal: AbortSignal) => Promise<void>;
  readonly loadAttributes: LoadAttributes;
  /** Whether all workers that answer have told what they hold. */
  readonly isInformed: () => boolean;
  readonly clock: Clock;
  readonly logger: Logger;
}

type Step = Extract<Command, { kind: "stepTreeOp" }>;

type End =
  | { readonly kind: "passed" }
  | { readonly kind: "done" }
  | { readonly kind: "failed"; readonly code: string; readonly detail: string };

/** A name that was read; without an end it waits or is worked on. */
interface Looked {
  readonly name: string;
  readonly inode: InodeId;
  /** That need nothing more. */
  settledBytes: number;
  end: End | undefined;
}

/** A directory that is in flight; a file stands for itself. */
interface Open {
  readonly directory: InodeId;
  /** Where it stands in the state. */
  after: string | undefined;
  /** Of what is behind `after`, as the state has it. */
  aheadBytes: number;
  /** Not told yet. */
  movedBytes: number;
  /** The directories in it are open. */
  isOfFiles: boolean;
  /** Read and not told, in order. */
  looked: Looked[];
  isReading: boolean;
  /** All names are read, or no more can be: `error` says why. */
  isWhole: boolean;
  error: string | undefined;
}

/** Goes on with a job: resolves when nothing is left to do, or the signal is aborted; never rejects. */
export async function runDataJob(
  id: TreeOpId,
  signal: AbortSignal,
  options: DataJobOptions,
): Promise<void> {
  const treeOp = treeOpOf(options.reader, id);
  if (treeOp?.work.kind !== "data") return;
  setMaxListeners(0, signal);
  const { root, caller, work } = treeOp;
  await new Run({ id, root, job: work.job, caller }, options, signal).toTheEnd();
}

/** Which paths below its root a job is about, and below which directories they may be. */
interface Selection {
  readonly fits: (path: string) => boolean;
  readonly leadsOn: (directory: string) => boolean;
}

function selectionOf(pattern: string | undefined): Selection {
  if (pattern === undefined) return { fits: () => true, leadsOn: () => true };
  try {
    const fits = compileGlob(pattern, { isOfPaths: true });
    return { fits, leadsOn: compileGlobAbove(pattern) };
  } catch {
    // Clients look at it before they ask: nothing fits what is none.
    return { fits: () => false, leadsOn: () => false };
  }
}

class Run {
  readonly #id: TreeOpId;
  readonly #root: InodeId;
  readonly #selection: Selection;
  readonly #bytes: FileBytes;
  readonly #signal: AbortSignal;
  readonly #options: DataJobOptions;
  readonly #open = new Map<InodeId, Open>();
  #waiting: { readonly open: Open; readonly looked: Looked }[] = [];
  #inFlight = 0;
  #toldMs = 0;
  /** Something was read or settled since it was looked for. */
  #isNews = false;
  #wake: () => void = () => undefined;

  constructor(
    params: {
      readonly id: TreeOpId;
      readonly root: InodeId;
      readonly job: DataJob;
      readonly caller: Caller | undefined;
    },
    options: DataJobOptions,
    signal: AbortSignal,
  ) {
    this.#id = params.id;
    this.#root = params.root;
    this.#selection = selectionOf(params.job.pattern);
    this.#bytes = new FileBytes(options, { ...params, onSpace: () => this.#work() }, signal);
    this.#signal = signal;
    this.#options = options;
    signal.addEventListener("abort", () => this.#wake(), { once: true });
  }

  async toTheEnd(): Promise<void> {
    const { isInformed, logger } = this.#options;
    while (!this.#signal.aborted) {
      try {
        // Before that copies seem to be missing, or not to be there.
        while (!isInformed()) await sleep(informedLookMs, this.#signal);
        if (!(await this.#read())) return;
        await this.#news();
        await this.#tell();
      } catch (thrown) {
        if (this.#signal.aborted) return;
        const { message } = toWeirError(thrown, "Cannot go on with a job on files");
        logger.warn({ treeOp: this.#id, error: message }, "a job on files waits");
        await sleep(failurePauseMs, this.#signal).catch(() => undefined);
      }
    }
  }

  /** Begins to read names where there is room; false when no directory is left. */
  async #read(): Promise<boolean> {
    const left = await openTreeDirectories(this.#options.reader, this.#id, directoriesAtOnce);
    for (const { directory, after, isOfFiles = false, aheadBytes = 0 } of left) {
      if (this.#ahead >= maxAhead) break;
      let open = this.#open.get(directory);
      if (open === undefined) {
        open = {
          ...{ directory, after, aheadBytes, movedBytes: 0, isOfFiles, looked: [] },
          ...{ isReading: false, isWhole: false, error: undefined },
        };
        this.#open.set(directory, open);
      }
      if (!open.isReading && !open.isWhole) void this.#readNames(open);
    }
    return left.length > 0;
  }

  get #ahead(): number {
    let names = 0;
    for (const { looked } of this.#open.values()) names += looked.length;
    return names;
  }

  async #readNames(open: Open): Promise<void> {
    const { reader } = this.#options;
    const { directory } = open;
    open.isReading = true;
    try {
      const inode = inodeOf(reader, directory);
      if (inode?.kind === "file") {
        this.#look(open, [{ name: "", child: directory, kind: "file" }], () => true);
      }
      if (inode?.kind !== "directory") {
        open.isWhole = true;
        return;
      }
      const { fits, leadsOn } = this.#selection;
      const above = pathBetween(reader, this.#root, directory);
      if (!inode.loaded) {
        open.error = await this.#loadNames(directory);
        open.isWhole = open.error !== undefined;
      }
      if (!open.isWhole && !open.isOfFiles) {
        await this.#openBelow(open, (name) => leadsOn(`${above}${name}`));
      }
      while (!open.isWhole && this.#ahead < maxAhead && !this.#signal.aborted) {
        const after = open.looked.at(-1)?.name ?? open.after;
        const page = await namesBelow(reader, directory, namesPerPage, after);
        await this.#loadAttributes(page.filter(({ name }) => fits(`${above}${name}`)));
        open.isWhole = page.length < namesPerPage;
        this.#look(open, page, (name) => fits(`${above}${name}`));
      }
    } catch {
      // Nothing is wrong with the directory, as when a proposal fails: it is begun anew where it stands.
      await sleep(failurePauseMs, this.#signal).catch(() => undefined);
      this.#open.delete(directory);
    } finally {
      open.isReading = false;
      this.#tellNews();
    }
  }

  /** If the UFS fails, so do the files that need it, each with its own error. */
  async #loadAttributes(names: readonly Pick<NameBelow, "child">[]): Promise<void> {
    const inodes = names.map(({ child }) => child);
    await this.#options.loadAttributes(inodes, this.#signal).catch(() => undefined);
  }

  /** Answers why the store does not tell them. */
  async #loadNames(directory: InodeId): Promise<string | undefined> {
    try {
      await this.#options.load(directory, this.#signal);
      return undefined;
    } catch (thrown) {
      this.#signal.throwIfAborted();
      return toWeirError(thrown, "Cannot load a directory").message;
    }
  }

  /** Opens the directories in one before its files have their turn, since those may take long. */
  async #openBelow(open: Open, leadsOn: (name: string) => boolean): Promise<void> {
    const { reader, propose } = this.#options;
    const { directory } = open;
    for (;;) {
      const { after } = open;
      const found = await directoriesBelow(reader, directory, maxTreeStep, after);
      const { directories, scanned: upTo } = found;
      const last = upTo === undefined;
      await this.#loadAttributes(directories.filter(({ name }) => leadsOn(name)));
      const names = directories.map(({ name }) => name).filter(leadsOn);
      if (last && after === undefined && names.length === 0) break;
      const step = { kind: "stepTreeOp", treeOp: this.#id, directory, after, names } as const;
      const rest = { upTo, scanned: 0, last, error: undefined };
      const [result] = await propose([{ ...step, ...rest }], this.#signal);
      unwrap(result!, "Cannot open directories");
      open.after = upTo;
      if (last) break;
    }
    open.isOfFiles = true;
  }

  #look(open: Open, page: readonly NameBelow[], fits: (name: string) => boolean): void {
    for (const { name, child: inode, kind } of page) {
      const looked: Looked = { name, inode, settledBytes: 0, end: undefined };
      open.looked.push(looked);
      if (kind !== "file" || !fits(name)) looked.end = { kind: "passed" };
      else this.#waiting.push({ open, looked });
    }
    this.#work();
  }

  #work(): void {
    while (this.#bytes.hasSpace && !this.#signal.aborted) {
      const next = this.#waiting.shift();
      if (next === undefined) return;
      this.#inFlight++;
      const { open, looked } = next;
      const { inode } = looked;
      void this.#bytes
        .settle(inode, ({ bytes, leftBytes }) => {
          open.movedBytes += bytes;
          const { size = 0 } = inodeOf(this.#options.reader, inode) ?? {};
          looked.settledBytes = Math.max(0, size - leftBytes);
          if (leftBytes > 0) this.#tellNews();
        })
        .then(
          (): End => ({ kind: "done" }),
          (thrown: unknown): End => {
            const { code, message: detail } = toWeirError(thrown, "Cannot do it");
            return { kind: "failed", code, detail };
          },
        )
        .then((end) => {
          this.#inFlight--;
          looked.end = end;
          looked.settledBytes = inodeOf(this.#options.reader, inode)?.size ?? 0;
          this.#tellNews();
        });
    }
  }

  #tellNews(): void {
    this.#isNews = true;
    this.#wake();
  }

  /** Resolves when there may be something to tell; while files are in flight, some of them together. */
  async #news(): Promise<void> {
    if (!this.#isNews && !this.#signal.aborted) {
      await new Promise<void>((resolve) => {
        this.#wake = resolve;
      });
    }
    this.#isNews = false;
    const restMs = this.#toldMs + tellMs - this.#options.clock.monotonicMs();
    if (this.#inFlight > 0 && restMs > 0) await sleep(restMs, this.#signal);
  }

  /** Proposes what is settled. */
  async #tell(): Promise<void> {
    this.#signal.throwIfAborted();
    const told = [...this.#open.values()].flatMap((open) => this.#stepsOf(open));
    if (told.length === 0) return;
    const steps = told.map(({ step }) => step);
    const results = await this.#options.propose(steps, this.#signal);
    this.#toldMs = this.#options.clock.monotonicMs();
    if (results.some(({ ok }) => !ok)) {
      // It stands elsewhere than we know, as when an answer was lost: all is read anew.
      this.#open.clear();
      this.#waiting = [];
      return;
    }
    for (const { open, step } of told) {
      open.looked.splice(0, step.scanned);
      open.after = step.upTo ?? open.after;
      open.aheadBytes = step.files?.ahead?.is ?? 0;
      open.movedBytes -= step.files?.movedBytes ?? 0;
      if (step.last) this.#open.delete(open.directory);
    }
  }

  /** What can be told of a directory, in parts that a command takes. */
  #stepsOf(open: Open): { readonly open: Open; readonly step: Step }[] {
    const { directory, looked, isWhole, isReading, error } = open;
    const unsettled = looked.findIndex(({ end }) => end === undefined);
    const settled = unsettled === -1 ? looked.length : unsettled;
    const isEnd = isWhole && !isReading && unsettled === -1;
    const laterBytes = bytesOf(looked.slice(settled));
    const steps: { readonly open: Open; readonly step: Step }[] = [];
    let { after, aheadBytes: was, movedBytes } = open;
    const add = (from: number, to: number, of: Pick<Step, "last" | "error">) => {
      const part = looked.slice(from, to);
      const sum = sumOf(part);
      // A leader of before may have told of more than has had its turn here.
      const is = Math.max(was - sum.matchedBytes, to === settled ? laterBytes : 0);
      const matchedBytes = sum.matchedBytes + is - was;
      const ahead = { was, is };
      const step: Step = {
        ...{ kind: "stepTreeOp", treeOp: this.#id, directory, after, names: [], ...of },
        ...{ upTo: part.at(-1)?.name, scanned: part.length },
        files: { ...sum, matchedBytes, movedBytes, ahead },
      };
      steps.push({ open, step });
      [after, was, movedBytes] = [step.upTo ?? after, is, 0];
    };
    for (let from = 0; from < settled; from += maxTreeStep) {
      const to = Math.min(from + maxTreeStep, settled);
      add(from, to, {
        last: isEnd && error === undefined && to === looked.length,
        error: undefined,
      });
    }
    if (settled === 0 && laterBytes > was) add(0, 0, { last: false, error: undefined });
    // Of what could not be read the end has a step of its own: nothing else of that one counts.
    if (isEnd && (error !== undefined || looked.length === 0)) {
      add(settled, settled, { last: true, error });
    }
    return steps;
  }
}

function bytesOf(looked: readonly Looked[]): number {
  return looked.reduce((sum, { settledBytes }) => sum + settledBytes, 0);
}

/** Without what was moved. */
function sumOf(part: readonly Looked[]): Omit<FilesDone, "movedBytes"> {
  const sum = { matched: 0, done: 0, failed: 0 };
  const failures: FilesDone["failures"][number][] = [];
  for (const { inode, end } of part) {
    if (end?.kind !== "done" && end?.kind !== "failed") continue;
    sum.matched++;
    if (end.kind === "done") {
      sum.done++;
      continue;
    }
    sum.failed++;
    const { code, detail } = end;
    if (failures.length < maxFailures) failures.push({ inode, code, detail });
  }
  return { ...sum, matchedBytes: bytesOf(part), failures };
}
