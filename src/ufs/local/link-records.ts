/**
 * Tells Weir's own changes of a local file with several hard links from an outside rewrite that keeps its
 * size and mtime. Both show only in the ctime. The masters may not know that two names are one file, so the
 * operations on them run on any worker in any order, and cannot pass the ctime on. They record it here:
 *
 *   .weir-tmp-links/INODE-BIRTH        "FROM TO EXEMPT": between these ctimes, only Weir has changed the file
 *   .weir-tmp-links/INODE-BIRTH.lock   a change is running, or its worker has crashed
 *   .weir-tmp-links/gap                changes before this entry's ctime may lack a record
 *
 * All three are symbolic links. Those need no data block and no fsync, because a file system journals them in
 * order with the change itself. A sweep deletes the old ones. Without its record, a file counts as rewritten.
 *
 * Invariants
 * 1. A file with one link gets here only if its ctime is not the known one.
 * 2. The lock exists before the change and until its record is written, so no worker sees one without the
 *    other. After a crash, the next worker attributes the minute after the lock's creation to Weir.
 * 3. At most one name of a file is removed despite an outside ctime, and only while Weir has moved or removed
 *    no other. A link that is left may be the hidden one of a deleted file, which keeps no bytes for long.
 */
import { randomBytes } from "node:crypto";
import type { BigIntStats } from "node:fs";
import { lstat, readlink, rename, symlink, unlink } from "node:fs/promises";
import { crc32 } from "node:zlib";
import { sleep, systemClock } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import { ignoring } from "../../lib/os/file-io.ts";
import { linksDirectory } from "../../lib/reserved-names.ts";
import type { CtimeCondition, CtimeVerdict, OperationControl } from "../types.ts";
import { type Anchor, temporaryName } from "./anchor.ts";
import { tryIfPermitted } from "./hidden-writes.ts";
import {
  ctimeOf,
  findEntry,
  fingerprintOf,
  type Found,
  hasLinks,
  hostOf,
  isTouchedSince,
  mayLoseRewrite,
  type Place,
} from "./stat.ts";

/** A lock that stays for this long is a crashed worker's. That is well below the timeout of a UFS call. */
const abandonedAfterMs = 4000;
const pollMs = 2;
/** A change follows its lock within this time, even by the clock of another disk. */
const changeNs = 60_000_000_000n;
const gapName = "gap";
const [anyName, noName] = ["any", "none"];

/** The part of `LocalDirectories` that the records need. */
interface Directories {
  changing<T>(path: string, operation: string, use: (anchor: Anchor) => Promise<T>): Promise<T>;
  make(path: string, operation: string, control: OperationControl): Promise<void>;
}

interface Span {
  readonly from: bigint;
  readonly to: bigint;
  /** The checksum of the path that invariant 3 has let go, or `anyName` or `noName`. */
  readonly exempt: string;
}

export class LinkRecords {
  readonly #directories: Directories;
  /** A change has no record, as on a full disk, and the other workers have yet to learn that. */
  #hasGap = false;

  constructor(directories: Directories) {
    this.#directories = directories;
  }

  /** Runs a step that changes the ctime of these files, and records it for those with several links. */
  changing<T>(files: readonly (Found | undefined)[], step: () => Promise<T>): Promise<T> {
    const linked = files.filter((file): file is Found => file !== undefined && hasLinks(file.stat));
    // All workers take two locks in the same order.
    return [...Map.groupBy(linked, ({ stat }) => idOf(stat))]
      .sort(([one], [other]) => (one < other ? -1 : 1))
      .reduce(
        (inner, [, [file]]) =>
          () =>
            this.#recording(file!, inner),
        step,
      )();
  }

  /** Deletes one of Weir's hidden files, which may be a hard link of a user's. */
  async unlink(place: Place): Promise<void> {
    await this.changing([await findEntry(place)], () => unlink(hostOf(place)));
  }

  /** Returns whether removing or replacing this name could destroy bytes that the version `known` lacks. */
  async mayLoseRewrite(file: Found, known: string, condition: CtimeCondition): Promise<boolean> {
    if (condition.isExact !== true || !isTouchedSince(known, fingerprintOf(file.stat)))
      return false;
    const marks = hasLinks(file.stat);
    return mayLoseRewrite(await this.examine(file, { known, marks }), condition);
  }

