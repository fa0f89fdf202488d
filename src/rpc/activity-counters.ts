/**
 * Counts what each user does with each file, until the next traffic report takes a sample of that. A
 * count costs two map lookups, and memory grows only with the files of one second.
 */
import { sample } from "../lib/collections/sampling.ts";
import { type InodeId, isDataSetId, type MountId } from "../lib/ids.ts";
import type { ActivitySample, Measure } from "./protocol/types/activity.ts";

/** For each measure, user and mount, whose totals therefore stay exact. */
const filesPerReport = 16;

type Count = { -readonly [Key in keyof ActivitySample]: ActivitySample[Key] };

export interface CountedFile {
  readonly inode: InodeId;
  readonly mountId?: MountId | undefined;
}

export class ActivityCounters {
  /** By user, and then by inode id, or by the negated mount id for a data set. */
  readonly #counts: Record<Measure, Map<number | undefined, Map<number, Count>>> = {
    readBytes: new Map(),
    writtenBytes: new Map(),
    missBytes: new Map(),
    fetchRequests: new Map(),
  };

  add(measure: Measure, uid: number | undefined, file: CountedFile, amount: number): void {
    if (amount <= 0) return;
    const files = this.#counts[measure].getOrInsertComputed(uid, newMap);
    const inode = isDataSetId(file.inode) ? undefined : file.inode;
    const key = inode ?? 0 - (file.mountId ?? 0);
    const known = files.get(key);
    if (known === undefined) files.set(key, { measure, uid, mountId: file.mountId, inode, amount });
    else known.amount += amount;
  }

  /** Returns a sample of the counts, and resets them. */
  take(): ActivitySample[] {
    return Object.values(this.#counts).flatMap((users) => {
      const groups = [...users.values()].flatMap((files) => [
        ...Map.groupBy(files.values(), ({ mountId }) => mountId).values(),
      ]);
      users.clear();
      return groups.flatMap((group) => thinned(group, filesPerReport));
    });
  }
}

/** Returns at most `limit` samples with the same total amount. */
export function thinned<T extends { readonly amount: number }>(
  all: readonly T[],
  limit: number,
): T[] {
  return sample(all, limit, ({ amount }) => amount, Math.random()).map(([each, factor]) =>
    factor === 1 ? each : { ...each, amount: each.amount * factor },
  );
}

function newMap(): Map<number, Count> {
  return new Map();
}
