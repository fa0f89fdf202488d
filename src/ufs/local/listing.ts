/**
 * The names of local directories in byte order, some at a time. The system gives them in no order, and all of them may be
 * more than fits in memory: so a directory is gone through, and the next names behind a place are kept, a *window*, which
 * serves as many pages as it has.
 *
 * Invariants
 * 1. In memory are the names of a window for each directory that is being gone through, and those of two beside.
 * 2. A window serves only while its directory is as it was when it was gone through: what was there before somebody asked
 *    is in the answer.
 *
 * So a listing goes through a directory of a million names five times, and once more for each change meanwhile.
 */
import { lstat, opendir, unlink } from "node:fs/promises";
import { isExchangePath, temporaryPrefix } from "../../lib/reserved-names.ts";
import type { Anchor } from "./anchor.ts";
import { refuseIfAborted } from "../errors.ts";
import { isReplaced } from "./replaced.ts";

/** Names of a window, about 10 MB. */
const usualWindow = 200_000;
const keptWindows = 16;
/** Names that are sorted at once: it takes some milliseconds, in which the process does nothing else. */
const runLength = 16_384;
/** Names that the system is asked for at once. */
const readLength = 1024;
/** Times of some file systems go by such steps: a second change within one does not show in them. */
const timeStepMs = 1000;
/** A hidden name this old is left from a process that died. */
const abandonedAfterMs = 24 * 3600 * 1000;

/** Names in order. */
interface Names {
  readonly names: readonly string[];
  /** There are none behind these. */
  readonly last: boolean;
}

interface Window extends Names {
  readonly path: string;
  /** Tells states of the directory apart. */
  readonly state: string;
  /** Names up to this one are left out. */
  readonly after: string;
}

export interface Search {
  /** Exclusive; "": from the first name on. */
  readonly after: string;
  readonly limit: number;
  readonly signal?: AbortSignal | undefined;
  /** Called now and then while a directory is gone through. */
  readonly onProgress?: (() => void) | undefined;
  readonly operation: string;
}

export class LocalListing {
  readonly #windowLength: number;
  readonly #nowMs: () => number;
  /** Kept for later pages. The one used last comes last. */
  #windows: Window[] = [];

  constructor({ windowLength = usualWindow, nowMs = Date.now } = {}) {
    this.#windowLength = windowLength;
    this.#nowMs = nowMs;
  }

  /**
   * The next names behind `after`, hidden ones left out: `limit` of them, or fewer if a window ends; none only if they end.
   * @throws the system's error; WeirError for an aborted signal
   */
  async next(path: string, anchor: Anchor, search: Search): Promise<Names> {
    const { after, limit } = search;
    // A first page begins a listing: it shows what is there now, also where a file system tells of changes late.
    if (after === "") this.forget(path);
    const { state, changedMs } = await stateOf(anchor);
    const isSettled = Math.abs(this.#nowMs() - changedMs) >= timeStepMs;
    const found = this.#take(path, state, after) ?? {
      ...{ path, state, after },
      ...(await goThrough(anchor, search, this.#windowLength)),
    };
    const from = firstBehind(found.names, after);
    const names = found.names.slice(from, from + limit);
    const last = found.last && from + names.length === found.names.length;
    if (isSettled && !last) this.#keep(found);
    return { names, last };
  }

  forget(path: string): void {
    this.#windows = this.#windows.filter((each) => each.path !== path);
  }

  #take(path: string, state: string, after: string): Window | undefined {
    // Those of a directory that has changed serve nobody any more.
    this.#windows = this.#windows.filter((each) => each.path !== path || each.state === state);
    const found = this.#windows.find(
      (each) =>
        each.path === path && each.after <= after && (each.last || after < each.names.at(-1)!),
    );
    this.#windows = this.#windows.filter((each) => each !== found);
    return found;
  }

  #keep(window: Window): void {
    this.#windows.push(window);
    let names = this.#windows.reduce((sum, each) => sum + each.names.length, 0);
    while (this.#windows.length > keptWindows || names > 2 * this.#windowLength) {
      names -= this.#windows.shift()!.names.length;
    }
  }
}

async function stateOf(anchor: Anchor): Promise<{ state: string; changedMs: number }> {
  const itself = Buffer.concat([anchor.self, Buffer.from("/.")]);
  const { mtimeNs, ctimeNs, ctimeMs, ino } = await lstat(itself, { bigint: true });
  return { state: `${ino}-${mtimeNs}-${ctimeNs}`, changedMs: Number(ctimeMs) };
}

/** Goes through the whole directory for the first names behind a place. */
async function goThrough(anchor: Anchor, search: Search, limit: number): Promise<Names> {
  const { after, signal, onProgress, operation } = search;
  const first = new FirstNames(limit);
  let read = 0;
  const directory = await opendir(anchor.self, {
    encoding: "latin1",
    bufferSize: readLength,
  });
  for await (const { name } of directory) {
    if (++read % readLength === 0) {
      refuseIfAborted(signal, operation);
      onProgress?.();
    }
    if (name.startsWith(temporaryPrefix)) {
      // Once for each listing is enough.
      if (after === "" && !isExchangePath(name)) await removeAbandoned(anchor.child(name));
    } else if (name > after) first.add(name);
  }
  return first.end();
}

/** The first ones, in order, of names that come in no order. */
class FirstNames {
  readonly #limit: number;
  #sorted: readonly string[] = [];
  #run: string[] = [];
  #isCut = false;

  constructor(limit: number) {
    this.#limit = limit;
  }

  add(name: string): void {
    if (this.#isCut && name > this.#sorted.at(-1)!) return;
    this.#run.push(name);
    if (this.#run.length === runLength) this.#merge();
  }

  end(): Names {
    this.#merge();
    return { names: this.#sorted, last: !this.#isCut };
  }

  #merge(): void {
    // Default order of JavaScript is by code unit, which in latin1 is by byte.
    const run = this.#run.sort();
    const before = this.#sorted;
    const total = before.length + run.length;
    this.#isCut ||= total > this.#limit;
    const merged = new Array<string>(Math.min(total, this.#limit));
    for (let at = 0, i = 0, j = 0; at < merged.length; at++) {
      const isOfRun = i >= before.length || (j < run.length && run[j]! < before[i]!);
      merged[at] = isOfRun ? run[j++]! : before[i++]!;
    }
    this.#sorted = merged;
    this.#run = [];
  }
}

async function removeAbandoned(path: Buffer): Promise<void> {
  try {
    const { mtimeMs, ctimeMs } = await lstat(path);
    // What was replaced has the time of its content; when it was put aside is its change of status.
    const sinceMs = isReplaced(path) ? ctimeMs : mtimeMs;
    if (Date.now() - sinceMs > abandonedAfterMs) await unlink(path);
  } catch {
    // Somebody else's listing took it, or it is not ours to take: it stays hidden.
  }
}

/** The place of the first name behind `after` in sorted names. */
function firstBehind(names: readonly string[], after: string): number {
  let low = 0;
  let high = names.length;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (names[middle]! <= after) low = middle + 1;
    else high = middle;
  }
  return low;
}
