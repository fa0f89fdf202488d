/**
 * Groups the files that a job finishes into checkpoints, here called *rounds*.
 *
 * A job writes "model", pauses with no file open, and then writes "optimizer". No length of time tells
 * that pause from the one between two checkpoints, but repetition does: a round ends when the job writes
 * one of its files again, or that file's successor, as "model-2" after "model-1". The next round is
 * whole once it has as many files.
 *
 * A round may be smaller for good, because only the first one wrote a configuration. It then never
 * counts as whole, but sets the size for the following one.
 *
 * A job may also rewrite "status.json" every few seconds. Each time would end a round, so "model" alone
 * would seem whole. A file that gets several small writes in a row is therefore a *status file*. It belongs
 * to no round, and the rounds are formed again without it.
 */
import { laterMs } from "./unsaved-files.ts";

/** Numbers in names count checkpoints, except those that count the pieces of one. */
const numbers = /((?:shard|rank|proc|process|rng_state)[._-]?\d+|\d+[._-]of[._-]\d+)|\d+/gi;
const temporaryName = /(^|[/._-])(te?mp|new)($|[/._-])|\.part(ial)?$/i;
/** Files that are noted within this time were written together. */
const burstMs = 500;
const statusWrites = 3;
/** The most that a write of a status file stores or appends. */
const maxStatusBytes = 64 * 1024;
/** Enough for two rounds of the largest directory. */
const maxHistory = 20_000;

export interface Written {
  readonly path: string;
  /** Differs after a write, but not after a rename or a chmod. */
  readonly content: string;
  readonly size: number;
  readonly atMs: number;
}

class Round {
  readonly paths = new Set<string>();
  /** The number of files for each name without its numbers. */
  readonly counts = new Map<string, number>();
}

export class CheckpointRounds {
  #current = new Round();
  #previous = new Round();
  #last = { family: "", atMs: -Infinity };
  #contents = new Set<string>();
  /** The latest writes that count, oldest first. */
  #history: Written[] = [];
  readonly #statusFiles = new Set<string>();

  /** Whether the job has written fewer files since its last repetition than in the round before. */
  get isPartial(): boolean {
    return this.#current.paths.size < this.#previous.paths.size;
  }

  /** Whether no round has ended, so that the size of a checkpoint is unknown. */
  get isFirst(): boolean {
    return this.#previous.paths.size === 0;
  }

  get lastWriteMs(): number {
    return this.#last.atMs;
  }

  isStatusFile(path: string): boolean {
    return this.#statusFiles.has(path);
  }

  /** Takes all finished files of the directory, oldest first. */
  note(files: readonly Written[]): void {
    const lasting = files.filter(({ path }) => !temporaryName.test(path));
    for (const file of lasting) if (!this.#contents.has(file.content)) this.#record(file);
    this.#contents = new Set(lasting.map(({ content }) => content));
  }

  /**
   * Takes the files of a restored directory, oldest first, with their mtimes. Those from long before the
   * newest are left out. If a configuration counted, a job that is preempted after each checkpoint would
   * never get one saved.
   */
  restore(files: readonly Written[]): void {
    const from = files.findLastIndex(
      ({ atMs }, i) => atMs - (files[i - 1] ?? files[0]!).atMs >= laterMs,
    );
    this.#contents = new Set(files.slice(0, Math.max(0, from)).map(({ content }) => content));
    this.note(files);
  }

  /** Stops counting a file that has turned out to be a log. */
  forget(path: string): void {
    for (const { paths } of [this.#previous, this.#current]) paths.delete(path);
    this.#history = this.#history.filter((each) => each.path !== path);
  }

  #record(file: Written): void {
    const { path } = file;
    if (this.#statusFiles.has(path)) return;
    if (this.#history.push(file) > 2 * maxHistory) this.#history.splice(0, maxHistory);
    const latest = this.#history.slice(-statusWrites);
    const isSmall = ({ size }: Written, i: number) => {
      const growth = size - (latest[i - 1]?.size ?? size - 1);
      return size <= maxStatusBytes || (growth > 0 && growth <= maxStatusBytes);
    };
    const isStatus =
      latest.length === statusWrites &&
      latest.every((each, i) => each.path === path && isSmall(each, i));
    if (!isStatus) {
      this.#add(file);
      return;
    }
    this.#statusFiles.add(path);
    this.forget(path);
    [this.#previous, this.#current] = [new Round(), new Round()];
    this.#last = { family: "", atMs: -Infinity };
    for (const each of this.#history) this.#add(each);
  }

  #add({ path, atMs }: Written): void {
    const family = path.replace(numbers, (_, piece?: string) => piece ?? "#");
    if (this.#current.paths.has(path) || this.#isSuccessor(family, atMs))
      [this.#previous, this.#current] = [this.#current, new Round()];
    const { paths, counts } = this.#current;
    paths.add(path);
    counts.set(family, (counts.get(family) ?? 0) + 1);
    this.#last = { family, atMs };
  }

  /** Tells "model-2" after "model-1" from "layer-2" after "layer-1". */
  #isSuccessor(family: string, atMs: number): boolean {
    const count = this.#current.counts.get(family) ?? 0;
    const gapMs = Math.abs(atMs - this.#last.atMs);
    if (count === 0 || (family === this.#last.family && gapMs < burstMs)) return false;
    // A job may write a thousand results at once, and then one an hour.
    return count >= (this.#previous.counts.get(family) ?? 0) || gapMs >= laterMs;
  }
}
