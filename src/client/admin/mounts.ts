/** The stores that a cluster has in its namespace: mounts them, changes them while they are in use, takes them away. */
import { WeirError } from "../../lib/errors.ts";
import type { MountId, WritebackOpId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus, MountInfo } from "../../rpc/protocol/namespace.ts";
import {
  changeFields,
  type MountChanges,
  mountFields,
  type MountOptions,
  unionFields,
  type UnionOptions,
} from "./mount-options.ts";
import type { Paths } from "../paths.ts";

/** Changes on their way to a store that one command gives up. */
const givenUpAtOnce = 1000;

export class Mounts {
  readonly #paths: Paths;

  constructor(paths: Paths) {
    this.#paths = paths;
  }

  async all(): Promise<readonly MountInfo[]> {
    return (await this.#paths.read(masterApi.mounts, {})).mounts;
  }

  /** Mounts a store at a path whose parent exists. Credentials in `options` are never shown again. */
  async add(
    path: string,
    uri: string,
    options: MountOptions = {},
  ): Promise<{ id: MountId | undefined; status: FileStatus }> {
    const { parent, name } = await this.#paths.place(path);
    const fields = mountFields(uri, { owner: this.#paths.owner, ...options });
    const { id, status } = await this.#paths.execute(
      { kind: "mount", parent, name, ...fields },
      `Cannot mount "${uri}" at "${path}"`,
    );
    return { id: id as MountId | undefined, status: status ?? (await this.#paths.stat(path)) };
  }

  /** Mounts several stores under one path. */
  async addUnion(path: string, options: UnionOptions): Promise<void> {
    const { parent, name } = await this.#paths.place(path);
    const fields = unionFields({ owner: this.#paths.owner, ...options });
    await this.#paths.execute(
      { kind: "mount", parent, name, ...fields },
      `Cannot mount ${String(options.layers.length)} layers at "${path}"`,
    );
  }

  /** Changes a mount while it is in use; what `changes` does not name stays. */
  async update(path: string, changes: MountChanges): Promise<void> {
    const operation = `Cannot update the mount at "${path}"`;
    const mount = await this.#at(path, operation);
    await this.#paths.execute({ kind: "updateMount", mount, ...changeFields(changes) }, operation);
  }

  /**
   * Takes a mount away; its store keeps its files. `force`: also when changes have not reached it, or content is in no store:
   * those are lost. Resolves with the number of changes that were given up.
   */
  async remove(path: string, options: { readonly force?: boolean } = {}): Promise<number> {
    const operation = `Cannot unmount "${path}"`;
    const place = await this.#paths.place(path);
    if (options.force !== true) {
      await this.#paths.execute({ kind: "unmount", ...place }, operation);
      return 0;
    }
    const mount = await this.#at(path, operation);
    let givenUp = 0;
    for (let isMounted = true; isMounted; ) {
      const after = { mountId: mount, op: 0 as WritebackOpId };
      const request = { after, onlyFailed: false, limit: givenUpAtOnce };
      const { writeback } = await this.#paths.read(masterApi.writeback, request);
      const force = writeback.filter(({ mountId }) => mountId === mount).map(({ op }) => op);
      const { id } = await this.#paths.execute({ kind: "unmount", ...place, force }, operation);
      givenUp += force.length;
      isMounted = id !== undefined && id > 0;
    }
    return givenUp;
  }

  async #at(path: string, operation: string): Promise<MountId> {
    const mount = (await this.all()).find((each) => each.path === path);
    if (mount !== undefined) return mount.id;
    throw new WeirError("NotFound", `${operation}: it is no mount point`);
  }
}
