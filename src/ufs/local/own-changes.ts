/**
 * This process's records of its changes to local files with hard links (lib/own-ctimes.ts). All UFS mounts
 * share them. They outlive a task, so a result that an election has lost is reported again by the retry.
 *
 * Invariants
 * 1. The change of a file with one link costs no system call here.
 * 2. At most one name of a file is removed despite an outside ctime, and only while Weir has moved or removed
 *    no other. A link that is left may be the hidden one of a deleted file, which keeps no bytes for long.
 */
import type { BigIntStats } from "node:fs";
import { lstat, symlink, unlink } from "node:fs/promises";
import { isDeepStrictEqual } from "node:util";
import { systemClock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import {
  type CtimeRecord,
  emptyRecord,
  isOwnCtime,
  type LocalVersion,
  localVersionOf,
  mergeRecords,
  ownCtimeOf,
} from "../../lib/own-ctimes.ts";
import type { CtimeCondition } from "../types.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import {
  findEntry,
  fingerprintOf,
  type Found,
  hasLinks,
  hostFileOf,
  hostOf,
  isTouchedSince,
  type Place,
} from "./stat.ts";

/** The masters have the older ones. */
const maxFiles = 50_000;
/** Limits what a result reports besides the files of its task. */
const maxOthers = 1000;
/** The longest tick of the kernel's clock for file times. */
const tickNs = 10_000_000n;
const secondNs = 1_000_000_000n;

interface Entry {
  record: CtimeRecord;
  /** The `outsideNs` that the masters have stored. */
  storedOutsideNs?: bigint;
  /** The name that invariant 2 has let go. */
  exemptName?: string;
}

/** A local file as it is now. `name` is the URI of its UFS and its path. */
interface Present {
  readonly name: string;
  readonly fingerprint: string;
  /** Set if it has several links. */
  readonly hostFile: string | undefined;
}

/** Why a local file has a later ctime than the known one. */
export interface CtimeVerdict {
  /**
   * - `weir`: only recorded changes of Weir's.
   * - `outside`: the masters know that an operation has found another change.
   * - `unrecorded`: an outside change, or one of Weir's that has no record.
   */
  readonly cause: "weir" | "outside" | "unrecorded";
  /** Weir has recorded a change since the known ctime. */
  readonly hasOwnChange: boolean;
}

interface Changed extends Found {
  /** The file's host path after the change, if it is renamed. */
  readonly movedTo?: Buffer | undefined;
  /** The change gives it a further link. */
  readonly getsLink?: boolean;
}

class OwnChanges {
  readonly #unreported = new Set<string>();
  readonly #entries = lru<string, Entry>(maxFiles, (_, file) => this.#unreported.delete(file));
  /** For each file, the end of all its running changes. */
  readonly #running = new Map<string, Promise<unknown>>();

  /** Takes in the records that the masters have stored. */
  adopt(stored: readonly CtimeRecord[]): void {
    for (const record of stored) {
      const entry = this.#merge(record);
      if (record.outsideNs !== undefined) entry.storedOutsideNs = BigInt(record.outsideNs);
    }
  }

