/**
 * Lists local directories in byte order, page by page. The OS returns names unordered, and they may
 * not fit in memory. Each scan therefore keeps only a *window*, the first names after the cursor,
 * which then serves several pages.
 *
 * Invariants
 * 1. Memory holds one window per running scan, plus at most two windows' worth of cached names.
 * 2. A window is used only while its directory is unchanged, so a page includes every entry that
 *    existed before the request.
 *
 * Listing a million names takes five scans, plus one for each concurrent change.
 */
import { lstat } from "node:fs/promises";
import { bisect } from "../../lib/collections/sorted-ids.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { type Anchor, namesIn } from "./anchor.ts";
import { refuseIfAborted } from "../errors.ts";
import type { ListOptions } from "../entries.ts";

/** Maximum number of names that one directory scan keeps in memory (about 10 MB). */
const defaultWindowLength = 200_000;
const maxCachedWindows = 16;
/** Number of names sorted at once, which blocks the event loop for a few milliseconds. */
const runLength = 16_384;
/** Number of names requested from the OS at once. */
const readLength = 1024;
/**
 * Coarsest expected timestamp resolution. Listings of a directory modified more recently than this
 * are not cached, because a further change might leave its timestamps the same.
 */
const timeStepMs = 1000;

/** A consecutive part of a directory's names, in sorted order. */
interface Names {
  readonly names: readonly string[];
  /** True if no more names follow. */
  readonly last: boolean;
}

interface Window extends Names {
  readonly path: string;
  /** Version of the directory, derived from its inode number and timestamps. */
  readonly state: string;
  /** The listing cursor at which this scan started. All names in the window sort after it. */
  readonly after: string;
}

export interface Search extends ListOptions {
  /** Exclusive lower bound; "" starts at the first name. */
  readonly after: string;
  readonly operation: string;
}

export class LocalListing {
  readonly #windowLength: number;
  readonly #nowMs: () => number;
  /** Results of earlier directory scans, cached for later pages, least recently used first. */
  #windows: Window[] = [];

  constructor({ windowLength = defaultWindowLength, nowMs = Date.now } = {}) {
    this.#windowLength = windowLength;
    this.#nowMs = nowMs;
  }

  /**
   * Returns up to `limit` visible names after `after`. The result is empty only at the end.
   * @throws a system error, or WeirError if the signal aborts
   */
  async next(path: string, anchor: Anchor, search: Search): Promise<Names> {
    const { after, limit } = search;
    // Never serve a first page from the cache. The cache is validated by the directory's
    // timestamps, which some file systems update late.
    if (after === "") this.forget(path);
    const { state, changedMs } = await stateOf(anchor);
    const isSettled = Math.abs(this.#nowMs() - changedMs) >= timeStepMs;
    const found = this.#take(path, state, after) ?? {
      path,
      state,
      after,
      ...(await scan(anchor, search, this.#windowLength)),
    };
    const from = bisect(found.names.length, (at) => found.names[at]! <= after);
    const names = found.names.slice(from, from + limit);
    const last = found.last && from + names.length === found.names.length;
    if (isSettled && !last) this.#keep(found);
    return { names, last };
  }

  forget(path: string): void {
    this.#windows = this.#windows.filter((each) => each.path !== path);
  }

  #take(path: string, state: string, after: string): Window | undefined {
    // Discard the cached names of this directory if it has changed since they were read.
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
    while (this.#windows.length > maxCachedWindows || names > 2 * this.#windowLength) {
      names -= this.#windows.shift()!.names.length;
    }
  }
}

async function stateOf(anchor: Anchor): Promise<{ state: string; changedMs: number }> {
  const itself = Buffer.concat([anchor.self, Buffer.from("/.")]);
  const { mtimeNs, ctimeNs, ctimeMs, ino } = await lstat(itself, { bigint: true });
  return { state: `${ino}-${mtimeNs}-${ctimeNs}`, changedMs: Number(ctimeMs) };
}

/** Scans the whole directory for the first `limit` names after the cursor. */
async function scan(anchor: Anchor, search: Search, limit: number): Promise<Names> {
  const { after, signal, onProgress, operation } = search;
  const first = new FirstNames(limit);
  let read = 0;
  for await (const name of namesIn(anchor, readLength)) {
    if (++read % readLength === 0) {
      refuseIfAborted(signal, operation);
      onProgress?.();
    }
    if (name > after && !name.startsWith(temporaryPrefix)) first.add(name);
  }
  return first.end();
}

/** Collects the smallest `limit` names of an unordered stream, in sorted order. */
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
    // JavaScript sorts by code unit, which is byte order for latin1.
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
