/** Lists, restores and empties the trash. Paths are latin1 strings. */
import pMap from "p-map";
import { batchesFrom, batchesOf } from "../../lib/collections/batches.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { maxEmptiedItems, type TrashItem, type TrashItemName } from "../../rpc/protocol/trash.ts";
import { splitPath } from "../path-names.ts";
import { entriesOf, entryWithId, lastDeletionOf, type TrashEntry } from "./entries.ts";
import { type ScannedEntry, scanEntries } from "./scan.ts";
import { PathOperations } from "../paths.ts";

/** Number of concurrent requests. */
const concurrency = 32;

export interface RestoreOptions {
  /** The entry to restore, from a listing. Default: the last deletion at or below the path. */
  readonly id?: number | undefined;
  /** Restores to this path of the same mount instead. A file goes into an existing directory. */
  readonly to?: string | undefined;
  /** Moves files that are in the way to the trash, and accepts directories with other rights. */
  readonly force?: boolean | undefined;
}

/** Counts of files and directories. */
export interface TrashOutcome {
  readonly done: number;
  /** Those that are still in the trash at or below the path. */
  readonly left: number;
}

const ifMissing = undefinedOn("NotFound", "NotDirectory");
const parentOf = (path: string) => path.slice(0, Math.max(1, path.lastIndexOf("/")));
const nameOf = (path: string) => path.slice(path.lastIndexOf("/") + 1);
const joined = (names: readonly string[]) => `/${names.join("/")}`;

