/**
 * The recorded versions of a job's inputs, as one read-only tree. A job gets a copy of it, or mounts of
 * its large parts.
 *
 * Declared files, the entries of the manifest and the matches of globs are nodes in memory. A directory
 * of a data set is a single node whatever its size: the entries below it come from the index, and have
 * their inode ids.
 */
import type { Entry } from "../../../data-sets/index-reader.ts";
import { resolveIn, selected } from "../../../data-sets/selection.ts";
import type { ReadOnlyTree, TreeEntry, TreeStatus } from "../../../fuse/kernel/read-only.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";
import type { IndexedInput } from "../../../rpc/protocol/data-sets.ts";
import { maxInputFiles } from "../../../rpc/protocol/lineage/inputs.ts";
import { joinPath, textOf } from "../../../ufs/paths.ts";
import type { OpenGeneration } from "../../data-sets/generations.ts";
import type { InputContent, InputReader, RecordedFile } from "./input-reader.ts";

export interface InputNode extends TreeStatus {
  /** The position among its parent's children. */
  readonly rank: number;
  /** Empty for a file, and for a directory of a data set. */
  readonly children: InputNode[];
  content?: InputContent;
  indexed?: Pick<IndexedInput, "first" | "key">;
}

type File = Pick<TreeStatus, "size" | "mode"> & { readonly content: InputContent };

/** The id of `nodes[0]`. The kernel reserves 1 for the root of each mount. */
const firstId = 2;
const directory = { kind: "directory", size: 0, mode: 0o755 } as const;

export class InputTree implements ReadOnlyTree {
  readonly root: InputNode = { ...directory, id: firstId, name: "", rank: 0, children: [] };
  readonly #nodes = [this.root];
  /** By the parent's id and the name. */
  readonly #byName = new Map<string, InputNode>();
  /** The first inode id of each generation, in descending order. */
  readonly #generations: InodeId[] = [];
  readonly #reader: InputReader;

  constructor(reader: InputReader) {
    this.#reader = reader;
  }

  /** Adds a directory, with its ancestors. Paths are relative to the root, in latin1. */
  addDirectory(path: string): InputNode {
    return this.#add(path, undefined);
  }

  /** Adds a file, unless an overlapping input has done so. */
  addFile(path: string, file: RecordedFile): void {
    const size = file.layout?.status.size ?? file.pinned!.size;
    // The job's user owns its inputs, but may have read the original through its group.
    this.#add(path, { size, mode: (file.mode ?? 0o644) | 0o400, content: file });
  }

