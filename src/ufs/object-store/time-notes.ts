/**
 * Records the mtime of an object that Weir had to write without one, because its metadata is full
 * or can only be copied as a whole. Such an object shows its time of writing, like one that another
 * program has written again with the same bytes. A hidden object, the time note, tells them apart.
 *
 * Invariants
 * 1. A time note applies only to the object whose signature it has (own-writes.ts).
 * 2. Without its note, an object counts as another program's, so losing a note loses no data.
 * 3. A leftover note is harmless, and the sweeper deletes it.
 */
import { undefinedOn } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import type { StoredTime, TimeTest } from "../types.ts";
import { decodeTime, encodeTime, noteKey } from "./keys.ts";
import { inspect, isResultOf, type Receipt, signatureOf } from "./own-writes.ts";
import type { ObjectProperties } from "./properties.ts";
import { hasTime, type ObjectHead } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

const namePrefix = `${temporaryPrefix}time-`;
const [writtenName, timesName] = ["weir-written", "weir-times"];
/** Each copy of a copy adds a time. The oldest and the newest ones are kept. */
const maxTimes = 8;

export interface Written extends Receipt {
  readonly time: StoredTime;
  readonly properties: ObjectProperties;
  /** For a copy, the key of the original. */
  readonly source?: string;
}

/** Records the mtime that the object which was just written at `key` stands for. */
export async function noteTime(
  store: ObjectStore,
  key: string,
  { time, source, ...write }: Written,
  operation: string,
): Promise<void> {
  const note = timeNoteKey(store, key);
  if (note === undefined) return;
  const [written, inherited] = await Promise.all([
    inspect(store, key, operation),
    source === undefined ? [] : notedTimes(store, source, operation),
  ]);
  // Another program may already have replaced the object.
  if (written === undefined || !isResultOf(written, write)) return;
  const [first, ...later] = [...inherited, time].map(encodeTime);
  const times = [first, ...later.slice(1 - maxTimes)].join(" ");
  await store.putEmpty(
    note,
    { [writtenName]: signatureOf(written), [timesName]: times },
    operation,
  );
}

/** Returns the mtimes that the object at `key` stands for, oldest first. */
export async function notedTimes(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<StoredTime[]> {
  const at = timeNoteKey(store, key);
  if (at === undefined) return [];
  const note = (await store.head(at, operation).catch(undefinedOn("NameTooLong")))?.Metadata;
  if (note?.[writtenName] === undefined) return [];
  const found = await inspect(store, key, operation);
  if (found === undefined || note[writtenName] !== signatureOf(found)) return [];
  return (note[timesName] ?? "").split(" ").flatMap((text) => decodeTime(text) ?? []);
}

/** Like `hasTime`, but consults the time note of an object that fails the test. */
export async function standsForTime(
  store: ObjectStore,
  { key, head }: ObjectHead,
  isExpected: TimeTest | undefined,
  operation: string,
): Promise<boolean> {
  if (isExpected === undefined || hasTime(head, isExpected)) return true;
  return (await notedTimes(store, key, operation)).some(isExpected);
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
