/**
 * This process's records of its changes to local files (lib/own-ctimes.ts). All UFS mounts share them. They
 * outlive a task, so the retry after an election can explain the ctime that the first attempt has left.
 *
 * Invariant: if a file has one link and its task succeeds, the masters get no record. The result has the ctime.
 */
import type { BigIntStats } from "node:fs";
import { lstat, symlink, unlink } from "node:fs/promises";
import { isDeepStrictEqual } from "node:util";
import { systemClock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { currentBootId } from "../../lib/os/boot-id.ts";
import {
  type CtimeRecord,
  isOwnCtime,
  type LocalVersion,
  localVersionOf,
  mergeRecords,
} from "../../lib/own-ctimes.ts";
import type { UfsStat } from "../entries.ts";
import type { CtimeCondition } from "../types.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import {
  contentPart,
  findEntry,
  fingerprintOf,
  type Found,
  hasLinks,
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

interface Entry {
  readonly record: CtimeRecord;
  /** The masters keep this record, because the file has had other hard links or a failed task. */
  readonly isShared: boolean;
}

interface Changed extends Found {
  /** The file's host path after the change, if it is renamed. */
  readonly movedTo?: Buffer | undefined;
  /** The change gives it a further link. */
  readonly getsLink?: boolean;
  /** It keeps a visible name. A file with one link that does not needs a record only if the change fails. */
  readonly isKept?: boolean;
}

class OwnChanges {
  readonly #unreported = new Set<string>();
  readonly #entries = lru<string, Entry>(maxFiles, (_, file) => this.#unreported.delete(file));
  /** For each file, the end of all its running changes. */
  readonly #running = new Map<string, Promise<unknown>>();
  #bootId: Promise<number> | undefined;

  /** Takes in the records that the masters have stored. */
  adopt(stored: readonly CtimeRecord[]): void {
    for (const record of stored) this.#merge(record, true);
  }

  /** Returns the records that the masters may lack, after a task with these files and `stored` records. */
  report(
    files: readonly string[],
    stored: readonly CtimeRecord[],
    { hasFailed = false } = {},
  ): CtimeRecord[] {
    const known = new Map(stored.map((record) => [record.file, record]));
    const wanted = new Set([...files, ...this.#unreported.values().take(maxOthers)]);
    return [...wanted].flatMap((file) => {
      this.#unreported.delete(file);
      const entry = this.#entries.get(file);
      if (entry === undefined || !(entry.isShared || hasFailed)) return [];
      return isDeepStrictEqual(entry.record, known.get(file)) ? [] : entry.record;
    });
  }

  /** Forgets everything, as the end of the process does. */
  clear(): void {
    this.#entries.clear();
    this.#unreported.clear();
  }

  /** Runs a step that changes the ctime of these files, and records it. */
  async changing<T>(files: readonly (Changed | undefined)[], step: () => Promise<T>): Promise<T> {
    const result = step();
    const isDone = result.then(
      () => true,
      () => false,
    );
    const record = async (changed: Changed) => {
      if (!isLinked(changed)) {
        // A step that fails may have changed the ctime too, by a hidden link.
        if (!(await isDone) || changed.isKept === true) await this.#record(changed);
        return;
      }
      const { file } = versionOf(changed.stat);
      const recorded = isDone.then(() => this.#record(changed));
      const all = Promise.allSettled([this.#running.get(file), recorded]);
      this.#running.set(file, all);
      await all;
      if (this.#running.get(file) === all) this.#running.delete(file);
    };
    await Promise.all(files.flatMap((each) => (each?.stat.isFile() === true ? record(each) : [])));
    return result;
  }

  /** Records a change of a file's attributes, whose caller has both statuses at hand. */
  async changed(before: BigIntStats, after: BigIntStats): Promise<void> {
    if (before.isFile()) await this.#addSpan(before, versionOf(after), hasLinks(before));
  }

  /** Deletes one of Weir's hidden files, which may be a hard link of a user's. */
  async unlink(place: Place): Promise<void> {
    await this.changing([await findEntry(place)], () => unlink(hostOf(place)));
  }

  /** Call after removing a name of the file. Ends its record if that was the last. */
  unlinked(stat: BigIntStats): void {
    const { file } = versionOf(stat);
    if (hasLinks(stat) || !this.#entries.has(file)) return;
    this.#note({ file, spans: [], isGone: true }, false);
  }

  /** Returns false if the file differs from `known` in a later ctime alone, which no record explains. */
  async explains(known: string, now: Pick<UfsStat, "fingerprint" | "device">): Promise<boolean> {
    if (!isTouchedSince(known, now.fingerprint)) return true;
    const before = localVersionOf(known)!;
    // Another task may have caused that ctime, and is about to record it.
    await this.#running.get(before.file);
    const { ctimeNs } = localVersionOf(now.fingerprint)!;
    const device = await this.#deviceOf(now.device);
    return isOwnCtime(this.#entries.get(before.file)?.record, before, { ctimeNs, device });
  }

  /** Returns a file's fingerprint with the earliest ctime from which Weir's changes alone have led to its own. */
  async rewind({ fingerprint, device }: Pick<UfsStat, "fingerprint" | "device">): Promise<string> {
    const version = localVersionOf(fingerprint);
    const record = version && this.#entries.get(version.file)?.record;
    if (version === undefined || record === undefined) return fingerprint;
    const now = { ctimeNs: version.ctimeNs, device: await this.#deviceOf(device) };
    const earliest = record.spans
      .map(({ fromNs }) => BigInt(fromNs))
      .find((ctimeNs) => ctimeNs < now.ctimeNs && isOwnCtime(record, { ...version, ctimeNs }, now));
    return earliest === undefined ? fingerprint : `${contentPart(fingerprint)}-${earliest}`;
  }

  /** Returns whether a file that is expected to be the version `known` meets a `CtimeCondition`. */
  async meets({ isExact }: CtimeCondition, known: string, stat: BigIntStats): Promise<boolean> {
    if (isExact !== true) return true;
    return this.explains(known, { fingerprint: fingerprintOf(stat), device: Number(stat.dev) });
  }

  async #record(changed: Changed): Promise<void> {
    const before = versionOf(changed.stat);
    const statAt = async (host: Buffer | undefined) => {
      const stat = host && (await lstat(host, { bigint: true }).catch(() => undefined));
      const now = stat && versionOf(stat);
      return now?.file === before.file ? now : undefined;
    };
    const found = (await statAt(changed.movedTo)) ?? (await statAt(hostOf(changed)));
    if (found === undefined && !isLinked(changed)) return;
    const after = found ?? { ...before, ctimeNs: await nowNs(changed.anchor) };
    await this.#addSpan(changed.stat, after, isLinked(changed));
  }

  async #addSpan(before: BigIntStats, after: LocalVersion, isShared: boolean): Promise<void> {
    const { file, version, ctimeNs } = after;
    if (ctimeNs <= before.ctimeNs) return;
    const device = await this.#deviceOf(Number(before.dev));
    const span = { version, fromNs: String(before.ctimeNs), toNs: String(ctimeNs), device };
    this.#note({ file, spans: [span], isGone: false }, isShared);
  }

  async #deviceOf(device: number | undefined): Promise<string> {
    return `${await (this.#bootId ??= currentBootId())}-${device}`;
  }

  #note(news: CtimeRecord, isShared: boolean): void {
    if (this.#merge(news, isShared).isShared) this.#unreported.add(news.file);
  }

  #merge(news: CtimeRecord, isShared: boolean): Entry {
    const old = this.#entries.get(news.file);
    const entry = {
      record: mergeRecords(old?.record, news),
      isShared: isShared || (old?.isShared === true && !old.record.isGone),
    };
    this.#entries.set(news.file, entry);
    return entry;
  }
}

export const ownChanges = new OwnChanges();

function isLinked({ getsLink, stat }: Changed): boolean {
  return getsLink ?? hasLinks(stat);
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
