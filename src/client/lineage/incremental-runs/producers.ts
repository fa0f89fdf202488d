/** Derives the dependencies between jobs from their declared paths, which need not exist. */
import { hasCode } from "../../../lib/errors.ts";
import { compileGlob, compileGlobAbove } from "../../../lib/glob.ts";
import { splitGlob } from "../../../rpc/protocol/lineage/inputs.ts";

/** Removes repeated and trailing slashes. */
export function plainPath(path: string): string {
  return `/${path.split("/").filter(Boolean).join("/")}`;
}

/** Returns "/", the other ancestors of a path, and the path itself. */
function prefixesOf(path: string): string[] {
  const names = path.split("/").filter(Boolean);
  return ["/", ...names.map((_, i) => `/${names.slice(0, i + 1).join("/")}`)];
}

/** An index of jobs by their declared outputs. */
export class Producers<T> {
  readonly #at = new Map<string, T[]>();
  readonly #within = new Map<string, { readonly output: string; readonly job: T }[]>();

  /** An output that ends in "/" is a directory. */
  add(job: T, outputs: readonly string[]): void {
    for (const output of outputs) {
      const path = plainPath(output);
      this.#at.set(path, [...(this.#at.get(path) ?? []), job]);
      for (const prefix of prefixesOf(output)) {
        if (!this.#within.has(prefix)) this.#within.set(prefix, []);
        this.#within.get(prefix)!.push({ output, job });
      }
    }
  }

  /** Returns the jobs with an output at, above or below a path. May repeat a job. */
  overlapping(path: string): T[] {
    const above = prefixesOf(path).flatMap((prefix) => this.#at.get(prefix) ?? []);
    const below = this.#within.get(plainPath(path))?.map(({ job }) => job) ?? [];
    return [...above, ...below];
  }

  /** Returns the jobs that may produce a file matching one of these paths or globs. */
  of(inputs: readonly string[]): T[] {
    return [
      ...new Set(inputs.flatMap((each) => [...this.overlapping(each), ...this.#matching(each)])),
    ];
  }

  #matching(glob: string): T[] {
    if (!/[*?[]/.test(glob)) return [];
    const { base, pattern } = splitGlob(glob);
    try {
      const matches = compileGlob(pattern, { isOfPaths: true });
      const mayContain = compileGlobAbove(pattern);
      const selects = (output: string) => {
        const paths = prefixesOf(output.slice(base.length)).map((each) => each.slice(1));
        return (
          paths.slice(1).some(matches) ||
          (output.endsWith("/") && pattern.search(/\/|\*\*/) >= 0 && mayContain(paths.at(-1)!))
        );
      };
      return (this.#within.get(base) ?? [])
        .filter(({ output }) => selects(output))
        .map(({ job }) => job);
    } catch (error) {
      // A file name such as "a[" is not a valid pattern.
      if (hasCode(error, "InvalidArgument")) return [];
      throw error;
    }
  }
}

/**
 * Sorts jobs so that each follows its parents, level by level (Kahn's algorithm). `blocked` lists
 * the jobs that are part of a dependency cycle or depend on one.
 */
export function inDependencyOrder<T>(parents: ReadonlyMap<T, readonly T[]>): {
  ordered: T[];
  blocked: T[];
} {
  const jobs = [...parents.keys()];
  const waiting = new Map(jobs.map((job) => [job, new Set(parents.get(job))]));
  const children = new Map(jobs.map((job) => [job, [] as T[]]));
  for (const [job, all] of waiting) for (const parent of all) children.get(parent)!.push(job);
  const isReady = (job: T) => waiting.get(job)!.size === 0;
  const ordered = jobs.filter(isReady);
  for (const job of ordered) {
    for (const child of children.get(job)!) {
      waiting.get(child)!.delete(job);
      if (isReady(child)) ordered.push(child);
    }
  }
  return { ordered, blocked: jobs.filter((job) => !isReady(job)) };
}
