/**
 * The recorded versions of a job's inputs, as one read-only tree. A job gets a copy of it, or mounts of
 * its large parts.
 *
 * Declared files, the entries of the manifest and the matches of globs are nodes in memory. A directory
 * of a data set is a single node whatever its size: the entries below it come from the index, and have
 * their inode ids.
 *
 * As in other inputs, a symbolic link appears as its target, and is left out if it dangles or loops.
 */
import type { Entry } from "../../../data-sets/index-reader.ts";
import { resolveIn, selected } from "../../../data-sets/selection.ts";
import type { ReadOnlyTree, TreeEntry, TreeStatus } from "../../../fuse/kernel/read-only.ts";
import { hasCode, undefinedOn, WeirError } from "../../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../../lib/ids.ts";
import type { IndexedInput } from "../../../rpc/protocol/data-sets.ts";
import { maxInputFiles } from "../../../rpc/protocol/lineage/inputs.ts";
import { joinPath, textOf } from "../../../ufs/paths.ts";
import type { OpenGeneration } from "../../data-sets/generations.ts";
import type { Content, InputContent, InputReader, RecordedFile } from "./input-reader.ts";

export interface InputNode extends TreeStatus {
  /** The position among its parent's children. */
  readonly rank: number;
  /** Empty for a file, and for a directory of a data set. */
  readonly children: InputNode[];
  content?: InputContent;
  indexed?: IndexedDirectory;
}

