/**
 * Follows the symbolic links that a data job meets in a data set. Every worker does so with the same
 * result, and then processes its own share of the targets. Links that leave the data set are left to the
 * leader (master/tree-ops/links.ts), whose invariants hold here too.
 */
import { type Entry, type IndexReader, UnreadablePart } from "../../data-sets/index-reader.ts";
import { resolveIn } from "../../data-sets/selection.ts";
import { toWeirError } from "../../lib/errors.ts";
import { compileGlob, compileGlobAbove } from "../../lib/glob.ts";
import {
  leadsAbove,
  type LeavingLink,
  type LinksLeft,
  type LinksToFollow,
  oneSkipped,
  reasonToSkip,
  type SkippedLinks,
  sumSkipped,
} from "../../rpc/protocol/links.ts";
import type { OpenGeneration } from "./generations.ts";

type Link = LinksToFollow["targets"][number];

/** Limits the size of a task's result. */
const maxLeaving = 4096;

/** Follows the links of one task. */
export class IndexLinks {
  readonly #index: IndexReader;
  readonly #first: number;
  readonly #links: LinksToFollow;
  readonly #claim: (id: number) => boolean;
  readonly #matches: ((path: string) => boolean) | undefined;
  readonly #mayContainMatch: ((path: string) => boolean) | undefined;
  readonly #leaving: LeavingLink[] = [];
  #skipped: SkippedLinks | undefined;

  /** `claim` returns whether this task is the first of its job to reach an inode id. */
  constructor(
    { index, first }: Pick<OpenGeneration, "index" | "first">,
    { links, pattern }: { readonly links: LinksToFollow; readonly pattern: string | undefined },
    claim: (id: number) => boolean,
  ) {
    this.#index = index;
    this.#first = first;
    this.#links = links;
    this.#claim = claim;
    if (pattern === undefined) return;
    this.#matches = compileGlob(pattern, { isOfPaths: true });
    this.#mayContainMatch = compileGlobAbove(pattern);
  }

  get outcome(): LinksLeft {
    return { leaving: this.#leaving, skipped: this.#skipped };
  }

  /** Yields the files for the links from outside that the task names. */
  async *targets(): AsyncGenerator<Entry[]> {
    for (const link of this.#links.targets) yield* this.#follow(link);
  }

  /** Yields the files that the links among `entries` lead to. `selectedOf` maps a key for the pattern. */
  async *behind(
    entries: readonly Entry[],
    selectedOf: (key: string) => string,
  ): AsyncGenerator<Entry[]> {
    for (const { key, object } of entries) {
      if (object?.kind !== "symlink") continue;
      const [path, target] = [`${this.#links.root}/${key}`, object.fingerprint];
      yield* this.#follow({ key, path, target, selected: selectedOf(key) });
    }
  }

  async *#follow(link: Link): AsyncGenerator<Entry[]> {
    const { key, selected } = link;
    const [isMatch, mayContainMatch] = [
      this.#matches?.(selected),
      this.#mayContainMatch?.(selected),
    ];
    if (isMatch === false && mayContainMatch === false) return;
    const found = await resolveIn(this.#index, key, { follow: true, shown: key }).catch(
      (thrown: unknown) => {
        const reason = reasonToSkip(toWeirError(thrown, "").code);
        if (reason === undefined || thrown instanceof UnreadablePart) throw thrown;
        this.#skip(link, reason);
        return undefined;
      },
    );
    if (found === undefined) return;
    if ("outside" in found) {
      if (this.#leaving.length < maxLeaving)
        this.#leaving.push({ ...link, outside: found.outside });
      else this.#skip(link, "too many links leave the data set");
    } else if (found.entry?.object === undefined) {
      if (mayContainMatch !== false) yield* this.#below(found.entry, link);
    } else if (isMatch !== false && this.#takes(found.entry)) yield [found.entry];
  }

  async *#below(directory: Entry | undefined, link: Link): AsyncGenerator<Entry[]> {
    const rows = await this.#index.rangeOf(directory);
    const [from, to, baseLength] = [
      this.#first + rows.from,
      this.#first + rows.to,
      directory?.key.length ?? 0,
    ];
    const walked = this.#links.walked?.range;
    if (walked !== undefined) {
      const contains = from <= walked.from && walked.to <= to && baseLength < walked.baseLength;
      if (contains) {
        this.#skip(link, leadsAbove);
        return;
      }
      if (this.#matches === undefined && walked.from <= from && to <= walked.to) return;
    }
    // The root has no row, and a directory's own row comes before its range.
    if (!this.#claim(directory === undefined ? -this.#first : this.#first + directory.position))
      return;
    const selectedOf = (key: string) => `${link.selected}/${key.slice(baseLength)}`;
    for await (const entries of this.#index.between(rows.from, rows.to)) {
      const taken = entries.filter(({ object }) => object !== undefined);
      const isSelected = (each: Entry) =>
        each.object!.kind !== "symlink" &&
        this.#matches?.(selectedOf(each.key)) !== false &&
        this.#takes(each);
      yield taken.filter(isSelected);
      const links = taken.filter(
        (each) => each.object!.kind === "symlink" && this.#claim(this.#first + each.position),
      );
      yield* this.behind(links, selectedOf);
    }
  }

  /** Returns whether neither the job's own walk nor an earlier link selects a file. */
  #takes({ key, position }: Entry): boolean {
    const [{ walked }, id] = [this.#links, this.#first + position];
    const isInRange = walked !== undefined && walked.range.from <= id && id < walked.range.to;
    if (isInRange && this.#matches?.(walked.above + key.slice(walked.range.baseLength)) !== false)
      return false;
    return this.#claim(id);
  }

  #skip({ path, target }: Link, reason: string): void {
    this.#skipped = sumSkipped(this.#skipped, oneSkipped({ path, target, reason }));
  }
}
