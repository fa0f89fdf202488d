/** Manages write-back operations: namespace changes not yet applied to the UFS. */
import type { WritebackOpId } from "../../lib/ids.ts";
import type {
  WritebackCursor,
  WritebackEntry,
  WritebackListing,
} from "../../rpc/protocol/master/storage.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { ConflictInfo } from "../../rpc/protocol/conflicts.ts";
import { pagesOf } from "../../lib/collections/pages.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { PathOperations } from "../paths.ts";

const pageLimit = 1000;
const maxListed = 100_000;

/** Converts an entry's mount-relative paths to absolute paths. */
export function withAbsolutePaths({ mount, path, to, ...rest }: WritebackEntry) {
  const at = (below: string) => (mount === "/" ? `/${below}` : `${mount}/${below}`);
  return { ...rest, path: at(path), to: to === undefined ? undefined : at(to) };
}

export class Writeback extends PathOperations {
  /** Counts queued and running operations, for one path or the whole cluster. */
  async count(path?: string): Promise<number> {
    const inode = path === undefined ? undefined : (await this.paths.stat(path)).inode;
    return (await this.paths.read(masterApi.pendingWritebackOps, { inode })).count;
  }

  /** Yields outstanding operations; with `onlyFailed`, only those that failed permanently. */
  async *all(options: { readonly onlyFailed: boolean }): AsyncGenerator<WritebackEntry, void> {
    for await (const page of this.pages(options)) yield* page.writeback;
  }

  /** Returns the first 100,000 results of `all`. */
  async list(options: { readonly onlyFailed: boolean }): Promise<WritebackEntry[]> {
    const found: WritebackEntry[] = [];
    for await (const each of this.all(options)) if (found.push(each) >= maxListed) break;
    return found;
  }

  /** Yields all pages of `page`. */
  pages(options: {
    readonly onlyFailed: boolean;
    readonly path?: string | undefined;
  }): AsyncGenerator<WritebackListing, void> {
    const fetch = (after?: WritebackCursor) => this.page({ ...options, after, limit: pageLimit });
    return pagesOf(fetch, ({ next }) => next);
  }

  /**
   * Returns one page of outstanding operations. If there are more, `next` is the cursor to
   * continue. With a `path`, lists the changes at or below it that the caller may see, including
   * the files for which nothing is queued.
   * @throws WeirError `NotPermitted` or `PermissionDenied` for an ordinary user without a `path`
   */
  async page(request: {
    after: WritebackCursor | undefined;
    onlyFailed: boolean;
    limit: number;
    path?: string | undefined;
  }): Promise<WritebackListing> {
    const { path, ...query } = request;
    if (path === undefined) return await this.paths.read(masterApi.writeback, query);
    const { inode } = await this.paths.stat(path);
    return await this.paths.read(masterApi.writebackAt, { ...query, inode });
  }

  /** Says in one line what the write-back at or below `path` waits for, if anything. */
  async waitsFor(path: string): Promise<string | undefined> {
    const { inode } = await this.paths.stat(path);
    return (await this.paths.read(masterApi.writebackWait, { inode })).waitsFor;
  }

  /** Counts all operations, and returns the age of the oldest change. Unlike `count`, hurries none. */
  backlog() {
    return this.paths.read(masterApi.writebackBacklog, {});
  }

  /** Returns one page of conflicts. If there are more, `next` is the cursor to continue. */
  conflictsPage(after: string | undefined) {
    return this.paths.read(masterApi.conflicts, { after });
  }

  /** Yields the conflicts with changes made directly in a UFS. @throws WeirError `NotPermitted` */
  async *allConflicts(): AsyncGenerator<ConflictInfo> {
    const fetch = (after?: string) => this.conflictsPage(after);
    for await (const page of pagesOf(fetch, ({ next }) => next)) yield* page.conflicts;
  }

  /** Returns all results of `allConflicts`. */
  conflicts(): Promise<ConflictInfo[]> {
    return Array.fromAsync(this.allConflicts());
  }

  /**
   * Removes these conflicts from the list. Files saved to preserve a conflicting version remain.
   */
  async dismiss(conflicts: readonly Pick<ConflictInfo, "id">[]): Promise<void> {
    for (let from = 0; from < conflicts.length; from += pageLimit) {
      const ids = conflicts.slice(from, from + pageLimit).map(({ id }) => id);
      await this.paths.execute({ kind: "dismissConflicts", ids }, "Cannot dismiss conflicts");
    }
  }

  /**
   * Reverts a closed file to its version in the UFS, keeping the newer content as `.NAME.partial-N`.
   * Returns false if the revert has not finished after 5 s; it then completes in the background.
   * @throws WeirError `NotPermitted`; `InvalidArgument` if the file is open or not in the UFS
   */
  async revert(path: string): Promise<boolean> {
    const { inode } = await this.paths.stat(path);
    await this.paths.execute({ kind: "revert", inode }, `Cannot revert "${path}"`);
    const isReverted = async () => (await this.paths.stat(path)).persistence === "persisted";
    return pollUntil(policies.poll, { timeoutMs: 5000 }, isReverted);
  }

  /** Requeues failed operations. */
  async retry(ops: readonly WritebackOpId[]): Promise<void> {
    for (const op of ops) {
      const operation = `Cannot retry operation ${op}`;
      await this.paths.execute({ kind: "retryWriteback", op }, operation);
    }
  }

  /**
   * Discards failed operations without applying them to the UFS. Renames are an exception: if the
   * UFS rejected the new name, the object is renamed to `weir-renamed-N`, and a rename that failed
   * for another reason cannot be discarded.
   */
  async discard(ops: readonly WritebackOpId[]): Promise<void> {
    for (const op of ops) {
      const operation = `Cannot discard operation ${op}`;
      await this.paths.execute({ kind: "discardWriteback", op }, operation);
    }
  }
}
