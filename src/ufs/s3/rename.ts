/**
 * Moving objects within a bucket, which can only copy and delete: an object is at both places in between, and asking again goes
 * on where it stopped, without copying again what is at the target as it is. A copy with another etag is known by the former one
 * too (previous-fingerprints.ts).
 *
 * Readers look for what is below a directory at its source until its move is over: nothing is taken away there before all has
 * been copied. What others put there meanwhile is moved with the rest.
 */
import { hasCode } from "../../lib/errors.ts";
import { areSameBytes, conflictError, needExpected } from "../conditions.ts";
import { needPermit } from "../errors.ts";
import { inParallel } from "../in-parallel.ts";
import {
  fingerprintOf,
  isTelling,
  listedPrintOf,
  type ListedObject,
  printOf,
} from "./responses.ts";
import { type Bucket, isCopy, pageLimit } from "./bucket.ts";
import {
  dropNotesBelow,
  formerOf,
  hasNotesBelow,
  keep,
  noteFormer,
  type Seen,
} from "./previous-fingerprints.ts";
import { below, noteKey, replacedKey } from "./keys.ts";
import type { Conditional, Going, Move } from "../types.ts";

interface Way {
  readonly source: string;
  readonly target: string;
}

/** `aside`: the key where what is replaced must stay. `wasThere`: false when nothing lies at the source (any more). */
export async function renameObject(
  bucket: Bucket,
  { source, target, aside }: Way & { readonly aside: string | undefined },
  going: Move & Going,
  operation: string,
): Promise<{ aside: boolean; wasThere: boolean }> {
  const replaced = replacedKey(source);
  const [head, present, kept] = await Promise.all([
    bucket.head(source, operation),
    bucket.head(target, operation),
    replaced === undefined ? undefined : bucket.head(replaced, operation),
  ]);
  needExpected(going.source, head && printOf(head), operation);
  needExpected(going.expected, present && printOf(present), operation);
  const liesAside = async () =>
    aside !== undefined && (await bucket.head(aside, operation)) !== undefined;
  const keptAt = replacedKey(target);
  if (kept !== undefined && keptAt !== undefined) {
    needPermit(going, operation);
    await bucket.copy(replaced!, keptAt, kept, operation);
    await bucket.delete(replaced!, operation);
  }
  if (head !== undefined) {
    // After a crash the target may be the source's copy already, with any etag: then what it replaced was put aside.
    const mayBeCopy = present?.ContentLength === head.ContentLength;
    if (aside !== undefined && present !== undefined && !(mayBeCopy && (await liesAside()))) {
      await keep(bucket, { key: target, head: present }, aside, going, operation);
    }
    const noted = await formerOf(bucket, { key: source, head }, operation);
    let now: string | undefined = printOf(head);
    if (
      present === undefined ||
      !isCopy(present, head) ||
      !(await bucket.properties.areEqual(
        { key: source, head },
        { key: target, head: present },
        operation,
      ))
    ) {
      const properties = await bucket.properties.afterRename(
        { key: source, head },
        { key: target, head: present, properties: going.replacedProperties },
        operation,
      );
      needPermit(going, operation);
      now = await bucket.copy(source, target, head, operation, properties, going);
    }
    await noteFormer(bucket, target, { former: [...noted, printOf(head)], now }, going, operation);
    await bucket.deleteUnchanged(source, printOf(head), going, operation);
    if (noted.length > 0) await bucket.delete(noteKey(bucket.root, source)!, operation);
  }
  return { aside: await liesAside(), wasThere: head !== undefined };
}

/** Moves all that lies below a key; false when nothing does (any more). */
export async function renameBelow(
  bucket: Bucket,
  way: Way,
  going: Conditional,
  operation: string,
): Promise<boolean> {
  if (!(await bucket.hasBelow(way.source, operation))) return false;
  const hasNotes = await hasNotesBelow(bucket, way.source, operation);
  const move = new MoveBelow(bucket, { ...way, hasNotes }, going, operation);
  await move.pass({ takes: false });
  do await move.pass({ takes: true });
  while (await bucket.hasBelow(way.source, operation));
  if (hasNotes) await dropNotesBelow(bucket, way.source, going, operation);
  return true;
}

interface WayBelow extends Way {
  /** Whether any object at the source is known by former fingerprints. */
  readonly hasNotes: boolean;
}

class MoveBelow {
  readonly #bucket: Bucket;
  readonly #way: WayBelow;
  readonly #going: Conditional;
  readonly #operation: string;
  /** Fingerprints of what was copied, by key, where the copy has another one. */
  readonly #changed = new Map<string, string>();
  /** Fingerprints of the copies made by this attempt, by source key: these may be replaced. */
  readonly #copies = new Map<string, string | undefined>();

