/** Recursive operations, which the masters run in the background even if the client exits. */
import { hasCode, WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import type { TreeOpId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { DataJob, TreeChange, TreeOpInfo } from "../../rpc/protocol/types/tree-ops.ts";
import { isIndexed, rangeAt } from "../by-path/data-sets.ts";
import { danglingLinkOn } from "../by-path/link-targets.ts";
import { PathOperations } from "../paths.ts";
import { type RestoreOptions, startRestore } from "./restores.ts";

export class TreeOps extends PathOperations {
  /** Starts a recursive change, such as `chown -R`, and returns the new operation's status. */
  async start(path: string, change: TreeChange): Promise<TreeOpInfo> {
    // As in chown(1), an ownership change does not follow a symbolic link. Otherwise a user could
    // take over any directory by linking to it.
    const isOwned = change.uid !== undefined || change.gid !== undefined;
    const { inode } = await this.paths.stat(path, { follow: !isOwned });
    const { treeOp } = await this.paths.execute(
      { kind: "startTreeOp", inode, change },
      `Cannot change "${path}" recursively`,
    );
    return await this.get(treeOp);
  }

  /**
   * Starts a background job that loads, replicates, evicts or persists a file or tree, and returns
   * the job's status.
   * @throws WeirError `InvalidArgument` for an invalid glob pattern
   */
  async startDataJob(path: string, job: DataJob): Promise<TreeOpInfo> {
    if (job.pattern !== undefined) compileGlob(job.pattern, { isOfPaths: true });
    const operation = `Cannot ${job.what} "${path}"`;
    const status = await this.paths.stat(path).catch(async (cause: unknown) => {
      const link = hasCode(cause, "NotFound") ? await danglingLinkOn(this.paths, path) : undefined;
      if (link === undefined) throw cause;
      const reason = `the link "${link.path}" leads to "${link.target}", which does not exist in Weir`;
      const hint = link.target.startsWith("/")
        ? ". Hint: an absolute target is a path in Weir, not on a host"
        : "";
      throw new WeirError("NotFound", `${operation}: ${reason}${hint}`, { cause });
    });
    const {
      root: inode = status.inode,
      range,
      below,
      rangeFiles,
    } = isIndexed(status) ? await rangeAt(this.paths, status.inode) : {};
    const command = {
      kind: "startDataJob",
      inode,
      job: { ...job, range, below, rangeFiles },
    } as const;
    const { treeOp } = await this.paths.execute(command, operation);
    return await this.get(treeOp);
  }

  /** Starts a restore from a bucket's old versions, and returns its status. See restores.ts. */
  async startRestore(path: string, options: RestoreOptions): Promise<TreeOpInfo> {
    return await this.get(await startRestore(this.paths, path, options));
  }

  /** Returns running and recently finished operations, in start order. */
  async all(): Promise<readonly TreeOpInfo[]> {
    const { treeOps, restores = [] } = await this.paths.read(masterApi.treeOps, {});
    return [...treeOps, ...restores].sort((a, b) => a.id - b.id);
  }

  /** @throws WeirError `NotFound` */
  async get(id: TreeOpId): Promise<TreeOpInfo> {
    const found = (await this.all()).find((each) => each.id === id);
    if (found !== undefined) return found;
    throw new WeirError("NotFound", `Cannot find data job ${id}: it is unknown or has expired`);
  }

  /** Stops an operation without undoing its completed work. */
  async cancel(id: TreeOpId): Promise<void> {
    const operation = `Cannot cancel data job ${id}`;
    await this.paths.execute({ kind: "cancelTreeOp", treeOp: id }, operation);
  }
}
