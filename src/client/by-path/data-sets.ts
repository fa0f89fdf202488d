/** Operations on whole data sets and their generations. Paths are latin1 strings. */
import { type Difference, differences } from "../../data-sets/compare.ts";
import { resolveIn } from "../../data-sets/selection.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import { type InodeId, isDataSetId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import {
  currentName,
  generationNamed,
  plainIdOf,
  splitStablePath,
} from "../../lib/stable-paths.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { Generation, IndexSource } from "../../rpc/protocol/data-sets.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { GenerationReader } from "../../rpc/protocol/master/data-sets.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { PathOperations, type Paths } from "../paths.ts";
import { FileList } from "./file-list.ts";

/** A generation's number, its name, or at least the first 7 digits of its commit. */
export type GenerationRef = number | string;

export type GenerationList = Infer<typeof masterApi.generations.response>;

export interface WaitOptions {
  /** Receives the number of files indexed so far. */
  readonly onProgress?: ((files: number) => void) | undefined;
  /** Ends the wait, but not the build. */
  readonly signal?: AbortSignal | undefined;
}

export interface SyncOptions extends WaitOptions {
  /** Where the objects are named from now on. "listing" takes all of the UFS. Default: as before. */
  readonly source?: IndexSource | "listing" | undefined;
}

/** A client that has used the generation with this number in the last minutes. */
export interface Reader extends Omit<GenerationReader, "first"> {
  readonly generation: number;
}

export interface Switched {
  /** The current one. */
  readonly generation: Generation;
  /** The readers of all others. */
  readonly readers: readonly Reader[];
}

export interface RolledBack extends Switched {
  /** Whether a sync is still running, whose generation will replace this one. */
  readonly isSyncing: boolean;
}

export interface Synced extends Switched {
  readonly added: number;
  readonly changed: number;
  readonly removed: number;
  /** All files, if the earlier index is damaged. The other counts are then 0. */
  readonly uncompared?: number;
}

/** The methods that take a path throw `InvalidArgument` unless it is in a data set. */
export class DataSets extends PathOperations {
  /** Lists the generations, the current one last. `withUsers` adds the recorded runs, which takes a scan. */
  async generations(path: string, { withUsers = false } = {}): Promise<GenerationList> {
    return this.#list(await this.#rootOf(path), { withUsers });
  }

  /**
   * Waits until the syncs that were requested so far have ended, and returns the current generation.
   * @throws WeirError `InvalidArgument` if the last has failed; `Unavailable` if it makes no progress
   */
  async wait(path: string, options: WaitOptions = {}): Promise<Generation> {
    return this.#wait(await this.#rootOf(path), `Cannot index ${quoted(path)}`, options);
  }

