/**
 * Finds the targets of symbolic links that lead from a job's input directories into a data set.
 *
 * A data set's files have no inodes for a manifest to retain. So a link counts only if its target lies in
 * another of the job's inputs, which records and keeps the generation.
 */
import { posix } from "node:path";
import { compileGlob } from "../../../lib/glob.ts";
import { splitStablePath } from "../../../lib/stable-paths.ts";
import { splitGlob } from "../../../rpc/protocol/lineage/inputs.ts";
import type { LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { Inode } from "../../state/core/model.ts";
import { type Found, isDataSetRoot } from "../../state/core/queries.ts";
import type { NamespaceView } from "./namespace-view.ts";

/** `rest` is relative to the data set's root. */
interface DataSetEntry {
  readonly root: Inode;
  readonly rest: string;
}

interface Declared {
  readonly base: string;
  readonly dataSetEntry: DataSetEntry | undefined;
  /** Takes a path relative to `base`. */
  readonly selects: (path: string) => boolean;
}

export class DataSetLinks {
  readonly #view: NamespaceView;
  readonly #inputs: readonly LineageInput[];
  #declared: Promise<Declared[]> | undefined;

  constructor(view: NamespaceView, inputs: readonly LineageInput[]) {
    this.#view = view;
    this.#inputs = inputs.filter(({ indexed }) => indexed !== undefined);
  }

  /** Returns undefined unless a path has led into a data set. */
  dataSetEntryOf(found: Found): DataSetEntry | undefined {
    if (!found.found) return found.indexed;
    const root = found.inode;
    return isDataSetRoot(this.#view.reader, root) ? { root, rest: "" } : undefined;
  }

  /** Returns the path under which the job sees an entry, if one of its inputs includes that. */
  async declaredPathOf({ root, rest }: DataSetEntry): Promise<string | undefined> {
    // What ".." leads to depends on the links within the data set.
    if (rest.split("/").includes("..")) return undefined;
    this.#declared ??= Promise.all(this.#inputs.map((input) => this.#locate(input)));
    for (const { base, dataSetEntry, selects } of await this.#declared) {
      if (dataSetEntry?.root.id !== root.id) continue;
      const below = posix.relative(`/${dataSetEntry.rest}`, `/${rest}`);
      // An input has one generation, and none of the stable paths below its root.
      const isInside = !`${below}/`.startsWith("../") && splitStablePath(below) === undefined;
      if (isInside && selects(below)) return posix.join(base, below);
    }
    return undefined;
  }

  async #locate({ kind, path }: LineageInput): Promise<Declared> {
    const { base, pattern } = kind === "glob" ? splitGlob(path) : { base: path, pattern: "" };
    const selects = pattern === "" ? () => true : compileGlob(pattern, { isOfPaths: true });
    return { base, dataSetEntry: this.dataSetEntryOf(await this.#view.resolve(base)), selects };
  }
}
