/** Changes of whole trees, which the masters make in the background whatever becomes of who asked for them. */
import { WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import type { TreeOpId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { DataJob, TreeChange, TreeOpInfo } from "../../rpc/protocol/namespace.ts";
import type { Paths } from "../paths.ts";

export class TreeOps {
  readonly #paths: Paths;

  constructor(paths: Paths) {
    this.#paths = paths;
  }

  /** Changes a path and all below it. Answers the operation as it has begun. */
  async start(path: string, change: TreeChange): Promise<TreeOpInfo> {
    // Whoever owns a link is not to be given what it leads to: as chown(1) has it, that is then of the link itself.
    const isOwned = change.uid !== undefined || change.gid !== undefined;
    const { inode } = await this.#paths.stat(path, { follow: !isOwned });
    const { id } = await this.#paths.execute(
      { kind: "startTreeOp", inode, change },
      `Cannot change "${path}" and what is below`,
    );
    return await this.get(id as TreeOpId);
  }

  /**
   * Loads, replicates, frees or persists a file, or all below a directory. Answers the operation as it has begun.
   * @throws WeirError `InvalidArgument` for what is no pattern
   */
  async startDataJob(path: string, job: DataJob): Promise<TreeOpInfo> {
    if (job.pattern !== undefined) compileGlob(job.pattern, { isOfPaths: true });
    const { inode } = await this.#paths.stat(path);
    const command = { kind: "startDataJob", inode, job } as const;
    const { id } = await this.#paths.execute(command, `Cannot ${job.what} "${path}"`);
    return await this.get(id as TreeOpId);
  }

  /** Operations that are in flight or ended lately, in the order of their start. */
  async all(): Promise<readonly TreeOpInfo[]> {
    return (await this.#paths.read(masterApi.treeOps, {})).treeOps;
  }

  /** @throws WeirError `NotFound` */
  async get(id: TreeOpId): Promise<TreeOpInfo> {
    const found = (await this.all()).find((each) => each.id === id);
    if (found !== undefined) return found;
    throw new WeirError(
      "NotFound",
      `Cannot find operation ${String(id)}: it is not known any more`,
    );
  }

  /** What it has not done yet stays as it is. */
  async cancel(id: TreeOpId): Promise<void> {
    const operation = `Cannot cancel operation ${String(id)}`;
    await this.#paths.execute({ kind: "cancelTreeOp", treeOp: id }, operation);
  }
}
