/**
 * Records the mtime of an object that Weir had to write without one, because its metadata is full
 * or can only be copied as a whole. Such an object shows its time of writing, like one that another
 * program has written again with the same bytes. A hidden object, the time note, tells them apart.
 *
 * Invariants
 * 1. A time note applies only to the object with the time of writing that it names. That time is
 *    taken from a listing, which on some servers is more precise than a HEAD response.
 * 2. Without its note, an object counts as another program's, so losing a note loses no data.
 * 3. A leftover note is harmless, and the sweeper deletes it.
 */
import { undefinedOn } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { TimeTest, UfsTimestamp } from "../types.ts";
import { noteKey, timestampOf } from "./keys.ts";
import { hasTime, type ObjectHead } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

const namePrefix = `${temporaryPrefix}time-`;
const [writtenName, timesName] = ["weir-written", "weir-times"];
/** Each copy of a copy adds a time. The oldest and the newest ones are kept. */
const maxTimes = 8;

export interface Written {
  readonly mtime: UfsTimestamp;
  /** For a copy, the key of the original. */
  readonly source?: string;
  /** The time of writing, if the server has reported it. */
  readonly at?: Date | undefined;
}

/** Records the mtime that the object which was just written at `key` stands for. */
export async function noteTime(
  store: ObjectStore,
  key: string,
  { mtime, source, at }: Written,
  operation: string,
): Promise<void> {
  const note = timeNoteKey(store, key);
  if (note === undefined) return;
  const [written, inherited] = await Promise.all([
    listedTime(store, key, operation),
    source === undefined ? [] : notedTimes(store, source, operation),
  ]);
  // Another program may already have replaced the object.
  if (written === undefined || timestampOf(written).sec > timestampOf(at ?? written).sec) return;
  const [first, ...later] = [...inherited, mtime].map(({ sec, nsec }) => `${sec}.${nsec}`);
  const times = [first, ...later.slice(1 - maxTimes)].join(" ");
  await store.putEmpty(
    note,
    { [writtenName]: written.toISOString(), [timesName]: times },
    operation,
  );
}

/** Returns the mtimes that the object at `key` stands for, oldest first. */
export async function notedTimes(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<UfsTimestamp[]> {
  const at = timeNoteKey(store, key);
  if (at === undefined) return [];
  const note = (await store.head(at, operation).catch(undefinedOn("NameTooLong")))?.Metadata;
  if (note?.[writtenName] === undefined) return [];
  if (note[writtenName] !== (await listedTime(store, key, operation))?.toISOString()) return [];
  const times = (note[timesName] ?? "").matchAll(/(-?\d{1,15})\.(\d{1,9})/g);
  return Array.from(times, ([, sec, nsec]) => ({ sec: Number(sec), nsec: Number(nsec) }));
}

/** Like `hasTime`, but consults the time note of an object that fails the test. */
export async function standsForTime(
  store: ObjectStore,
  { key, head }: ObjectHead,
  isExpected: TimeTest | undefined,
  operation: string,
): Promise<boolean> {
  if (isExpected === undefined || hasTime(head, isExpected)) return true;
  return (await notedTimes(store, key, operation)).some((mtime) => isExpected({ mtime }));
}

/** If `key`, without the notes' directory, is that of a time note, returns its object's key. */
export function timedKeyOf(key: string): string | undefined {
  const at = key.lastIndexOf("/") + 1;
  if (!key.startsWith(namePrefix, at)) return undefined;
  return key.slice(0, at) + key.slice(at + namePrefix.length);
}

function timeNoteKey({ root }: ObjectStore, key: string): string | undefined {
  const at = key.lastIndexOf("/") + 1;
  if (at === key.length) return undefined;
  return noteKey(root, key.slice(0, at) + namePrefix + key.slice(at));
}

async function listedTime(store: ObjectStore, key: string, operation: string) {
  const [first] = (await store.list({ prefix: key, limit: 1 }, operation)).keys;
  return first?.key === key ? first.modified : undefined;
}
