/**
 * Divides a tree into smaller and smaller branches, down to the pieces of its files, with this client's
 * rights. Each step does bounded work. Links are followed as by a load (master/tree-ops/links.ts).
 *
 * Invariant: a file appears once, however many hard and symbolic links lead to it. Only the files
 * that have several names, or are outside the tree, are remembered for that.
 */
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, toWeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId, type WriteId } from "../../lib/ids.ts";
import { plainIdOf } from "../../lib/stable-paths.ts";
import {
  leadsAbove,
  oneSkipped,
  reasonToSkip,
  type SkippedLinks,
  sumSkipped,
} from "../../rpc/protocol/links.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { pieceBytes } from "../../rpc/protocol/master/cache.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { isIndexed, rangeAt } from "../by-path/data-sets.ts";
import type { Snapshot } from "../data-sets/snapshot.ts";
import type { Paths } from "../paths.ts";

/** `size` is the bytes of a span, and only a guess for any other branch. It is positive. */
export type Branch = { readonly size: number } & (Names | Rows | Link | Span);

/** The entries of a directory that begin with `prefix`, or that follow `after`. */
interface Names extends Place {
  readonly kind: "names";
  readonly prefix?: string;
  readonly after?: string;
}

/** The rows of a data set's index with the inode ids [from, to). */
interface Rows extends Pick<Place, "isOutside"> {
  readonly kind: "rows";
  readonly from: InodeId;
  readonly to: InodeId;
}

interface Link {
  readonly kind: "link";
  readonly path: string;
  readonly target: string;
}

/** Whole pieces of a file, from `offset` on. */
export interface Span {
  readonly kind: "span";
  readonly inode: InodeId;
  readonly offset: number;
  /** In a data set, where `inode` is that of the block file. */
  readonly object?: { readonly writeIds: readonly WriteId[]; readonly size: number } | undefined;
}

interface Place {
  readonly inode: InodeId;
  readonly path: string;
  /** Whether a symbolic link has led here. */
  readonly isOutside: boolean;
}

/** What a step has found. */
export interface Division {
  readonly branches: readonly Branch[];
  readonly files?: number;
  readonly unlistedDirectories?: number;
  readonly unreadableDirectories?: number;
}

/**
 * How directories are read. `sync` gives what a listing would show now. The others divide them
 * by prefixes, and `peek` sends one request to the UFS for each that was never listed.
 */
export type Listing = "sync" | "peek" | "known";

const pageLimit = 500;
const spansPerSpan = 64;
/** Makes a sample visit directories of links and of unlisted trees too, whose own size is small. */
const bytesPerEntry = 64 * 1024;

export class TreeBranches {
  skippedLinks: SkippedLinks | undefined;
  readonly #paths: Paths;
  readonly #listing: Listing;
  readonly #signal: AbortSignal | undefined;
  readonly #seen = new Set<InodeId>();
  /** Whether directories are in the tree. */
  readonly #inside = lru<InodeId, Promise<boolean>>(10_000);
  #top: InodeId | undefined;

  constructor(paths: Paths, listing: Listing, signal: AbortSignal | undefined) {
    this.#paths = paths;
    this.#listing = listing;
    this.#signal = signal;
  }

  /** Returns the first branches of a file or tree. @throws WeirError as `Paths.stat` */
  async start(path: string): Promise<Division> {
    const status = await this.#paths.stat(path);
    this.#top = status.inode;
    return await this.#reach([{ path, status }], false);
  }

