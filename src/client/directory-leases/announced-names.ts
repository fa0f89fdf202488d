/**
 * Lets a lookup share the call that is already resolving its name for a hint (../inodes/announce.ts).
 * A reader of cold files soon catches up with its hints. Its own lookups would then repeat their
 * work at several times the cost, and so keep them from getting ahead again.
 *
 * Invariants
 * 1. A lookup only waits here. Its result comes from the cache or the masters, as always.
 * 2. A call delays only its own user's lookups, and those for `maxSharedWaitMs` in all.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type Actor, uidOf } from "../../rpc/protocol/namespace.ts";
import type { MetadataCache } from "../metadata/cache.ts";
import type { ParentAndName } from "../path-names.ts";

/** A call ends with its slowest path, whose UFS may hang. On a busy cluster, a few seconds are normal. */
export const maxSharedWaitMs = 5000;
/**
 * Nobody waits for a directory in which a call has more files than this. Its one lookup costs little
 * per file, and waiting would hold up the readers of all its other files, even cached ones.
 */
const maxFilesInDirectory = 4;

interface Call {
  readonly caller: Actor;
  readonly parent: InodeId;
  /** The components of each path below `parent`. */
  readonly paths: readonly (readonly string[])[];
  readonly waiters: (() => void)[];
  cancelTimer?: () => void;
}

export class AnnouncedNames {
  readonly #cache: Pick<MetadataCache, "name">;
  readonly #clock: Clock;
  /** Oldest first. */
  readonly #calls = new Set<Call>();

  constructor(cache: Pick<MetadataCache, "name">, clock: Clock) {
    this.#cache = cache;
    this.#clock = clock;
  }

  /** Records that paths below `parent` are being resolved and cached until `resolved` settles. */
  add(caller: Actor, parent: InodeId, paths: readonly string[], resolved: Promise<unknown>): void {
    const call = { caller, parent, paths: paths.map((path) => path.split("/")), waiters: [] };
    this.#calls.add(call);
    const end = () => this.#end(call);
    resolved.then(end, end);
  }

  /** Waits for the call that will cache a name, or returns undefined if there is none. Never rejects. */
  join(caller: Actor, location: ParentAndName): Promise<void> | undefined {
    for (const call of this.#calls) {
      if (uidOf(call.caller) !== uidOf(caller) || !this.#brings(call, location)) continue;
      call.cancelTimer ??= this.#clock.after(maxSharedWaitMs, () => this.#giveUp(caller));
      return new Promise((wake) => call.waiters.push(wake));
    }
    return undefined;
  }

  /** A response has the name of each file and of its directory, but none further up. */
  #brings(call: Call, { parent, name }: ParentAndName): boolean {
    const isAt = (names: readonly string[], index: number) =>
      names.at(index) === name && this.#cachedAt(call.parent, names.slice(0, index)) === parent;
    if (call.paths.some((names) => isAt(names, -1))) return true;
    const files = call.paths.filter((names) => isAt(names, -2)).length;
    return files > 0 && files <= maxFilesInDirectory;
  }

  #cachedAt(start: InodeId, names: readonly string[]): InodeId | undefined {
    let at = start;
    for (const name of names) {
      const child = this.#cache.name(at, name);
      if (typeof child !== "number") return undefined;
      at = child;
    }
    return at;
  }

  /** The user's other calls are probably stuck too, and a reader would wait for each in turn. */
  #giveUp(caller: Actor): void {
    for (const call of this.#calls) if (uidOf(call.caller) === uidOf(caller)) this.#end(call);
  }

  #end(call: Call): void {
    if (!this.#calls.delete(call)) return;
    call.cancelTimer?.();
    for (const wake of call.waiters) wake();
  }
}