  /** See `UnderFileSystem.examineCtime`. */
  async examine(
    file: Found,
    { known, marks }: { readonly known: string; readonly marks: boolean },
  ): Promise<CtimeVerdict> {
    const knownNs = ctimeOf(known);
    const explains = (span: Span | undefined, { ctimeNs }: BigIntStats) =>
      span !== undefined && span.from <= knownNs && ctimeNs <= span.to;
    let verdict: CtimeVerdict = { cause: "unknown", hasOtherName: hasLinks(file.stat) };
    await this.#using(file, async (record) => {
      const own = { cause: "weir", hasOtherName: false } as const;
      if (explains(await record.read(), file.stat)) return void (verdict = own);
      await using unlocking = new AsyncDisposableStack();
      unlocking.use(await this.#lock(record));
      const [stat, span] = [(await record.stat()) ?? file.stat, await record.read()];
      if (explains(span, stat)) return void (verdict = own);
      const next = continued(span, stat);
      if (next.from <= ((await record.gapNs()) ?? -1n)) return;
      const name = String(crc32(file.path));
      const hasOtherName = hasLinks(stat) && [anyName, name].includes(next.exempt);
      const isOutside = span !== undefined && span.from > knownNs;
      if (marks) await record.write(hasOtherName ? { ...next, exempt: name } : next);
      verdict = { cause: isOutside ? "outside" : "unrecorded", hasOtherName };
    });
    return verdict;
  }

  async #recording<T>(file: Found, step: () => Promise<T>): Promise<T> {
    let result: Promise<T> | undefined;
    // A step that fails may have changed the ctime too.
    const run = () => Promise.allSettled([(result ??= step())]);
    const isRecorded = await this.#using(file, async (record) => {
      await using unlocking = new AsyncDisposableStack();
      unlocking.use(await this.#lock(record));
      const earlier = await record.read();
      const span = continued(earlier, (await record.stat()) ?? file.stat);
      // After a crash in the step, the earlier record must not be continued across an outside change.
      if (earlier !== undefined && span !== earlier) await record.write(span);
      await run();
      // This worker has stalled, and another has taken it for dead.
      if (!(await record.holdsLock())) await record.lock();
      const to = (await record.stat())?.ctimeNs;
      await record.write(
        to === undefined ? { ...span, to: await record.nowNs(), exempt: noName } : { ...span, to },
      );
    }).catch((thrown: unknown) => {
      if (result === undefined) throw thrown;
      return false;
    });
    await run();
    if (!isRecorded) this.#hasGap = true;
    return result!;
  }

  async #lock(record: LinkRecord): Promise<AsyncDisposable> {
    if (this.#hasGap) {
      await record.writeGap();
      this.#hasGap = false;
    }
    await record.lock();
    return { [Symbol.asyncDispose]: () => record.unlock() };
  }

  /** Returns false if records cannot be written, because the disk is full or the root is not the worker's. */
  #using(file: Found, use: (record: LinkRecord) => Promise<void>) {
    const operation = `Cannot record a change of "${file.path}"`;
    const directories = this.#directories;
    let isOpen = false;
    const open = () =>
      directories.changing(linksDirectory, operation, (anchor) => {
        isOpen = true;
        return use(new LinkRecord(anchor, file));
      });
    const work = async () => {
      try {
        await open();
      } catch (thrown) {
        if (isOpen || !hasCode(thrown, "NotFound")) throw thrown;
        await directories.make(linksDirectory, operation, {});
        await open();
      }
    };
    return tryIfPermitted(work).catch((thrown: unknown) => {
      // Anybody who may write to the root can put a file under the directory's name.
      if (hasCode(thrown, "NotDirectory", "AlreadyExists", "NotSupported")) return false;
      throw thrown;
    });
  }
}

/** The record and the lock of one file. */
class LinkRecord {
  readonly #directory: Anchor;
  readonly #file: Found;
  readonly #record: Buffer;
  readonly #lock: Buffer;
  /** The lock's content: a ctime from before the change, and a random number. */
  readonly #token: string;

