/** The steps of removing files as an object store does: in the version that the UFS holds now. */
import { randomUUID } from "node:crypto";
import { posix } from "node:path";
import type { Observation } from "../../rpc/protocol/conflicts.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ParentAndName } from "../path-names.ts";
import { withDeepestAncestor } from "./deepest-ancestor.ts";
import { createUnnamed } from "./whole-files.ts";
import { PathOperations } from "../paths.ts";

export class KeyRemovals extends PathOperations {
  /**
   * Compares up to 1,000 paths of one directory with the UFS; see `masterApi.observeNames`.
   * `beneath` is an existing ancestor. Returns the values for `PruneOptions.observed`, by name.
   * @throws WeirError the UFS's error; errors of `withDeepestAncestor`
   */
  async observe(
    siblings: readonly string[],
    { beneath, mode }: { readonly beneath: string; readonly mode: "strict" | "settled" },
  ): Promise<ReadonlyMap<string, Observation>> {
    const paths = this.paths;
    const names = siblings.map((path) => posix.basename(path));
    const { observed } = await withDeepestAncestor(
      paths,
      { path: siblings[0]!, beneath },
      (location) => {
        const below = [location.name, ...location.below].slice(0, -1);
        return paths.read(masterApi.observeNames, { parent: location.parent, below, names, mode });
      },
    );
    return new Map(observed.map(({ name, observation }) => [name, observation]));
  }

  /**
   * Removes the file `found`, from the UFS first, and then prunes its implicit parents.
   * @throws WeirError `VersionConflict` if it has changed in Weir; `Conflict` if it has changed in
   *   the UFS or is being written
   */
  async removeIfUnchanged(location: ParentAndName, found: FileStatus): Promise<void> {
    const receipt = await createUnnamed(this.paths, { ...location, name: randomUUID() }, {});
    try {
      await receipt.flush();
      await this.paths.inodes.unlinkConditionally(location, found, receipt.status.inode);
    } finally {
      // The file is empty, and ends with the session at the latest.
      await receipt.close().catch(() => undefined);
    }
  }
}