export class Trash extends PathOperations {
  /** Returns the entries at and below `path` that the caller may restore, newest first. */
  async list(path: string): Promise<TrashEntry[]> {
    return entriesOf(await this.#items(await this.#canonical(path)));
  }

  /** Like `list`, in bounded memory. */
  async *scan(path: string): AsyncGenerator<ScannedEntry> {
    yield* scanEntries(this.#stream(await this.#canonical(path)));
  }

  /**
   * Undoes a deletion, and recreates the missing directories above it. If it is interrupted, calling
   * it again restores the rest.
   * @throws WeirError `NotFound`; `AlreadyExists`, before any change, if a name is taken;
   *   `QuotaExceeded`; `CrossMount`
   */
  async restore(given: string, { id, to, force = false }: RestoreOptions = {}) {
    const path = await this.#canonical(given);
    const all = await this.#items(path);
    const entries = entriesOf(all);
    const isDirectory = (await this.#status(path))?.kind === "directory";
    const chosen = lastDeletionOf(withId(entries, path, id), path, isDirectory);
    const items = chosen.flatMap((entry) => entry.items);
    if (items.length === 0) throw notInTrash("restore", path);
    const isFile = items.some((item) => item.path === path && item.kind !== "directory");
    const isInto = to !== undefined && isFile && (await this.#status(to))?.kind === "directory";
    const target =
      to === undefined ? path : await this.#canonical(isInto ? `${to}/${nameOf(path)}` : to);
    const targetOf = (item: TrashItem) =>
      joined([...splitPath(target), ...item.path.split("/").slice(1 + splitPath(path).length)]);
    const byDepth: TrashItem[][] = [];
    for (const item of items) (byDepth[item.path.split("/").length] ??= []).push(item);
    const levels = Object.values(byDepth);
    await this.#requireFree(levels, targetOf, force);

    const how = { force, isElsewhere: to !== undefined };
    const directories = new Map([["/", Promise.resolve(rootInodeId)]]);
    const directoryAt = (at: string): Promise<InodeId> => {
      const known = directories.get(at) ?? this.#ensureDirectory(at, directoryAt, how);
      directories.set(at, known);
      return known;
    };
    const restore = async (item: TrashItem) => {
      const at = targetOf(item);
      const inode = await this.#restoreItem(item, await directoryAt(parentOf(at)), at, how);
      if (item.kind === "directory") directories.set(at, Promise.resolve(inode));
    };
    for (const level of levels) await pMap(level, restore, { concurrency });
    return { done: items.length, left: all.length - items.length } satisfies TrashOutcome;
  }

  /**
   * Deletes for good what is in the trash at and below `path`, or only the entry `id`. Leaves the
   * files that the caller neither deleted nor owns.
   * @throws WeirError `NotFound` for an unknown `id`; `InvalidArgument` for an ambiguous one;
   *   `ReadOnly`
   */
  async empty(path: string, { id }: Pick<RestoreOptions, "id"> = {}): Promise<TrashOutcome> {
    const canonical = await this.#canonical(path);
    const outcome = { done: 0, left: 0 };
    const remove = async (batch: readonly TrashItem[]) => {
      const command = { kind: "emptyTrash", items: batch.map(itemName) } as const;
      const { count } = await this.paths.execute(command, `Cannot empty the trash of "${path}"`);
      outcome.done += count;
      outcome.left -= count;
    };
    if (id === undefined) {
      for await (const batch of batchesFrom(this.#stream(canonical), maxEmptiedItems)) {
        outcome.left += batch.length;
        await remove(batch);
      }
      return outcome;
    }
    const all = await this.#items(canonical);
    const chosen = entryWithId(entriesOf(all), canonical, id).flatMap((entry) => entry.items);
    if (chosen.length === 0) throw notInTrash("delete", path);
    outcome.left = all.length;
    for (const batch of batchesOf(chosen, maxEmptiedItems)) await remove(batch);
    return outcome;
  }

  #items(path: string, isExact = false): Promise<TrashItem[]> {
    return Array.fromAsync(this.#stream(path, isExact));
  }

  async *#stream(path: string, isExact = false): AsyncGenerator<TrashItem> {
    const pages = pagesOf(
      (after?: TrashItemName) => this.paths.read(masterApi.listTrash, { path, isExact, after }),
      (page) => (page.more ? itemName(page.items.at(-1)!) : undefined),
    );
    for await (const page of pages) yield* page.items;
  }

  /** Resolves the symbolic links in the existing directories above a path. */
  async #canonical(path: string): Promise<string> {
    const names = splitPath(path);
    // Search from the root, so that thousands of missing names do not cost a request each.
    let [inode, depth] = [rootInodeId, 0];
    for (; depth < names.length - 1; depth++) {
      const found = await this.paths.stat(joined(names.slice(0, depth + 1))).catch(ifMissing);
      if (found?.kind !== "directory") break;
      inode = found.inode;
    }
    if (depth === 0) return joined(names);
    const real = await this.paths.read(masterApi.pathOf, { inode });
    return joined([...splitPath(real.path), ...names.slice(depth)]);
  }

  #status(path: string) {
    return this.paths.stat(path, { follow: false }).catch(ifMissing);
  }

  /** Checks all names first, so that a conflict does not leave half a tree. */
  async #requireFree(
    levels: readonly (readonly TrashItem[])[],
    targetOf: (item: TrashItem) => string,
    force: boolean,
  ): Promise<void> {
    const missing = new Set<string>();
    const check = async (item: TrashItem) => {
      const at = targetOf(item);
      const found = missing.has(parentOf(at)) ? undefined : await this.#status(at);
      if (found?.kind !== "directory" && item.kind === "directory") missing.add(at);
      if (found === undefined || found.inode === item.inode) return;
      if (found.kind === "directory" ? item.kind === "directory" : force) return;
      const hint = found.kind === "directory" ? "move it" : "use --force to move it to the trash";
      const other = at === item.path ? "use --to" : "choose another target";
      throw new WeirError(
        "AlreadyExists",
        `Cannot restore "${item.path}": "${at}" exists already; ${hint}, or ${other}`,
      );
    };
    for (const level of levels) await pMap(level, check, { concurrency });
  }

  /** Returns a directory. A missing one comes from the trash, or is created as a private one. */
  async #ensureDirectory(
    path: string,
    directoryAt: (path: string) => Promise<InodeId>,
    how: { readonly force: boolean; readonly isElsewhere: boolean },
  ): Promise<InodeId> {
    const found = await this.#status(path);
    if (found !== undefined) return found.inode;
    const parent = await directoryAt(parentOf(path));
    const deleted = how.isElsewhere ? [] : await this.#items(path, true);
    const item = deleted.findLast(({ kind }) => kind === "directory");
    if (item !== undefined) return this.#restoreItem(item, parent, path, how);
    const { inodes, owner } = this.paths;
    return (await inodes.mkdir(parent, nameOf(path), { mode: 0o700, ...owner })).inode;
  }

  async #restoreItem(
    item: TrashItem,
    parent: InodeId,
    path: string,
    how: { readonly force: boolean; readonly isElsewhere: boolean },
  ): Promise<InodeId> {
    const command = { item: itemName(item), parent, name: nameOf(path), ...how };
    return (await this.paths.inodes.restoreTrash(command)).inode;
  }
}

function itemName({ path, id }: TrashItemName): TrashItemName {
  return { path, id };
}

function withId(entries: readonly TrashEntry[], path: string, id: number | undefined) {
  return id === undefined ? entries : entryWithId(entries, path, id);
}

function notInTrash(verb: string, path: string): WeirError {
  const reason = "the trash has no such entry; see weir trash ls";
  return new WeirError("NotFound", `Cannot ${verb} "${path}": ${reason}`);
}
