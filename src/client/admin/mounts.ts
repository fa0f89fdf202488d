/** Adds, reconfigures and removes UFS mounts. */
import { WeirError } from "../../lib/errors.ts";
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { MountInfo } from "../../rpc/protocol/types/mounts.ts";
import type { MountTraffic } from "../../rpc/protocol/traffic.ts";
import {
  changeFields,
  type MountChanges,
  mountFields,
  type MountOptions,
  unionFields,
  type UnionOptions,
} from "./mount-options.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { redactUri } from "../../lib/redact-uri.ts";
import { PathOperations } from "../paths.ts";

/** Maximum number of write-back operations discarded by one command. */
const discardBatchSize = 1000;

export interface TrafficByMount {
  /** The Unix time at which counting began. A restart of all masters resets the counts. */
  readonly sinceMs: number;
  readonly mounts: readonly (MountTraffic & Pick<MountInfo, "path" | "uri">)[];
}

export class Mounts extends PathOperations {
  async all(): Promise<readonly MountInfo[]> {
    return (await this.paths.read(masterApi.mounts, {})).mounts;
  }

  /** Returns the reads and UFS fetches of each mount that the caller can reach. */
  async traffic(): Promise<TrafficByMount> {
    const [all, sums] = await Promise.all([
      this.all(),
      this.paths.read(masterApi.mountTraffic, {}),
    ]);
    const byId = new Map(sums.mounts.map((counts) => [counts.mountId, counts]));
    const mounts = all.flatMap(({ id, path, uri }) => {
      const counts = byId.get(id);
      return counts === undefined ? [] : { ...counts, path, uri };
    });
    return { sinceMs: sums.sinceMs, mounts };
  }

  /** Returns the mount at a path, following symbolic links. @throws WeirError `NotFound` */
  async get(path: string): Promise<MountInfo> {
    const { mountPoint, mountId } = await this.paths.stat(path);
    const mount = (await this.all()).find(({ id }) => id === mountId);
    if (mountPoint && mount !== undefined) return mount;
    throw new WeirError("NotFound", `Cannot find a mount at "${path}": it is not a mount point`);
  }

  /** Mounts a UFS at a path whose parent exists. Credentials in `options` cannot be read back. */
  async add(
    path: string,
    uri: string,
    options: MountOptions = {},
  ): Promise<{ id: MountId | undefined; status: FileStatus }> {
    const { parent, name } = await this.paths.parentAndNameOf(path);
    const fields = mountFields(uri, { owner: this.paths.owner, ...options });
    const { mount, status } = await this.paths.execute(
      { kind: "mount", parent, name, ...fields },
      `Cannot mount "${redactUri(uri)}" at "${path}"`,
    );
    return { id: mount, status };
  }

  /** Mounts several UFSs as layers of one directory. */
  async addUnion(path: string, options: UnionOptions): Promise<void> {
    const { parent, name } = await this.paths.parentAndNameOf(path);
    const fields = unionFields({ owner: this.paths.owner, ...options });
    await this.paths.execute(
      { kind: "mount", parent, name, ...fields },
      `Cannot mount ${options.layers.length} layers at "${path}"`,
    );
  }

  /**
   * Reconfigures a mount while it is in use. Omitted settings are unchanged. Waits until the known
   * files have a new default owner or mode, and reports how many entries have been visited.
   */
  async update(
    path: string,
    changes: MountChanges,
    onProgress?: (visited: number) => void,
  ): Promise<void> {
    const operation = `Cannot update the mount at "${path}"`;
    const mount = await this.#at(path, operation);
    if (changes.immutable === false) await this.#requireNoRuns(path, operation);
    const command = {
      kind: "updateMount",
      mount,
      ...changeFields(changes),
      owner: this.paths.owner,
    } as const;
    const { treeOp } = await this.paths.execute(command, operation);
    if (treeOp === undefined) return;
    for (const retry = new Retry(policies.poll); ;) {
      const { treeOps } = await this.paths.read(masterApi.treeOps, {});
      const found = treeOps.find(({ id }) => id === treeOp);
      if (found?.state !== "running") return;
      onProgress?.(found.scanned);
      await retry.pause();
    }
  }

  /**
   * Removes a mount; the UFS keeps its files. `force` discards unpersisted changes. Returns the
   * number of discarded write-back operations.
   */
  async remove(path: string, options: { readonly force?: boolean } = {}): Promise<number> {
    const operation = `Cannot unmount "${path}"`;
    const location = await this.paths.parentAndNameOf(path);
    if (options.force !== true) {
      await this.#requireNoRuns(path, operation);
      await this.paths.execute({ kind: "unmount", ...location }, operation);
      return 0;
    }
    const mount = await this.#at(path, operation);
    let discarded = 0;
    for (let isMounted = true; isMounted;) {
      const after = { mountId: mount, op: 0 as WritebackOpId };
      const request = { after, onlyFailed: false, limit: discardBatchSize };
      const { writeback } = await this.paths.read(masterApi.writeback, request);
      const force = writeback.filter(({ mountId }) => mountId === mount).map(({ op }) => op);
      const { count } = await this.paths.execute(
        { kind: "unmount", ...location, force },
        operation,
      );
      discarded += force.length;
      isMounted = count > 0;
    }
    return discarded;
  }

  /** An unmount removes a data set's generations, without which its recorded runs cannot be repeated. */
  async #requireNoRuns(path: string, operation: string): Promise<void> {
    const status = await this.paths.stat(path, { follow: false }).catch(() => undefined);
    if (status?.isIndexed !== true) return;
    const request = { root: status.inode, withUsers: true };
    const [run] = (await this.paths.read(masterApi.generations, request)).runs;
    if (run === undefined) return;
    const hint =
      "delete the job, or unmount with --force, after which it cannot run again on those files";
    throw new WeirError("Busy", `${operation}: job ${run.lineage} has read this data set; ${hint}`);
  }

  async #at(path: string, operation: string): Promise<MountId> {
    const mount = (await this.all()).find((each) => each.path === path);
    if (mount !== undefined) return mount.id;
    throw new WeirError("NotFound", `${operation}: it is not a mount point`);
  }
}