  /**
   * Adds a file or directory of a data set, or those below it that match `pattern`. Returns the matches.
   * @throws WeirError `JobFailed` if there are too many
   */
  addIndexed(path: string, { first, key }: IndexedInput, pattern?: string): Promise<string[]> {
    this.#generations.push(first);
    this.#generations.sort((a, b) => b - a);
    return this.#reader.inGeneration(first, async (open) => {
      const base = key === "" ? undefined : await open.index.find(key);
      if (key !== "" && base === undefined) throw unusable(key, "its generation does not have it");
      const add = async (at: string, entry: Entry | undefined) => {
        if (entry?.object) this.#add(at, await fileOf(open, entry));
        else this.addDirectory(at).indexed = { first, key: entry?.key ?? "" };
      };
      const matches: string[] = [];
      if (pattern === undefined) return add(path, base).then(() => matches);
      let parent: string | undefined;
      for await (const entries of selected(open.index, base, pattern)) {
        for (const entry of entries) {
          if (parent !== undefined && entry.key.startsWith(parent)) continue;
          parent = entry.object ? undefined : entry.key;
          const match = entry.key.slice(key.length, entry.object ? undefined : -1);
          if (matches.push(match) > maxInputFiles) {
            const reason = `it has more than ${maxInputFiles} matches; make its directory the input`;
            throw unusable(key + pattern, reason);
          }
          await add(joinPath(path, match), entry);
        }
      }
      return matches;
    });
  }

  #add(path: string, file: File | undefined): InputNode {
    const names = path.split("/").filter((name) => name !== "");
    let node = this.root;
    for (const [depth, name] of names.entries()) {
      const key = `${node.id}/${name}`;
      let child = this.#byName.get(key);
      if (child === undefined) {
        const isFile = file !== undefined && depth === names.length - 1;
        const place = { id: firstId + this.#nodes.length, name, rank: node.children.length };
        child = { ...(isFile ? { kind: "file", ...file } : directory), ...place, children: [] };
        node.children.push(child);
        this.#nodes.push(child);
        this.#byName.set(key, child);
      }
      node = child;
    }
    return node;
  }

  /** Returns the total size of the files in a directory of a data set. */
  async bytesBelow({ first, key }: NonNullable<InputNode["indexed"]>): Promise<number> {
    return (await this.#reader.inGeneration(first, ({ index }) => index.totalsBelow(key))).bytes;
  }

  /** @throws WeirError `JobFailed` for a symbolic link that leads to no file of its data set */
  async status(id: number): Promise<InputNode> {
    if (!isDataSetId(id as InodeId)) return this.#nodes[id - firstId]!;
    const first = this.#generations.find((each) => each <= id)!;
    return this.#reader.inGeneration(first, async (open) =>
      nodeOf(open, await open.index.entryAt(id - first)),
    );
  }

  async lookUp(parent: number, name: string): Promise<InputNode | undefined> {
    const { indexed } = await this.status(parent);
    if (indexed === undefined) return this.#byName.get(`${parent}/${name}`);
    return this.#reader.inGeneration(indexed.first, async (open) => {
      const entry = await open.index.lookUp(indexed.key + name);
      return entry && nodeOf(open, entry);
    });
  }

  async list(parent: number, after: number | undefined, limit: number): Promise<TreeEntry[]> {
    const { indexed, children } = await this.status(parent);
    if (indexed === undefined) {
      const from = after === undefined ? 0 : (this.#nodes[after - firstId]?.rank ?? Infinity) + 1;
      return children.slice(from, from + limit);
    }
    const { first, key } = indexed;
    return this.#reader.inGeneration(first, async ({ index }) => {
      const position = after === undefined ? undefined : after - first;
      // A program can seek to any position in a directory.
      if (position !== undefined && (position < 0 || position >= index.totals.rows)) return [];
      const last = position === undefined ? "" : treeEntryOf(first, await index.entryAt(position));
      const entries = await index.children(key, last && last.name, limit);
      return entries.map((entry) => treeEntryOf(first, entry));
    });
  }

  /** Yields all entries of a directory. */
  async *childrenOf({ id }: TreeEntry): AsyncGenerator<InputNode> {
    for (let after: number | undefined; ;) {
      const entries = await this.list(id, after, 1000);
      for (const entry of entries) yield await this.status(entry.id);
      after = entries.at(-1)?.id;
      if (after === undefined) return;
    }
  }

  async read(file: number, range: { offset: number; length: number }): Promise<Uint8Array> {
    const { size, content } = await this.status(file);
    return this.#reader.read({ id: file, size, content: content! }, range);
  }
}

function treeEntryOf(first: InodeId, { key, object, position }: Entry): TreeEntry {
  const path = object ? key : key.slice(0, -1);
  const name = path.slice(path.lastIndexOf("/") + 1);
  return { id: first + position, name, kind: object ? "file" : "directory" };
}

async function nodeOf(open: OpenGeneration, entry: Entry): Promise<InputNode> {
  const { first } = open;
  const own = entry.object
    ? await fileOf(open, entry)
    : { ...directory, indexed: { first, key: entry.key } };
  return { ...own, ...treeEntryOf(first, entry), rank: 0, children: [] };
}

/** As in other inputs, a symbolic link appears as its target. */
async function fileOf(open: OpenGeneration, entry: Entry): Promise<File> {
  let target: Entry | undefined = entry;
  if (entry.object!.kind === "symlink") {
    const found = await resolveIn(open.index, entry.key, { follow: true, shown: entry.key }).catch(
      undefinedOn("NotFound"),
    );
    target = found && "entry" in found ? found.entry : undefined;
  }
  if (target?.object === undefined)
    throw unusable(entry.key, "it is a symbolic link that leads to no file of the data set");
  const { size, kind } = target.object;
  return { size, mode: kind === "executable" ? 0o755 : 0o644, content: open.objectOf(target) };
}

function unusable(key: string, reason: string): WeirError {
  return new WeirError("JobFailed", `Cannot use "${textOf(key)}" of a data set: ${reason}`);
}
