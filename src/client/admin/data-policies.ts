/**
 * Migration policies move or copy files between UFSs by age and name, on demand or on a schedule.
 */
import { WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { DataPolicyInfo, Migration, TreeOpInfo } from "../../rpc/protocol/types/tree-ops.ts";
import type { Paths } from "../paths.ts";
import type { TreeOps } from "./tree-ops.ts";

export class DataPolicies {
  readonly #paths: Paths;
  readonly #treeOps: TreeOps;

  constructor(paths: Paths, treeOps: TreeOps) {
    this.#paths = paths;
    this.#treeOps = treeOps;
  }

  /** Returns all policies in creation order, with their recent runs. */
  async all(): Promise<readonly DataPolicyInfo[]> {
    return (await this.#paths.read(masterApi.dataPolicies, {})).policies;
  }

  /** @throws WeirError `NotFound` */
  async get(name: string): Promise<DataPolicyInfo> {
    const found = (await this.all()).find((each) => each.name === name);
    if (found !== undefined) return found;
    throw new WeirError("NotFound", `Cannot find the migration policy "${name}": there is none`);
  }

  /** Creates or updates the named policy for a directory tree. */
  async set(
    name: string,
    path: string,
    options: { readonly migration: Migration; readonly everyMs: number | undefined },
  ): Promise<void> {
    if (options.migration.pattern !== undefined) compileGlob(options.migration.pattern);
    const { inode } = await this.#paths.stat(path);
    const operation = `Cannot set the migration policy "${name}"`;
    await this.#paths.execute({ kind: "setDataPolicy", name, inode, ...options }, operation);
  }

  async delete(name: string): Promise<void> {
    const operation = `Cannot delete the migration policy "${name}"`;
    await this.#paths.execute({ kind: "deleteDataPolicy", name }, operation);
  }

  /** Starts a run (a dry run with `isDryRun`) and returns its initial state. */
  async run(
    name: string,
    options: { readonly isDryRun: boolean; readonly bytesPerSecond?: number | undefined },
  ): Promise<TreeOpInfo> {
    const operation = `Cannot run the migration policy "${name}"`;
    const { treeOp } = await this.#paths.execute(
      { kind: "runDataPolicy", name, ...options },
      operation,
    );
    return await this.#treeOps.get(treeOp);
  }
}