  constructor(bucket: Bucket, way: WayBelow, going: Conditional, operation: string) {
    this.#bucket = bucket;
    this.#way = way;
    this.#going = going;
    this.#operation = operation;
  }

  /** Copies what is not at the target as it is; what is there already is deleted at the source if `takes`. */
  async pass({ takes }: { readonly takes: boolean }): Promise<void> {
    const [bucket, going, operation] = [this.#bucket, this.#going, this.#operation];
    const { source, target } = this.#way;
    let startAfter: string | undefined;
    for await (const page of bucket.pagesBelow(source, operation)) {
      needPermit(going, operation);
      const range = { prefix: below(target), startAfter, limit: pageLimit };
      const { keys, token } = await bucket.list(range, operation);
      const present = new Map(keys.map(({ key, etag }) => [key, fingerprintOf(etag)]));
      const isCopied = (of: ListedObject) => {
        const { key, size, etag } = of;
        if (this.#changed.get(key) === listedPrintOf(of)) return true;
        // All that is to know of an empty object may be in its metadata, as of a directory.
        if (!takes || size === 0 || !isTelling(etag)) return false;
        return present.get(this.#targetOf(key)) === fingerprintOf(etag);
      };
      if (takes) await this.#deleteCopied(page.filter(isCopied));
      const others = page.filter((each) => !isCopied(each));
      await inParallel(others, async ({ key }) => {
        const mayBeThere = token !== undefined || present.has(this.#targetOf(key));
        await this.#move(key, { mayBeThere, takes });
      });
      startAfter = this.#targetOf(page.at(-1)!.key);
    }
  }

  /** An object that has changed since it was listed stays for the next pass. */
  async #deleteCopied(objects: readonly ListedObject[]): Promise<void> {
    const known = objects.map((each) => ({ key: each.key, fingerprint: listedPrintOf(each) }));
    const refusals = await this.#bucket.deleteMany(known, this.#going, this.#operation);
    const refusal = refusals.find(({ error }) => !hasCode(error, "Stale", "NotFound"));
    if (refusal !== undefined) throw refusal.error;
  }

  /** Refuses to replace anything but a copy of the source. @throws WeirError `Conflict` */
  async #needReplaceable(source: Seen, target: Seen): Promise<void> {
    if (this.#copies.get(source.key) === printOf(target.head)) return;
    const isSame =
      source.head.ContentLength === target.head.ContentLength &&
      (await areSameBytes(this.#read(source), this.#read(target)));
    if (!isSame) throw conflictError(this.#operation);
  }

  async *#read({ key, head }: Seen): AsyncIterable<Uint8Array> {
    const range = { offset: 0, length: head.ContentLength ?? 0, fingerprint: printOf(head) };
    if (range.length > 0) yield* (await this.#bucket.get(key, range))?.chunks ?? [];
  }

  async #move(key: string, { mayBeThere, takes }: { mayBeThere: boolean; takes: boolean }) {
    const [bucket, going, operation] = [this.#bucket, this.#going, this.#operation];
    const target = this.#targetOf(key);
    const [head, present] = await Promise.all([
      bucket.head(key, operation),
      mayBeThere ? bucket.head(target, operation) : undefined,
    ]);
    if (head === undefined) return;
    // An earlier attempt may have ended between the copy and its tags.
    const isThere =
      present !== undefined &&
      isCopy(present, head) &&
      (takes ||
        (await bucket.properties.areEqual(
          { key, head },
          { key: target, head: present },
          operation,
        )));
    const print = printOf(head);
    const noted = this.#way.hasNotes ? await formerOf(bucket, { key, head }, operation) : [];
    const note = (now: string | undefined) =>
      noteFormer(bucket, target, { former: [...noted, print], now }, going, operation);
    if (isThere) {
      // An earlier attempt may have ended between the copy and its note.
      await note(print);
      if (!takes) return;
      needPermit(going, operation);
      await bucket.delete(key, operation, print);
      return;
    }
    let { expected } = going;
    if (expected === null && present !== undefined) {
      await this.#needReplaceable({ key, head }, { key: target, head: present });
      expected = printOf(present);
    }
    needPermit(going, operation);
    try {
      const now = await bucket.copy(key, target, head, operation, undefined, {
        ...going,
        expected,
      });
      this.#copies.set(key, now);
      await note(now);
      if (now !== print || !isTelling(head.ETag)) this.#changed.set(key, print);
    } catch (thrown) {
      // Others replaced or removed it since it was looked at: the next pass sees what is there.
      if (!hasCode(thrown, "Stale", "NotFound")) throw thrown;
    }
  }

  #targetOf(key: string): string {
    return this.#way.target + key.slice(this.#way.source.length);
  }
}
