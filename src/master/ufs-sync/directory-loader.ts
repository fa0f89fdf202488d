/**
 * Knows the names of stores' directories when they are asked for: loads a directory when somebody asks below it for the
 * first time, and brings it in line with its store when what is known has become too old. Who asks for one directory of a
 * tree mostly goes on to those below, so these are loaded ahead, breadth first, up to a budget.
 *
 * Invariants
 * 1. One run per directory is in flight at a time, however many wait for it; each waits with its own deadline.
 * 2. One walk ahead is in flight at a time; what it loads nobody waits for, and its failures nobody sees.
 * 3. Of a directory with more names than a page, one name is looked up without all the others.
 * 4. A store that cannot be asked keeps nobody from what is known already.
 */
import { toWeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { RecentMap } from "../../lib/collections/recent-map.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import { unlistedMoveOf } from "../state/policies/migrations.ts";
import { edgeOf, firstLinkOf, inodeOf, ufsPathOf } from "../state/core/queries.ts";
import { ChangedNames } from "./changed-names.ts";
import {
  DirectorySync,
  type NameEnd,
  noCounts,
  type SyncCounts,
  type SyncEnd,
} from "./directory-sync.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import { directoriesBelow, namesBelow } from "../reads/listings.ts";
import { abortable } from "../runtime/signals.ts";
import { pageLength, UfsLister, type UfsListerOptions } from "./ufs-lister.ts";

/** What one walk ahead may load: enough to hide the way to the store, little beside what a large tree costs. */
const defaultAhead = { directories: 256, names: 4096 };
/** Directories that a walk ahead loads at once: their pages share log entries. */
const aheadWidth = 8;
/** After a failure a directory is left alone for so long. */
const restMs = 2000;
/** Who makes more names than these in a directory that is not loaded is better served once all are known: it is loaded meanwhile. */
const maxSought = 100;
/** Directories and names of which something is remembered. */
const remembered = 10_000;

const waitingToSync = "Cannot wait for a directory to be brought in line";
const waitingToLoad = "Cannot wait for a directory to be loaded";

/** A directory that is being brought in line. */
interface Flight {
  readonly startedAtMs: number;
  readonly counts: SyncCounts;
  /** Somebody wants all names, not only one. */
  isWhole: boolean;
  /** All names up to this one are known. */
  upTo: string | undefined;
  readonly ended: Promise<SyncEnd>;
  /** Called at each page and at the end. */
  readonly waiting: Set<() => void>;
  isEnded: boolean;
}

export interface DirectoryLoaderOptions extends UfsListerOptions {
  readonly propose: (commands: readonly Command[], signal: AbortSignal) => Promise<CommandResult[]>;
  readonly leaderTerm: LeaderTerm;
  readonly clusterTimeMs: () => number;
  readonly logger: Logger;
  /** How long a reader waits for a directory to be brought in line, before it gets what was known. */
  readonly syncWaitMs: number;
  /** What one walk ahead may load. */
  readonly ahead?: { readonly directories: number; readonly names: number };
}

export class DirectoryLoader {
  readonly changedNames: ChangedNames;
  readonly #options: DirectoryLoaderOptions;
  readonly #sync: DirectorySync;
  readonly #ahead: { readonly directories: number; readonly names: number };
  readonly #flights = new Map<InodeId, Flight>();
  /**
   * Directories with more names than a page that are not loaded, and how far they are known: one name of them is asked for
   * alone, and who wants all goes on from there.
   */
  readonly #large = new RecentMap<InodeId, { readonly startedAtMs: number; readonly upTo: string }>(
    remembered,
  );
  /** Names that were asked for alone, and since when they are known. */
  readonly #asked = new RecentMap<string, number>(remembered);
  /** How many names were to be made in directories that are not loaded. */
  readonly #sought = new RecentMap<InodeId, number>(remembered);
  readonly #askedNow = new Map<string, Promise<void>>();
  /** What was done to directories lately. */
  readonly #done = new RecentMap<InodeId, { startedAtMs: number; counts: SyncCounts }>(remembered);
  /** Directories that could not be brought in line, and until when they are left alone (monotonic). */
  readonly #resting = new RecentMap<InodeId, number>(remembered);
  /** Directories whose running sync has outlasted `syncWaitMs`: later readers do not wait. */
  readonly #overdue = new Set<InodeId>();
  #walking = false;

  constructor(options: DirectoryLoaderOptions) {
    const { reader, propose } = options;
    this.#options = options;
    this.changedNames = new ChangedNames(reader);
    const lister = new UfsLister(options);
    this.#sync = new DirectorySync({ reader, lister, propose, changed: this.changedNames });
    this.#ahead = options.ahead ?? defaultAhead;
  }

  /**
   * Resolves when every name of the directory is known.
   * @throws WeirError what the store answered; `Unavailable` when no worker is there to ask; the reason of `signal`
   */
  async load(directory: InodeId, signal: AbortSignal): Promise<void> {
    while (this.#isUnloaded(directory)) {
      const { ended } = this.#fly(directory, true);
      if ((await abortable(ended, signal, waitingToLoad)) === "gone") return;
    }
    this.#walkFrom(directory);
  }

  /** As `load`; and in a union it is known in which layers the files lie since the directory was last moved. */
  async loadSinceMove(directory: InodeId, signal: AbortSignal): Promise<void> {
    const { reader } = this.#options;
    await this.load(directory, signal);
    const inode = inodeOf(reader, directory);
    const movedAtMs = inode && unlistedMoveOf(reader, inode);
    if (movedAtMs === undefined) return;
    await abortable(this.#runSince(directory, movedAtMs + 1), signal, waitingToSync);
  }

  /**
   * Resolves when some names after `after` are known, or all there are: with the last name up to which they are, or
   * undefined.
   * @throws WeirError as `load`
   */
  async reach(
    directory: InodeId,
    after: string | undefined,
    signal: AbortSignal,
  ): Promise<string | undefined> {
    while (this.#isUnloaded(directory)) {
      const flight = this.#fly(directory, true);
      const { upTo } = flight;
      if (upTo !== undefined && (after === undefined || upTo > after)) {
        const [next] = await namesBelow(this.#options.reader, directory, 1, after);
        if (next !== undefined && next.name <= upTo) return upTo;
      }
      if ((await this.#next(flight, signal)) === "gone") return undefined;
    }
    this.#walkFrom(directory);
    return undefined;
  }

  /**
   * Resolves when it is known whether the directory has the name: mostly with all its names.
   * @throws WeirError as `load`
   */
  async know(directory: InodeId, name: string, signal: AbortSignal): Promise<void> {
    const { reader } = this.#options;
    while (this.#isUnloaded(directory) && edgeOf(reader, directory, name) === undefined) {
      if (this.#large.get(directory) !== undefined) {
        await this.#ask(directory, name, signal);
        return;
      }
      const flight = this.#fly(directory, false);
      if (flight.upTo !== undefined && name <= flight.upTo) return;
      const { startedAtMs, upTo } = flight;
      if (upTo !== undefined) this.#large.set(directory, { startedAtMs, upTo });
      else if ((await this.#next(flight, signal)) === "gone") return;
    }
    this.#walkFrom(directory);
  }

  /**
   * Whether the store certainly does not have a name that is not known here, of a directory that is not loaded. False: it is
   * known by now, or only all names can tell.
   * @throws WeirError as `load`
   */
  async lacks(directory: InodeId, name: string, signal: AbortSignal): Promise<boolean> {
    const isOpen = () =>
      this.#isUnloaded(directory) && edgeOf(this.#options.reader, directory, name) === undefined;
    if (this.#large.get(directory) === undefined) await this.know(directory, name, signal);
    if (!isOpen()) return false;
    const sought = (this.#sought.get(directory) ?? 0) + 1;
    this.#sought.set(directory, sought);
    if (sought > maxSought) this.#fly(directory, true);
    return (await this.#ask(directory, name, signal)) === "known" && isOpen();
  }

  /**
   * Resolves when what is known of the directory, or of the name alone, is not older than `maxAgeMs`, or cannot be made
   * younger in good time.
   */
  async freshen(
    directory: InodeId,
    wanted: { readonly name?: string | undefined; readonly maxAgeMs: number },
    signal: AbortSignal,
  ): Promise<void> {
    const { clock, clusterTimeMs, logger, syncWaitMs } = this.#options;
    const since = clusterTimeMs() - wanted.maxAgeMs;
    const inode = inodeOf(this.#options.reader, directory);
    if (inode?.kind !== "directory" || !inode.loaded || (inode.syncedAtMs ?? -1) >= since) return;
    // The store does not have it yet.
    if (!inode.mountPoint && inode.persistence !== "persisted") return;
    if ((this.#resting.get(directory) ?? 0) > clock.monotonicMs()) return;
    if (this.#overdue.has(directory) || this.#isMoving(directory)) return;
    const { name } = wanted;
    const isAlone = name !== undefined && inode.childCount > pageLength;
    const work = isAlone
      ? this.#askSince(directory, name, since)
      : this.#runSince(directory, since).then(() => undefined);
    const settled = work.catch((thrown: unknown) => {
      if (this.#options.leaderTerm.signal.aborted) return;
      this.#resting.set(directory, clock.monotonicMs() + restMs);
      const { message } = toWeirError(thrown, "Cannot bring a directory in line");
      logger.warn({ directory, error: message }, "a directory is shown as it was known");
    });
    const ended = settled.then(() => true);
    if ((await this.#within(ended, syncWaitMs, signal)) === true) return;
    this.#overdue.add(directory);
    void ended.then(() => this.#overdue.delete(directory));
  }

  /**
   * Syncs one name that is about to be changed, unless that would wait for a directory rename.
   * @throws WeirError as `load`
   */
  async revalidate(
    { parent, name, keepsMissing }: { parent: InodeId; name: string; keepsMissing?: boolean },
    signal: AbortSignal,
  ): Promise<void> {
    if (this.#isMoving(parent)) return;
    const startedAtMs = this.#options.clusterTimeMs();
    const run = { directory: parent, startedAtMs, counts: noCounts(), onPage: () => true };
    await this.#sync.one({ ...run, keepsMissing }, name, signal);
  }

  /** Whether the UFS has yet to follow a rename of the directory, which can take hours. */
  #isMoving(directory: InodeId): boolean {
    const { reader, moveOf } = this.#options;
    const found = inodeOf(reader, directory);
    const path = found && ufsPathOf(reader, found);
    return path !== undefined && moveOf(found!.mountId, path) !== undefined;
  }

  /**
   * Brings the directory in line, unless that was begun at the cluster time `since` or later; what was done so far, and
   * whether that is all, after at most `waitMs`.
   * @throws WeirError as `load`
   */
  async sync(
    directory: InodeId,
    { since, waitMs }: { readonly since: number; readonly waitMs: number },
    signal: AbortSignal,
  ): Promise<{ counts: SyncCounts; isDone: boolean }> {
    const run = this.#runSince(directory, since);
    const counts = await this.#within(run, waitMs, signal);
    if (counts !== undefined) return { counts, isDone: true };
    return { counts: this.#flights.get(directory)?.counts ?? noCounts(), isDone: false };
  }

  /**
   * Brings one name in line.
   * @throws WeirError as `load`
   */
  async syncName(directory: InodeId, name: string, signal: AbortSignal): Promise<SyncCounts> {
    const counts = noCounts();
    await this.#ask(directory, name, signal, counts);
    return counts;
  }

  /** What `work` comes to, or undefined after `waitMs`; it goes on all the same. */
  async #within<T>(work: Promise<T>, waitMs: number, signal: AbortSignal): Promise<T | undefined> {
    const attemptTimeout = new AbortController();
    const cancel = this.#options.clock.after(waitMs, () => attemptTimeout.abort());
    try {
      return await abortable(work, AbortSignal.any([signal, attemptTimeout.signal]), waitingToSync);
    } catch (thrown) {
      if (!attemptTimeout.signal.aborted || signal.aborted) throw thrown;
      return undefined;
    } finally {
      cancel();
    }
  }

  #isUnloaded(directory: InodeId): boolean {
    const inode = inodeOf(this.#options.reader, directory);
    return inode?.kind === "directory" && !inode.loaded;
  }

  /** The run of the directory, begun if need be. */
  #fly(directory: InodeId, isWhole: boolean): Flight {
    const inFlight = this.#flights.get(directory);
    if (inFlight !== undefined) {
      inFlight.isWhole ||= isWhole;
      return inFlight;
    }
    const begun = this.#isUnloaded(directory) ? this.#large.get(directory) : undefined;
    const startedAtMs = begun?.startedAtMs ?? this.#options.clusterTimeMs();
    const counts = noCounts();
    const waiting = new Set<() => void>();
    const wake = () => {
      const all = [...waiting];
      waiting.clear();
      for (const each of all) each();
    };
    const run = this.#sync.run(
      {
        directory,
        startedAtMs,
        counts,
        after: begun?.upTo,
        onPage: (upTo) => {
          flight.upTo = upTo;
          wake();
          return flight.isWhole;
        },
      },
      this.#options.leaderTerm.signal,
    );
    // The next one goes on behind the names that are known.
    const keepPlace = () => {
      const { upTo } = flight;
      if (upTo !== undefined) this.#large.set(directory, { startedAtMs, upTo });
      return upTo !== undefined;
    };
    const ended = run
      .then(
        (end) => {
          if (end !== "partial" || !keepPlace()) this.#done.set(directory, { startedAtMs, counts });
          return end;
        },
        (thrown: unknown) => {
          if (this.#isUnloaded(directory)) keepPlace();
          throw thrown;
        },
      )
      .finally(() => {
        flight.isEnded = true;
        this.#flights.delete(directory);
        wake();
      });
    // Whoever waits sees the failure; when nobody does any more, it is no unhandled one.
    ended.catch(() => undefined);
    const flight: Flight = {
      startedAtMs,
      counts,
      isWhole,
      upTo: begun?.upTo,
      ended,
      waiting,
      isEnded: false,
    };
    this.#flights.set(directory, flight);
    return flight;
  }

  /** Resolves at the next page of a run, or as it ended. @throws WeirError what it failed with */
  async #next(flight: Flight, signal: AbortSignal): Promise<SyncEnd | undefined> {
    const paged = new Promise<void>((resolve) => flight.waiting.add(resolve));
    await abortable(paged, signal, waitingToLoad);
    return flight.isEnded ? flight.ended : undefined;
  }

  /** A whole run that began at `since` (cluster time) or later. */
  async #runSince(directory: InodeId, since: number): Promise<SyncCounts> {
    for (;;) {
      const { reader, leaderTerm } = this.#options;
      const done = this.#done.get(directory);
      if (done !== undefined && done.startedAtMs >= since) return done.counts;
      if ((inodeOf(reader, directory)?.syncedAtMs ?? -1) >= since) return noCounts();
      const flight = this.#fly(directory, true);
      const end = await flight.ended;
      if (end === "gone") {
        const link = firstLinkOf(reader, directory);
        if (link !== undefined) await this.#ask(link.parent, link.name, leaderTerm.signal);
      }
      if (flight.startedAtMs >= since && end !== "partial") return flight.counts;
    }
  }

  async #askSince(directory: InodeId, name: string, since: number): Promise<void> {
    const key = askedKey(directory, name);
    if ((this.#asked.get(key) ?? -1) >= since) return;
    const inFlight = this.#askedNow.get(key);
    if (inFlight !== undefined) await inFlight.catch(() => undefined);
    if ((this.#asked.get(key) ?? -1) >= since) return;
    const { signal } = this.#options.leaderTerm;
    const asking = this.#ask(directory, name, signal).then(() => undefined);
    this.#askedNow.set(key, asking);
    try {
      await asking;
    } finally {
      if (this.#askedNow.get(key) === asking) this.#askedNow.delete(key);
    }
  }

  /** Asks the store for one name alone. */
  async #ask(
    directory: InodeId,
    name: string,
    signal: AbortSignal,
    counts = noCounts(),
  ): Promise<NameEnd> {
    const startedAtMs = this.#options.clusterTimeMs();
    const run = { directory, startedAtMs, counts, onPage: () => true };
    const end = await this.#sync.one(run, name, signal);
    this.#asked.set(askedKey(directory, name), startedAtMs);
    return end;
  }

  #walkFrom(directory: InodeId): void {
    if (this.#walking) return;
    this.#walking = true;
    void this.#walkAhead(directory)
      .catch(() => undefined)
      .finally(() => {
        this.#walking = false;
      });
  }

  /** Level by level, `aheadWidth` directories at a time. */
  async #walkAhead(top: InodeId): Promise<void> {
    const { signal } = this.#options.leaderTerm;
    let { directories, names } = this.#ahead;
    let level = await this.#unloadedBelow(top);
    while (level.length > 0 && directories > 0 && names > 0 && !signal.aborted) {
      const below: InodeId[] = [];
      const lane = async () => {
        for (let next = level.shift(); next !== undefined; next = level.shift()) {
          if (directories === 0 || names <= 0 || signal.aborted) return;
          directories--;
          const flight = this.#fly(next, false);
          await flight.ended.catch(() => undefined);
          names -= flight.counts.names;
          below.push(...(await this.#unloadedBelow(next)));
        }
      };
      await Promise.all(Array.from({ length: aheadWidth }, lane));
      level = below;
    }
  }

  /** Directories among the first names of one. */
  async #unloadedBelow(directory: InodeId): Promise<InodeId[]> {
    const { directories } = await directoriesBelow(this.#options.reader, directory, pageLength);
    return directories
      .filter(({ child }) => this.#isUnloaded(child))
      .slice(0, this.#ahead.directories)
      .map(({ child }) => child);
  }
}

function askedKey(directory: InodeId, name: string): string {
  return `${String(directory)}/${name}`;
}