  /** Divides any branch but a span of one piece. */
  async divide(branch: Branch): Promise<Division> {
    if (branch.kind === "span") return { branches: spansOf(branch) };
    if (branch.kind === "link") return await this.#follow(branch);
    if (branch.kind === "names") return await this.#guarded(branch, this.#list(branch));
    const { grants, masters } = this.#paths;
    return await grants.with(masters, branch.from, (snapshot) => this.#rows(snapshot, branch));
  }

  async #guarded({ inode }: Pick<Place, "inode">, step: Promise<Division>): Promise<Division> {
    try {
      return await step;
    } catch (error) {
      if (inode === this.#top) throw error;
      if (hasCode(error, "PermissionDenied")) return { branches: [], unreadableDirectories: 1 };
      // Another directory may have taken its name since its parent was listed.
      if (hasCode(error, "NotFound")) return { branches: [], unlistedDirectories: 1 };
      throw error;
    }
  }

  async #list(names: Branch & Names): Promise<Division> {
    const { inode: directory, path, isOutside, prefix = "", after } = names;
    const reach = (entries: readonly { name: string; status: FileStatus }[]) => {
      const above = path.endsWith("/") ? path : `${path}/`;
      const reached = entries.map(({ name, status }) => ({ path: above + name, status }));
      return this.#reach(reached, isOutside);
    };
    if (this.#listing === "sync") {
      const page = { directory, after, limit: pageLimit, namesOnly: true };
      const request = { ...page, consistency: "linearizable" } as const;
      const { entries, more } = await this.#paths.read(masterApi.list, request, this.#signal);
      const rest = more ? [{ ...names, after: entries.at(-1)?.name ?? after ?? "" }] : [];
      return merged([{ branches: rest }, await reach(entries)]);
    }
    const request = { directory, prefix, lists: this.#listing === "peek" && prefix === "" };
    const found = await this.#paths.read(masterApi.outlineDirectory, request, this.#signal);
    const size = names.size / found.prefixes.length;
    const branches = found.prefixes.map((longer) => ({ ...names, prefix: longer, size }));
    const unlistedDirectories = found.isListed || prefix !== "" ? 0 : 1;
    return merged([{ branches, unlistedDirectories }, await reach(found.entries)]);
  }

  async #reach(
    entries: readonly { readonly path: string; readonly status: FileStatus }[],
    isOutside: boolean,
  ): Promise<Division> {
    const found: Division[] = [];
    const directories: Place[] = [];
    for (const { path, status } of entries) {
      const { inode, kind, size, nlink, target } = status;
      const mayRecur = isOutside || (kind === "file" && nlink > 1);
      // The rows of a data set are claimed one by one, and a file's row is all that its entry has.
      const isRow = isIndexed(status) && kind === "file";
      if (mayRecur && !isRow && !this.#claim(plainIdOf(inode))) continue;
      // Until its job has succeeded, an output is empty. Only the masters can tell it from an empty result.
      if (status.lineageId !== undefined && (size === 0 || kind === "directory"))
        found.push({ branches: [{ kind: "span", inode, offset: 0, size: 1 }] });
      if (isIndexed(status)) found.push(await this.#guarded(status, this.#open(inode, isOutside)));
      else if (kind === "directory") directories.push({ inode, path, isOutside });
      else if (kind === "file") found.push(fileOf(inode, size));
      else if (kind === "symlink") found.push(linkOf(path, target!));
    }
    const sizes = await this.#sizesOf(directories);
    const branches = directories.map(
      (each) => ({ kind: "names", ...each, size: sizes.get(each.inode) ?? bytesPerEntry }) as const,
    );
    return merged([...found, { branches }]);
  }

  /** Only a sample needs the sizes of directories. */
  async #sizesOf(directories: readonly Place[]): Promise<Map<InodeId, number>> {
    if (this.#listing === "sync" || directories.length === 0) return new Map();
    const request = {
      inodes: directories.map(({ inode }) => inode),
      consistency: "stale",
    } as const;
    const { usages } = await this.#paths.read(masterApi.usageOf, request, this.#signal);
    return new Map(
      usages.map(({ inode, usage }) => [
        inode,
        usage.bytes + bytesPerEntry * Math.max(1, usage.files + usage.directories),
      ]),
    );
  }

  /** Returns the rows at and below an inode of a data set. */
  async #open(inode: InodeId, isOutside: boolean): Promise<Division> {
    if (!isDataSetId(inode)) {
      const request = { root: plainIdOf(inode), withUsers: false };
      const { generations } = await this.#paths.read(masterApi.generations, request, this.#signal);
      // Its first index may take hours.
      if (generations.length === 0) return { branches: [], unlistedDirectories: 1 };
    }
    const { from, to, bytes } = (await rangeAt(this.#paths, inode)).range;
    const size = bytes + bytesPerEntry * (to - from);
    return { branches: from < to ? [{ kind: "rows", from, to, isOutside, size }] : [] };
  }

  async #rows(snapshot: Snapshot, { from, to, isOutside }: Rows): Promise<Division> {
    const { index, first, access } = snapshot;
    const idAt = (position: number) => (first + position) as InodeId;
    const ranges = await index.divide(from - first, to - first);
    if (ranges.length > 1) {
      const branches = ranges.map((each) => {
        const size = each.bytes + bytesPerEntry * (each.to - each.from);
        return { kind: "rows", from: idAt(each.from), to: idAt(each.to), isOutside, size } as const;
      });
      return { branches };
    }
    const found: Division[] = [];
    for (const entry of (await Array.fromAsync(index.between(from - first, to - first))).flat()) {
      const { object, position } = entry;
      if (object === undefined || (isOutside && !this.#claim(idAt(position)))) continue;
      if (object.kind === "symlink") {
        found.push(linkOf(snapshot.pathOf(entry, first !== access.current), object.fingerprint));
        continue;
      }
      const copies = [snapshot.copyOf(entry).blockFile, snapshot.plainCopyOf(entry).blockFile];
      const writeIds = [...new Set(copies.map(({ writeId }) => writeId))];
      found.push(fileOf(copies[0]!.inode, object.size, { writeIds, size: object.size }));
    }
    return merged(found);
  }

  async #follow({ path, target }: Link): Promise<Division> {
    const skip = (reason: string) => {
      this.skippedLinks = sumSkipped(this.skippedLinks, oneSkipped({ path, target, reason }));
      return { branches: [] };
    };
    const found = await this.#paths.resolve(path, { follow: true }).catch((thrown: unknown) => {
      const reason = reasonToSkip(toWeirError(thrown, "Cannot follow a link").code);
      if (reason === undefined) throw thrown;
      return reason;
    });
    if (typeof found === "string") return skip(found);
    const { status, parent } = found;
    const isDirectory = status.kind === "directory";
    if (await this.#isWalked(status.inode, isDirectory ? undefined : parent))
      return { branches: [] };
    if (isDirectory && (await this.#isWithin(this.#top!, status.inode))) return skip(leadsAbove);
    return await this.#reach([{ path, status }], true);
  }

  /** Returns whether the tree has an inode without any link. Files of one `parent` share a request. */
  async #isWalked(inode: InodeId, parent: InodeId | undefined): Promise<boolean> {
    const { grants, masters } = this.#paths;
    if (isDataSetId(inode)) {
      if (isDataSetId(this.#top!)) return await this.#isWithin(inode, this.#top!);
      const { first, access } = await grants.snapshotOf(masters, inode);
      if (first !== access.current) return false;
    }
    const directory = parent ?? inode;
    const known = this.#inside.get(directory) ?? this.#isWithin(directory, this.#top!);
    this.#inside.set(directory, known);
    return await known;
  }

  async #isWithin(inode: InodeId, directory: InodeId): Promise<boolean> {
    const request = { inode, directory, consistency: "stale" } as const;
    return (await this.#paths.read(masterApi.isWithin, request, this.#signal)).isWithin;
  }

  #claim(inode: InodeId): boolean {
    return this.#seen.size < this.#seen.add(inode).size;
  }
}

function fileOf(inode: InodeId, size: number, object?: Span["object"]): Division {
  return {
    branches: size === 0 ? [] : [{ kind: "span", inode, offset: 0, size, object }],
    files: 1,
  };
}

function linkOf(path: string, target: string): Division {
  return { branches: [{ kind: "link", path, target, size: 1 }] };
}

function spansOf(span: Branch & Span): Branch[] {
  const step = Math.ceil(span.size / spansPerSpan / pieceBytes) * pieceBytes;
  return Array.from({ length: Math.ceil(span.size / step) }, (_, index) => ({
    ...span,
    offset: span.offset + index * step,
    size: Math.min(step, span.size - index * step),
  }));
}

function merged(all: readonly Division[]): Division {
  const sumOf = (key: Exclude<keyof Division, "branches">) =>
    all.reduce((sum, each) => sum + (each[key] ?? 0), 0);
  return {
    branches: all.flatMap(({ branches }) => branches),
    files: sumOf("files"),
    unlistedDirectories: sumOf("unlistedDirectories"),
    unreadableDirectories: sumOf("unreadableDirectories"),
  };
}
