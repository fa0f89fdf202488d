/**
 * Checks a history in which the metadata may go back in time. A write is *current* if it was
 * acknowledged, and every rewind since went to a state that was saved while it was current.
 *
 * 1. A read returns bytes that were written to its path, or fails. It returns a part of them only
 *    if their write may have been cut short.
 * 2. A read returns nothing older than a write that has been current ever since it returned.
 * 3. Once a mistake is repaired, the newest write of each file is readable if it is current.
 * 4. Current or not, the newest write of each file stays on some disk, unless the operator erased
 *    it by hand, or discarded it while it was not current.
 */
import { type Timed, type Violation } from "../history.ts";
import { keyOf } from "./content.ts";
import type { Append, Input, MistakesOperation, Read, Write } from "./operations.ts";

type Of<Kind extends Input["kind"]> = MistakesOperation<Extract<Input, { kind: Kind }>>;
type Written = MistakesOperation<Write | Append>;
type Found = Violation<MistakesOperation>;

export function checkMistakes(history: readonly MistakesOperation[]): Found[] {
  const model = new Model(history);
  return [...model.wrongReads(), ...model.destroyedWrites()];
}

/** Returns the paths that must be readable at a time (rule 3). */
export function duePaths(history: readonly MistakesOperation[], atNs: bigint): Set<string> {
  const model = new Model(history);
  return new Set(model.paths().filter((path) => model.due(path, atNs) !== undefined));
}

class Model {
  readonly #history: readonly MistakesOperation[];
  /** By path, oldest first. */
  readonly #writes: ReadonlyMap<string, readonly Written[]>;
  readonly #saves: readonly Of<"save">[];
  readonly #rewinds: readonly Of<"rewind">[];
  /** The first search that missed each write. */
  readonly #missed = new Map<Written, Of<"search">>();

  constructor(history: readonly MistakesOperation[]) {
    this.#history = history.toSorted((a, b) => Number(a.calledNs - b.calledNs));
    this.#writes = Map.groupBy<string, Written>(
      this.#all("write", "append"),
      ({ input }) => input.path,
    );
    this.#saves = this.#all("save");
    this.#rewinds = this.#all("rewind");
    for (const search of this.#all("search")) {
      const { sizes } = (search.result as { output: { sizes: Record<string, number> } }).output;
      for (const path of this.paths()) {
        const write = this.#newest(path, search);
        if (write === undefined || this.#missed.has(write)) continue;
        if ((sizes[keyOf(write.input)] ?? 0) >= write.input.size) continue;
        this.#missed.set(write, search);
        if (search.input.after !== "erasure") continue;
        // Later appends to that file cannot bring back its start.
        for (const later of this.#writes.get(path)!) {
          const isSameFile = later.input.version === write.input.version;
          if (isSameFile && later.calledNs > write.calledNs) this.#missed.set(later, search);
        }
      }
    }
  }

  paths(): string[] {
    return [...this.#writes.keys()];
  }

  /** Returns the write that a final read at this time must see, if any. */
  due(path: string, atNs: bigint): Written | undefined {
    const write = this.#newest(path, { calledNs: atNs, returnedNs: atNs });
    if (write === undefined || !this.#isCurrent(write, atNs)) return undefined;
    // Rule 4 reports missing data, unless the operator is to blame.
    const missedNs = this.#missed.get(write)?.calledNs;
    return missedNs !== undefined && missedNs < atNs ? undefined : write;
  }

  wrongReads(): Found[] {
    return this.#all("read").flatMap((read) => {
      const [explanation, ...others] = this.#judge(read) ?? [];
      return explanation === undefined ? [] : { explanation, operations: [read, ...others] };
    });
  }

