/**
 * How deep directories lie. What a command costs grows with the directories above, whose totals and policies it meets, and
 * what a store is asked for names a path; so both are bounded, by one number: the *depth* of a directory is the length of
 * its path in bytes, where each name counts 8 or more with its slash.
 */
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import { firstLinkOf } from "../core/queries.ts";

/** Directories are made and mounted up to here: 1,024 levels, or fewer with longer names. */
export const maxDepth = 8192;
/** A move may take them so far down: whatever was made at one place can be moved to any other. */
export const maxMovedDepth = 2 * maxDepth;

const fewestBytes = 8;

/** What a name adds to the depth. */
export function depthOfName(name: string): number {
  return Math.max(fewestBytes, name.length + 1);
}

const nowhere = -1;
/** On the way up from a directory every so many are remembered. */
const stride = 16;

/**
 * The depths that were asked for while an entry is applied: its commands are often about the same directories, or about
 * neighbours.
 *
 * Invariant: what is remembered holds for the state as it is. Whoever moves or removes a directory says so.
 */
export class Depths {
  readonly #state: PointReader;
  readonly #known = new Map<InodeId, number>();
  #moves = 0;

  constructor(state: PointReader) {
    this.#state = state;
  }

  /** Undefined: the directory is not reached from the root. */
  of(directory: InodeId): number | undefined {
    const known = this.#known.get(directory) ?? this.#find(directory);
    return known === nowhere ? undefined : known;
  }

  #find(directory: InodeId): number {
    const way: InodeId[] = [];
    const lengths: number[] = [];
    let at = directory;
    let depth = this.#known.get(at);
    while (depth === undefined) {
      const link = firstLinkOf(this.#state, at);
      if (link === undefined) {
        depth = at === rootInodeId ? 0 : nowhere;
        break;
      }
      way.push(at);
      lengths.push(depthOfName(link.name));
      at = link.parent;
      depth = this.#known.get(at);
    }
    for (let i = way.length - 1; i >= 0; i--) {
      if (depth !== nowhere) depth += lengths[i]!;
      if (i % stride === 0) this.#known.set(way[i]!, depth);
    }
    return depth;
  }

  /** A directory got another name, or lost it; whether others lie in it. */
  moved(directory: InodeId, hasDirectories: boolean): void {
    this.#moves++;
    if (hasDirectories) this.#known.clear();
    else this.#known.delete(directory);
  }

  /** What happened so far, for `undo`. */
  mark(): number {
    return this.#moves;
  }

  /** The state is as it was at the mark. */
  undo(mark: number): void {
    if (this.#moves !== mark) this.#known.clear();
  }

  /** Several commands were taken back: ids of directories that they made are given again, to others. */
  forgetPlaces(): void {
    this.#known.clear();
  }
}