  /**
   * Builds the next generation, waits until it is the current one, and counts the files that differ.
   * If none does, the generation stays. Superuser only. @throws WeirError as `wait`
   */
  async sync(path: string, { source, ...options }: SyncOptions = {}): Promise<Synced> {
    const root = await this.#rootOf(path);
    const operation = `Cannot sync ${quoted(path)}`;
    const before = (await this.#list(root)).generations.at(-1);
    // The root's mode decides who may read all of it, and so must follow the UFS too.
    await this.paths.read(masterApi.syncName, { parent: root.inode, name: "" }, options.signal);
    const listsAll = source === "listing";
    const command = { mount: root.mountId, source: listsAll ? undefined : source, listsAll };
    await this.paths.execute({ kind: "syncDataSet", ...command }, operation);
    const generation = await this.#wait(root, operation, options);
    const counts = { added: before ? 0 : generation.files, changed: 0, removed: 0 };
    const isNew = before !== undefined && before.first !== generation.first;
    const isDamaged = isNew && before.damage !== undefined;
    if (isNew && !isDamaged)
      for await (const { kind } of this.#differences(before, generation)) counts[kind]++;
    const readers = olderReadersOf(await this.#list(root));
    return { generation, readers, ...counts, ...(isDamaged && { uncompared: generation.files }) };
  }

  /**
   * Makes an earlier generation the current one. Default: the previous one. Superuser only.
   * @param options.force Goes on even if some of its files are readable only while they are cached.
   */
  async rollBack(
    path: string,
    generation?: GenerationRef,
    { force = false } = {},
  ): Promise<RolledBack> {
    const root = await this.#rootOf(path);
    const operation = `Cannot roll back ${quoted(path)}`;
    const { generations } = await this.#list(root);
    const target =
      generation === undefined ? generations.at(-2) : await this.#find(root, path, generation);
    if (target === undefined)
      throw new WeirError("NotFound", `${operation}: it has no earlier generation`);
    const gone = force ? undefined : await this.#goneFileOf(target, generations.at(-1)!);
    if (gone !== undefined) {
      const reason = `its UFS keeps no versions, and may no longer have ${quoted(gone)} of generation ${target.number}`;
      const hint = "restore the files and sync, or use --force if they are all cached";
      throw new WeirError("InvalidArgument", `${operation}: ${reason}; ${hint}`);
    }
    const command = { mount: root.mountId, number: target.number };
    await this.paths.execute({ kind: "rollBackDataSet", ...command }, operation);
    await this.paths.grants.latestOf(this.paths.masters, root.inode);
    const list = await this.#list(root);
    const isSyncing = list.requested > list.ended;
    return { generation: target, readers: olderReadersOf(list), isSyncing };
  }

  /** Leaves a replaced generation to the data set's creator and administrators, at once. Superuser only. */
  async close(path: string, generation: GenerationRef): Promise<Generation> {
    const root = await this.#rootOf(path);
    const found = await this.#find(root, path, generation);
    const command = { kind: "closeGeneration", mount: root.mountId, number: found.number } as const;
    await this.paths.execute(command, `Cannot close generation ${found.number} of ${quoted(path)}`);
    return { ...found, isClosed: true };
  }

  /** Names a generation, which keeps it, and opens a closed one. Default: the current one. Superuser only. */
  async name(path: string, name: string, generation?: GenerationRef): Promise<Generation> {
    if (name === currentName) {
      const reason = `"${name}" always means the current one`;
      throw new WeirError(
        "InvalidArgument",
        `Cannot name a generation of ${quoted(path)}: ${reason}`,
      );
    }
    return { ...(await this.#rename(path, generation, name)), name };
  }

  /** Removes a generation's name, so that it goes once nothing uses it. Superuser only. */
  async unname(path: string, generation: GenerationRef): Promise<Generation> {
    return { ...(await this.#rename(path, generation, undefined)), name: undefined };
  }

  /**
   * Mounts a generation at the path `at`. It shares the data set's cache, and stays until it is unmounted.
   * Like a new data set, it is private unless `shared`. Superuser only.
   */
  async mount(
    path: string,
    generation: GenerationRef,
    at: string,
    { shared = false } = {},
  ): Promise<void> {
    const { first } = await this.#find(await this.#rootOf(path), path, generation);
    const ufs = { uri: "", readOnly: true, options: {}, generation: first };
    const location = await this.paths.parentAndNameOf(at);
    await this.paths.execute(
      { kind: "mount", ...location, ...ufs, shared, owner: this.paths.owner },
      `Cannot mount a generation of ${quoted(path)} at ${quoted(at)}`,
    );
  }

  /** Yields the files that differ between two generations, by their keys. Default `to`: the current one. */
  async *compare(
    path: string,
    from: GenerationRef,
    to?: GenerationRef,
  ): AsyncGenerator<Difference> {
    const root = await this.#rootOf(path);
    yield* this.#differences(await this.#find(root, path, from), await this.#find(root, path, to));
  }

  /**
   * Returns the files below a directory of a data set. Default: those of the generation that the path
   * leads to.
   */
  async fileList(path: string, generation?: GenerationRef): Promise<FileList> {
    const { grants, masters } = this.paths;
    const { status, rest = "" } = await this.#split(path);
    const stable = splitStablePath(rest);
    const [wanted, below] = [generation ?? stable?.name, stable ? (stable.rest ?? "") : rest];
    const inode =
      wanted === undefined ? status.inode : (await this.#find(status, path, wanted)).first;
    return grants.with(masters, inode, async (snapshot) => {
      const found = await resolveIn(snapshot.index, `${below}/`, { follow: true, shown: path });
      if ("entry" in found) return FileList.of(this.paths, snapshot, found.entry);
      throw notInDataSet(path);
    });
  }

  /** If an inode is inside a data set, keeps its generation for as long as this client is open. */
  hold(inode: InodeId): void {
    if (isDataSetId(plainIdOf(inode))) this.paths.grants.hold(this.paths.masters, inode);
  }

  /** Returns a file of `older` that `current` has replaced or removed, unless the UFS keeps its version. */
  async #goneFileOf(older: Generation, current: Generation): Promise<string | undefined> {
    if (older.commit !== undefined || older.files === 0 || (older.damage ?? current.damage))
      return undefined;
    const { grants, masters } = this.paths;
    return grants.with(masters, older.first, async (snapshot) => {
      // That saves a versioned bucket the pass over both indexes.
      if (snapshot.isPinned(await snapshot.index.fileAt(0))) return undefined;
      for await (const { kind, key } of this.#differences(older, current)) {
        const entry = kind === "added" ? undefined : await snapshot.index.find(key);
        if (entry && entry.object!.kind !== "symlink" && !snapshot.isPinned(entry)) return key;
      }
      return undefined;
    });
  }

  async *#differences(before: Generation, after: Generation): AsyncGenerator<Difference> {
    if (before.first === after.first) return;
    const { grants, masters } = this.paths;
    const [left, right] = await Promise.all(
      [before, after].map(({ first }) => grants.snapshotOf(masters, first)),
    );
    // A large index takes longer to read than an unused generation stays.
    using holds = new DisposableStack();
    for (const { first } of [before, after]) holds.use(grants.hold(masters, first));
    yield* differences(left!.index, right!.index);
  }

  async #wait(root: FileStatus, operation: string, { onProgress, signal }: WaitOptions) {
    let target: number | undefined;
    for (const retry = new Retry(policies.poll); ;) {
      const { generations, requested, ended, build, error } = await this.#list(root, { signal });
      if (ended >= (target ??= requested)) {
        if (error !== undefined) throw new WeirError("InvalidArgument", `${operation}: ${error}`);
        // The change feed would announce the generation too, but only a moment later.
        await this.paths.grants.latestOf(this.paths.masters, root.inode);
        return generations.at(-1)!;
      }
      if (build?.error !== undefined)
        throw new WeirError("Unavailable", `${operation}: ${build.error}; the workers keep trying`);
      onProgress?.(build?.files ?? 0);
      await retry.pause();
    }
  }

  async #rename(path: string, generation: GenerationRef | undefined, name: string | undefined) {
    const root = await this.#rootOf(path);
    const found = await this.#find(root, path, generation);
    const command = {
      kind: "nameGeneration",
      mount: root.mountId,
      number: found.number,
      name,
    } as const;
    await this.paths.execute(command, `Cannot name generation ${found.number} of ${quoted(path)}`);
    return found;
  }

  async #find(
    root: FileStatus,
    path: string,
    wanted: GenerationRef | undefined,
  ): Promise<Generation> {
    const { generations } = await this.#list(root);
    const found = generationNamed(generations, `${wanted ?? currentName}`);
    if (found !== undefined) return found;
    const isCommit = typeof wanted === "string" && /^[\da-f]{7,}$/.test(wanted);
    const ofCommit = generations.filter(({ commit }) => isCommit && commit?.startsWith(wanted));
    if (ofCommit.length === 1) return ofCommit[0]!;
    // Other patterns make another generation from the same commit.
    if (ofCommit.length > 1) {
      const numbers = ofCommit.map(({ number }) => number).sort((a, b) => a - b);
      const reason = `commit ${wanted} has the generations ${numbers.join(", ")}; give one of these numbers`;
      throw new WeirError("InvalidArgument", `Cannot use ${quoted(path)}: ${reason}`);
    }
    const what =
      wanted === undefined ? "generation yet" : `generation "${wanted}"; see weir data-set ls`;
    throw new WeirError("NotFound", `Cannot use ${quoted(path)}: it has no ${what}`);
  }

  #list(
    { inode: root }: FileStatus,
    { withUsers = false, signal }: { withUsers?: boolean } & WaitOptions = {},
  ) {
    return this.paths.read(masterApi.generations, { root, withUsers }, signal);
  }

  async #rootOf(path: string): Promise<FileStatus> {
    return (await this.#split(path)).status;
  }

  /** Divides a path at the root of its data set. That needs no index, which may be missing or damaged. */
  async #split(path: string) {
    const { masters, config } = this.paths;
    const request = { path, follow: true, consistency: "linearizable" } as const;
    const limits = { deadlineMs: config.client.operationTimeoutMs, idempotent: true };
    const found = await masters.send(masterApi.resolve, request, limits);
    if (found.status.isIndexed === true) return found;
    throw notInDataSet(path);
  }
}

/** Returns the readers of all generations. Only an administrator's list has any. */
export function readersOf({ generations, readers = [] }: GenerationList): Reader[] {
  const numbers = new Map(generations.map(({ first, number }) => [first, number]));
  return readers.map(({ first, ...reader }) => ({ generation: numbers.get(first)!, ...reader }));
}

function olderReadersOf(list: GenerationList): Reader[] {
  return readersOf(list).filter(({ generation }) => generation !== list.generations.at(-1)!.number);
}

function notInDataSet(path: string): WeirError {
  const hint = "declare one with weir fs mount --immutable";
  return new WeirError(
    "InvalidArgument",
    `Cannot use ${quoted(path)}: it is not in a data set; ${hint}`,
  );
}

/** Returns whether a status is that of a data set's root or of one of its entries. */
export function isIndexed({ inode, isIndexed: isRoot }: FileStatus): boolean {
  return isRoot === true || isDataSetId(inode);
}

/** Describes the rows at and below an inode of a data set, for a data job. */
export function rangeAt({ grants, masters }: Paths, inode: InodeId) {
  return grants.with(masters, inode, async (snapshot) => {
    const { index, first, access } = snapshot;
    const entry = isDataSetId(inode) ? await snapshot.entryOf(inode) : undefined;
    const { from, to, bytes, files } = await index.rangeOf(entry);
    const baseLength = entry?.key.length ?? 0;
    const range = {
      from: (first + from) as InodeId,
      to: (first + to) as InodeId,
      baseLength,
      bytes,
    };
    const rangeFiles = (access.clusterVersion ?? 0) >= 18 ? files : undefined;
    return { root: access.root.inode, range, rangeFiles, below: entry?.key.replace(/\/$/, "") };
  });
}