  destroyedWrites(): Found[] {
    const discards = this.#all("search").filter(({ input }) => input.after === "discard");
    return [...this.#missed].flatMap(([write, missed]) => {
      // A deleted record stays in its pack for a while, so a later search may be the first to miss it.
      const isDiscardedBy = ({ calledNs }: Timed) =>
        write.returnedNs < calledNs &&
        calledNs <= missed.calledNs &&
        !this.#isCurrent(write, calledNs);
      if (missed.input.after === "erasure" || discards.some(isDiscardedBy)) return [];
      const explanation = `${write.input.path} was destroyed: no disk and no UFS has all its bytes`;
      return { explanation, operations: [write] };
    });
  }

  #judge(read: MistakesOperation<Read>): [string, ...Written[]] | undefined {
    const { input, result, calledNs, returnedNs } = read;
    const { path } = input;
    const due = input.isFinal === true ? this.due(path, calledNs) : undefined;
    if (result.kind !== "ok") {
      return due && [`${path} is unreadable after the repair: ${result.code}`, due];
    }
    const seen = result.output!;
    const writes = (this.#writes.get(path) ?? []).filter((each) => each.calledNs < returnedNs);
    const floor = due ?? writes.findLast((each) => this.#stayedCurrent(each, read));
    if (seen === "absent") return floor && [`${path} has vanished`, floor];
    const candidates = floor === undefined ? writes : writes.slice(writes.indexOf(floor));
    const mayBePartial = (write: Written) => write !== floor && this.#mayBeCutShort(write, read);
    if (seen === "empty") {
      return candidates.some(mayBePartial) ? undefined : [`${path} read as empty`, ...candidates];
    }
    if (!("path" in seen)) return [`${path} returned wrong bytes: ${JSON.stringify(seen)}`];
    if (seen.path !== path) return [`${path} returned the bytes of ${seen.path}`];
    const explains = (write: Written) =>
      write.input.version === seen.version &&
      (write.input.size === seen.size || (seen.size < write.input.size && mayBePartial(write)));
    if (candidates.some(explains)) return undefined;
    if (writes.some(explains)) return [`${path} returned outdated bytes`, floor!];
    return [`${path} returned ${seen.size} bytes of version ${seen.version}`, ...candidates];
  }

  /** Returns the last acknowledged write before `span`, unless an overwrite may have replaced it. */
  #newest(path: string, span: Omit<Timed, "client">): Written | undefined {
    const begun = (this.#writes.get(path) ?? []).filter((each) => each.calledNs < span.returnedNs);
    const write = begun.findLast((each) => isOk(each) && each.returnedNs < span.calledNs);
    return write?.input.version === begun.at(-1)?.input.version ? write : undefined;
  }

  #isCurrent(write: Written, atNs: bigint): boolean {
    if (!isOk(write) || write.returnedNs >= atNs) return false;
    if (write.input.kind === "write" && write.input.via === "ufs") return true;
    const rewind = this.#rewinds.findLast(({ calledNs }) => calledNs <= atNs);
    if (rewind === undefined || write.calledNs > rewind.returnedNs) return true;
    const save = this.#saves.find(({ input }) => input.name === rewind.input.name);
    return save !== undefined && this.#isCurrent(write, save.calledNs);
  }

  #stayedCurrent(write: Written, read: Timed): boolean {
    const rewoundNs = this.#rewinds.map(({ calledNs }) => calledNs);
    const between = rewoundNs.filter((ns) => ns > write.calledNs && ns < read.returnedNs);
    return [read.calledNs, ...between].every((ns) => this.#isCurrent(write, ns));
  }

  /** Whether the read, or a saved state, may have caught the write halfway. */
  #mayBeCutShort(write: Written, read: Timed): boolean {
    const overlaps = ({ calledNs, returnedNs }: Timed) =>
      calledNs < write.returnedNs && returnedNs > write.calledNs;
    return !isOk(write) || [read, ...this.#saves].some(overlaps);
  }

  #all<Kind extends Input["kind"]>(...kinds: Kind[]): Of<Kind>[] {
    return this.#history.filter((each): each is Of<Kind> =>
      kinds.includes(each.input.kind as Kind),
    );
  }
}

function isOk({ result }: MistakesOperation): boolean {
  return result.kind === "ok";
}