  /** Returns the records that the masters may lack, after a task with these files and `stored` records. */
  report(files: readonly string[], stored: readonly CtimeRecord[]): CtimeRecord[] {
    const known = new Map(stored.map((record) => [record.file, record]));
    const wanted = new Set([...files, ...this.#unreported.values().take(maxOthers)]);
    return [...wanted].flatMap((file) => {
      this.#unreported.delete(file);
      const record = this.#entries.get(file)?.record;
      return record === undefined || isDeepStrictEqual(record, known.get(file)) ? [] : record;
    });
  }

  /** Forgets everything, as the end of the process does. */
  clear(): void {
    this.#entries.clear();
    this.#unreported.clear();
  }

  /** Runs a step that changes the ctime of these files, and records it for those with several links. */
  async changing<T>(files: readonly (Changed | undefined)[], step: () => Promise<T>): Promise<T> {
    const linked = files.filter(
      (each): each is Changed => each !== undefined && (each.getsLink ?? hasLinks(each.stat)),
    );
    if (linked.length === 0) return step();
    const startMs = systemClock.monotonicMs();
    const result = step();
    // A step that fails may have changed the ctime too.
    const ended = Promise.allSettled([result]);
    await Promise.all(
      linked.map(async (changed) => {
        const { file } = versionOf(changed.stat);
        const recorded = ended.then(([{ status }]) =>
          this.#record(changed, status === "fulfilled" ? startMs : undefined),
        );
        const all = Promise.allSettled([this.#running.get(file), recorded]);
        this.#running.set(file, all);
        await all;
        if (this.#running.get(file) === all) this.#running.delete(file);
      }),
    );
    return result;
  }

  /** Deletes one of Weir's hidden files, which may be a hard link of a user's. */
  async unlink(place: Place): Promise<void> {
    await this.changing([await findEntry(place)], () => unlink(hostOf(place)));
  }

  /** Call after removing a name of the file. Ends its record if that was the last. */
  unlinked(stat: BigIntStats): void {
    const { file } = versionOf(stat);
    if (!hasLinks(stat) && this.#entries.has(file)) this.#note(file, { isGone: true });
  }

  /** Notes that the file has lost a name, which a worker may have moved just before it crashed. */
  noteLostName(fingerprint: string | undefined): void {
    const file = localVersionOf(fingerprint)?.file;
    if (file !== undefined) this.#note(file, { hasLostName: true });
  }

  /** Notes a ctime that no record explains. */
  noteOutside(fingerprint: string): void {
    const { file, ctimeNs } = localVersionOf(fingerprint)!;
    this.#note(file, { outsideNs: String(ctimeNs) });
  }

  /** Explains the ctime of a file for which `isTouchedSince(known, now.fingerprint)` holds. */
  async examine(
    known: string,
    now: { readonly fingerprint: string; readonly hostFile?: string | undefined },
  ): Promise<CtimeVerdict> {
    const before = localVersionOf(known)!;
    // Another task may have caused that ctime, and is about to record it.
    await this.#running.get(before.file);
    const { record, storedOutsideNs = 0n } = this.#entries.get(before.file) ?? {};
    const isOwn = (ctimeNs: bigint) =>
      ctimeNs <= before.ctimeNs || isOwnCtime(record, before, { ctimeNs, hostFile: now.hostFile });
    const hasOwnChange = ownCtimeOf(record, before) > before.ctimeNs;
    const { ctimeNs } = localVersionOf(now.fingerprint)!;
    if (isOwn(ctimeNs)) return { cause: "weir", hasOwnChange };
    const isStored = storedOutsideNs >= ctimeNs || !isOwn(storedOutsideNs);
    return { cause: isStored ? "outside" : "unrecorded", hasOwnChange };
  }

  /** Returns whether removing or replacing this name could destroy bytes that the version `known` lacks. */
  async mayLoseRewrite(present: Present, known: string, { isExact }: CtimeCondition) {
    const now = present.fingerprint;
    if (isExact !== true || !isTouchedSince(known, now)) return false;
    if ((await this.examine(known, present)).cause === "weir") return false;
    if (present.hostFile === undefined) return true;
    const { file } = localVersionOf(now)!;
    // A running change may be the removal of the other name.
    if (this.#running.has(file)) return true;
    const entry = this.#merge(emptyRecord(file));
    return entry.record.hasLostName || (entry.exemptName ??= present.name) !== present.name;
  }

  /** `startMs` is given if the change has succeeded. */
  async #record(changed: Changed, startMs: number | undefined): Promise<void> {
    const before = versionOf(changed.stat);
    const statAt = async (host: Buffer | undefined) => {
      const stat = host && (await lstat(host, { bigint: true }).catch(() => undefined));
      const now = stat && versionOf(stat);
      return now?.file === before.file ? now : undefined;
    };
    const moved = await statAt(changed.movedTo);
    const stayed = moved === undefined ? await statAt(hostOf(changed)) : undefined;
    const after = moved ?? stayed;
    const toNs = after?.ctimeNs ?? (await nowNs(changed.anchor));
    const lastNs = startMs === undefined ? before.ctimeNs : diskTimeAt(startMs, toNs);
    const span = {
      version: (after ?? before).version,
      fromNs: String(before.ctimeNs),
      toNs: String(toNs),
      lastNs: after === undefined ? String(lastNs) : undefined,
      hostFile: hostFileOf(changed.stat),
    };
    this.#note(before.file, { spans: [span], hasLostName: stayed === undefined });
  }

  #note(file: string, news: Partial<CtimeRecord>): void {
    this.#merge({ ...emptyRecord(file), ...news });
    this.#unreported.add(file);
  }

  #merge(record: CtimeRecord): Entry {
    const old = this.#entries.get(record.file);
    const entry = old === undefined || old.record.isGone ? { record } : old;
    entry.record = mergeRecords(entry.record, record);
    this.#entries.set(record.file, entry);
    return entry;
  }
}

export const ownChanges = new OwnChanges();

/** Returns the argument of `mayLoseRewrite` for a file of the UFS `uri`. */
export function presentOf(uri: string, { path, stat }: Found): Present {
  const hostFile = hasLinks(stat) ? hostFileOf(stat) : undefined;
  return { name: `${uri}/${path}`, fingerprint: fingerprintOf(stat), hostFile };
}

/** Returns the earliest time that a disk may have had at `startMs`, if it has just shown `shownNs`. */
function diskTimeAt(startMs: number, shownNs: bigint): bigint {
  const tookNs = BigInt(Math.ceil(systemClock.monotonicMs() - startMs)) * 1_000_000n;
  // Some file systems keep only whole seconds.
  return shownNs - tookNs - (shownNs % secondNs === 0n ? secondNs : 2n * tickNs);
}

function versionOf(stat: BigIntStats): LocalVersion {
  return localVersionOf(fingerprintOf(stat))!;
}

/**
 * Returns the time on a directory's disk. A descriptor would show the ctime of a file that has lost its
 * name, but NFS puts the removal off until the descriptor is closed.
 */
async function nowNs(directory: Anchor): Promise<bigint> {
  const probe = directory.child(temporaryName());
  try {
    await symlink("probe", probe);
    return (await lstat(probe, { bigint: true }).finally(() => unlink(probe))).ctimeNs;
  } catch {
    // The disk is full. The removal has also stamped the directory, but perhaps a tick earlier.
    const { ctimeNs } = await lstat(Buffer.concat([directory.self, Buffer.from("/.")]), {
      bigint: true,
    });
    const ownNs = BigInt(Math.ceil(systemClock.wallMs()) + 1) * 1_000_000n;
    return ownNs > ctimeNs && ownNs < ctimeNs + tickNs ? ownNs : ctimeNs + tickNs;
  }
}