  constructor(directory: Anchor, file: Found) {
    this.#directory = directory;
    this.#file = file;
    this.#record = directory.child(idOf(file.stat));
    this.#lock = directory.child(`${idOf(file.stat)}.lock`);
    this.#token = `${file.stat.ctimeNs} ${randomBytes(8).toString("hex")}`;
  }

  async read(): Promise<Span | undefined> {
    const [, from, to, exempt] = /^(\d+) (\d+) (\w+)$/.exec(await contentOf(this.#record)) ?? [];
    return exempt === undefined ? undefined : { from: BigInt(from!), to: BigInt(to!), exempt };
  }

  write({ from, to, exempt }: Span): Promise<void> {
    return this.#put(this.#record, `${from} ${to} ${exempt}`);
  }

  async gapNs(): Promise<bigint | undefined> {
    return (await lstatIfAny(this.#directory.child(gapName)))?.ctimeNs;
  }

  writeGap(): Promise<void> {
    return this.#put(this.#directory.child(gapName), gapName);
  }

  /** Returns the file's status, unless it has lost this name. */
  async stat(): Promise<BigIntStats | undefined> {
    const stat = (await findEntry(this.#file))?.stat;
    return stat && idOf(stat) === idOf(this.#file.stat) ? stat : undefined;
  }

  /**
   * Returns the time on the file's disk. A descriptor would show the ctime of a file that has lost its
   * name, but NFS puts the removal off until the descriptor is closed.
   */
  async nowNs(): Promise<bigint> {
    const probe = this.#file.anchor.child(temporaryName());
    await symlink("probe", probe);
    return (await lstat(probe, { bigint: true }).finally(() => unlink(probe))).ctimeNs;
  }

  async lock(): Promise<void> {
    const take = () => symlink(this.#token, this.#lock).then(() => true);
    let [holder, sinceMs] = ["", systemClock.monotonicMs()];
    while ((await ignoring(take(), "EEXIST")) === undefined) {
      const [now, nowMs] = [await contentOf(this.#lock), systemClock.monotonicMs()];
      // A server may execute a repeated request twice.
      if (now === this.#token) return;
      if (now !== holder) [holder, sinceMs] = [now, nowMs];
      if (nowMs - sinceMs < abandonedAfterMs) await sleep(pollMs);
      else await this.#endAbandoned(holder);
    }
  }

  /** Records the change that a crashed worker may have made, and removes its lock. */
  async #endAbandoned(token: string): Promise<void> {
    const lock = await lstatIfAny(this.#lock);
    if (lock === undefined) return;
    const { ctimeNs } = (await this.stat()) ?? this.#file.stat;
    const from = (await this.read())?.from ?? BigInt(/^\d+/.exec(token)?.[0] ?? ctimeNs);
    if (ctimeNs <= lock.ctimeNs + changeNs) await this.write({ from, to: ctimeNs, exempt: noName });
    else await this.write({ from: ctimeNs, to: ctimeNs, exempt: noName });
    await this.unlock();
  }

  async holdsLock(): Promise<boolean> {
    return (await contentOf(this.#lock)) === this.#token;
  }

  async unlock(): Promise<void> {
    await ignoring(unlink(this.#lock), "ENOENT");
  }

  async #put(host: Buffer, content: string): Promise<void> {
    const hidden = this.#directory.child(temporaryName());
    await symlink(content, hidden);
    await rename(hidden, host);
  }
}

/** Returns `span` if the file has not changed since, or else a new one that begins at its ctime. */
function continued(span: Span | undefined, { ctimeNs }: BigIntStats): Span {
  if (span !== undefined && ctimeNs <= span.to) return span;
  return { from: ctimeNs, to: ctimeNs, exempt: span?.exempt ?? anyName };
}

/** Omits the device number, which differs between the machines that mount one file system. */
function idOf({ ino, birthtimeNs }: BigIntStats): string {
  return `${ino}-${birthtimeNs}`;
}

async function contentOf(host: Buffer): Promise<string> {
  return (await ignoring(readlink(host), "ENOENT", "EINVAL")) ?? "";
}

function lstatIfAny(host: Buffer): Promise<BigIntStats | undefined> {
  return ignoring(lstat(host, { bigint: true }), "ENOENT");
}