interface IndexedDirectory extends Pick<IndexedInput, "first" | "key"> {
  /** The keys of the symbolic links that led to it, or the absolute path of one outside the data set. */
  readonly links: readonly string[];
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
        const target = await targetOf(open, entry, []);
        if (target === undefined) return false;
        if ("content" in target) this.#add(at, target);
        else this.addDirectory(at).indexed = target;
        return true;
      };
      const matches: string[] = [];
      if (pattern === undefined) return add(path, base).then(() => matches);
      let parent: string | undefined;
      for await (const entries of selected(open.index, base, pattern)) {
        for (const entry of entries) {
          if (parent !== undefined && entry.key.startsWith(parent)) continue;
          parent = entry.object ? undefined : entry.key;
          const match = entry.key.slice(key.length, entry.object ? undefined : -1);
          if ((await add(joinPath(path, match), entry)) && matches.push(match) > maxInputFiles) {
            const reason = `it has more than ${maxInputFiles} matches; make its directory the input`;
            throw unusable(key + pattern, reason);
          }
        }
      }
      return matches;
    });
  }

  /** Shows an entry of a data set that was added before at `path` too, unless it is missing. */
  async addLink(path: string, target: string): Promise<void> {
    const { size, mode, content, indexed } = (await this.find(target)) ?? this.root;
    if (content !== undefined) this.#add(path, { size, mode, content });
    else if (indexed !== undefined)
      this.addDirectory(path).indexed = { ...indexed, links: [...indexed.links, `/${path}`] };
  }

  #add(path: string, file: File | undefined): InputNode {
    const names = path.split("/").filter((name) => name !== "");
    let node = this.root;
    for (const [depth, name] of names.entries()) {
      const key = `${node.id}/${name}`;
      let child = this.#byName.get(key);
      if (child === undefined) {
        const isFile = file !== undefined && depth === names.length - 1;
        const location = { id: firstId + this.#nodes.length, name, rank: node.children.length };
        child = { ...(isFile ? { kind: "file", ...file } : directory), ...location, children: [] };
        node.children.push(child);
        this.#nodes.push(child);
        this.#byName.set(key, child);
      }
      node = child;
    }
    return node;
  }

  /** Returns the total size of the files in a directory of a data set. */
  async bytesBelow({ first, key }: IndexedDirectory): Promise<number> {
    return (await this.#reader.inGeneration(first, ({ index }) => index.totalsBelow(key))).bytes;
  }

  /** Takes the id of a node that `lookUp` has returned. */
  async status(id: number): Promise<InputNode> {
    if (!isDataSetId(id as InodeId)) return this.#nodes[id - firstId]!;
    const first = this.#generations.find((each) => each <= id)!;
    return this.#reader.inGeneration(
      first,
      async (open) => (await nodeOf(open, await open.index.entryAt(id - first), []))!,
    );
  }

  /** @throws WeirError `JobFailed` for a symbolic link that leaves its data set */
  async lookUp(parent: number, name: string): Promise<InputNode | undefined> {
    const [{ indexed }, key] = [await this.status(parent), `${parent}/${name}`];
    if (indexed === undefined) return this.#byName.get(key);
    const node = await this.#reader.inGeneration(indexed.first, async (open) => {
      const entry = await open.index.lookUp(indexed.key + name);
      return entry && nodeOf(open, entry, indexed.links);
    });
    if (!node?.indexed?.links.length) return node;
    // The kernel allows a directory only one name, so one behind a link needs an id of its own.
    return this.#byName.getOrInsertComputed(key, () => {
      const alias = { ...node, id: firstId + this.#nodes.length };
      this.#nodes.push(alias);
      return alias;
    });
  }

  /** Returns the entry at a path. @throws WeirError as `lookUp` */
  async find(path: string): Promise<InputNode | undefined> {
    let node: InputNode | undefined = this.root;
    for (const name of path.split("/")) if (name !== "") node &&= await this.lookUp(node.id, name);
    return node;
  }

  async list(parent: number, after: number | undefined, limit: number): Promise<TreeEntry[]> {
    const { indexed, children } = await this.status(parent);
    if (indexed === undefined) {
      const from = after === undefined ? 0 : (this.#nodes[after - firstId]?.rank ?? Infinity) + 1;
      return children.slice(from, from + limit);
    }
    const { first, key, links } = indexed;
    return this.#reader.inGeneration(first, async (open) => {
      const { index } = open;
      const position = after === undefined ? undefined : after - first;
      // A program can seek to any position in a directory.
      if (position !== undefined && (position < 0 || position >= index.totals.rows)) return [];
      let last = position === undefined ? undefined : await index.entryAt(position);
      const listed: TreeEntry[] = [];
      do {
        const entries = await index.children(key, last ? treeEntryOf(first, last).name : "", limit);
        for (const entry of entries) {
          const own = treeEntryOf(first, entry);
          // A link that leaves the data set fails only the job that uses it.
          const shown =
            entry.object?.kind === "symlink"
              ? await nodeOf(open, entry, links).catch((error: unknown) => {
                  if (hasCode(error, "JobFailed")) return own;
                  throw error;
                })
              : own;
          if (shown !== undefined) listed.push(shown);
        }
        last = entries.at(-1);
      } while (listed.length === 0 && last !== undefined);
      return listed;
    });
  }

  /** Yields all entries of a directory. */
  async *childrenOf({ id }: TreeEntry): AsyncGenerator<InputNode> {
    for (let after: number | undefined; ;) {
      const entries = await this.list(id, after, 1000);
      for (const { name } of entries) yield (await this.lookUp(id, name))!;
      after = entries.at(-1)?.id;
      if (after === undefined) return;
    }
  }

  /** Yields all of a file. */
  readWhole({ content }: InputNode): Content {
    return this.#reader.readWhole(content!);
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

async function nodeOf(
  open: OpenGeneration,
  entry: Entry,
  links: readonly string[],
): Promise<InputNode | undefined> {
  const target = await targetOf(open, entry, links);
  if (target === undefined) return undefined;
  const own = "content" in target ? target : { ...directory, indexed: target };
  return { ...treeEntryOf(open.first, entry), ...own, rank: 0, children: [] };
}

/**
 * Returns what a job sees at an entry, which is undefined for the root.
 * @param links The keys of the symbolic links that led to the entry's directory
 */
async function targetOf(
  open: OpenGeneration,
  entry: Entry | undefined,
  links: readonly string[],
): Promise<File | IndexedDirectory | undefined> {
  if (entry?.object === undefined) return { first: open.first, key: entry?.key ?? "", links };
  const { key, object } = entry;
  if (object.kind !== "symlink") {
    const mode = object.kind === "executable" ? 0o755 : 0o644;
    return { size: object.size, mode, content: open.objectOf(entry) };
  }
  const found = await resolveIn(open.index, key, { follow: true, shown: key }).catch(
    undefinedOn("NotFound", "NotDirectory", "InvalidArgument"),
  );
  if (found === undefined) return undefined;
  if ("outside" in found)
    throw unusable(
      key,
      "it is a symbolic link that leaves the data set; use a relative link within it",
    );
  const followed = [...links, key];
  const isLoop =
    !found.entry?.object && followed.some((link) => link.startsWith(found.entry?.key ?? ""));
  return isLoop ? undefined : targetOf(open, found.entry, followed);
}

function unusable(key: string, reason: string): WeirError {
  return new WeirError("JobFailed", `Cannot use "${textOf(key)}" of a data set: ${reason}`);
}
