/**
 * Brings one path into agreement with its UFS, for programs that share the UFS with direct readers
 * and writers. The path need not exist, and symbolic links are not followed.
 */
import { systemClock } from "../../lib/clock.ts";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { untilChangesPersisted } from "../../rpc/pending-changes.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { TreeSync } from "./tree-sync.ts";
import type { ResolvedFile } from "../file-system.ts";
import { splitPath } from "../path-names.ts";
import { PathOperations } from "../paths.ts";

interface RefreshOptions {
  /** How much to load: nothing, the path itself, also its entries, or everything below it. */
  readonly scope: "none" | "name" | "directory" | "tree";
  /** The id of the mount that the path must be on. */
  readonly mount?: number | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** The longest existing prefix of a path, which has `depth` components. */
type Prefix = ResolvedFile & { readonly depth: number };

export class UfsBarriers extends PathOperations {
  /**
   * Loads the changes that were made directly in the UFS before this call.
   * @throws WeirError `CrossMount` if the path is not on `mount`; the error of the UFS
   */
  async refresh(path: string, { scope, mount, signal }: RefreshOptions): Promise<void> {
    const names = splitPath(path);
    let found = await this.#longestPrefix(names);
    // Each lookup can reveal a directory in which the next name has to be looked up.
    for (let depth = scope === "none" ? Infinity : -1; found.depth > depth;) {
      depth = found.depth;
      const location = entryToward(names, found);
      if (location === undefined) break;
      // In a directory that the caller may search but not list, the sync interval applies.
      await this.paths
        .read(masterApi.syncName, location, signal)
        .catch(undefinedOn("NotFound", "PermissionDenied"));
      found = await this.#longestPrefix(names);
    }
    const { kind, mountId } = found.status;
    if (mount !== undefined && (mountId !== mount || kind === "symlink")) {
      const reason = `it leads through a symbolic link, or is not on mount ${mount}`;
      throw new WeirError("CrossMount", `Cannot use "${path}": ${reason}`);
    }
    const isDirectory = found.depth === names.length && kind === "directory";
    if (!isDirectory || scope === "none" || scope === "name") return;
    const sync = new TreeSync(this.paths, { recursive: scope === "tree", signal });
    await sync.runAt({ inode: found.status.inode, path });
  }

  /**
   * Waits for the write-back that is queued at or below a path. Returns false if `signal` aborts.
   * @throws WeirError `DeadlineExceeded` if the UFS keeps refusing a change
   */
  async settle(path: string, signal: AbortSignal): Promise<boolean> {
    const names = splitPath(path);
    const found = await this.#longestPrefix(names);
    const { parent: inode = found.status.inode, name = "" } = entryToward(names, found) ?? {};
    try {
      await untilChangesPersisted(
        (lastOp) => this.paths.read(masterApi.pendingChanges, { inode, name, lastOp }),
        `Cannot persist "${path}"`,
        { clock: systemClock, signal },
      );
      return true;
    } catch (error) {
      if (signal.aborted) return false;
      throw error;
    }
  }

  /** Tries the path and its parent, then bisects, because a path can have thousands of names. */
  async #longestPrefix(names: readonly string[]): Promise<Prefix> {
    let best: Prefix | undefined;
    for (let low = 0, high = names.length; low <= high;) {
      const depth = high >= names.length - 1 ? high : Math.ceil((low + high) / 2);
      const found = await this.paths
        .resolve(`/${names.slice(0, depth).join("/")}`, { noSymlinks: true })
        .catch(depth === 0 ? undefined : undefinedOn("NotFound", "NotDirectory"));
      if (found === undefined) high = depth - 1;
      else {
        best = { ...found, depth };
        low = depth + 1;
      }
    }
    return best!;
  }
}

/** Returns the first missing name of a path, or else its last name, unless that is a mount point. */
function entryToward(names: readonly string[], { status, parent, depth }: Prefix) {
  const name = names[depth];
  if (name !== undefined && status.kind === "directory") return { parent: status.inode, name };
  if (status.mountPoint || parent === undefined) return undefined;
  return { parent, name: names[depth - 1]! };
}
