/** Checks every entry of a run's outputs for a tag. They may be too many for one command. */
import type { InodeId, LineageId } from "../../lib/ids.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Inode } from "../state/core/model.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { inodeOf } from "../state/core/queries.ts";
import { entriesOf, pathBelow } from "../state/lineage/outputs.ts";
import { isPresent } from "../state/lineage/runs.ts";
import { shownPath } from "./attempt-verdict.ts";
import { isPersisted } from "../state/core/file-states.ts";

const maxUnpersisted = 10_000;

/** Returns why the outputs cannot be kept whole, or else the first of their unpersisted files. */
export async function inspectRun(
  reader: PointReader,
  id: LineageId,
  { outputs }: Lineage,
  rest: () => Promise<void> | void,
): Promise<{ obstacle: string | undefined; unpersisted: InodeId[] }> {
  const unpersisted: InodeId[] = [];
  const refusal = (path: string, fault: string) => ({
    obstacle: `${shownPath(path)} ${fault}`,
    unpersisted: [],
  });
  const faultOf = (node: Inode | undefined, root: InodeId) => {
    if (node?.lineage?.producer !== id || node.nlink === 0) return "was removed or modified";
    if (node.link === undefined) return "has several hard links";
    const isInside =
      node.id === root || inodeOf(reader, node.link.parent)?.lineage?.part?.root === root;
    return isInside ? undefined : "was removed or moved";
  };
  for (const output of outputs) {
    if (!isPresent(reader, id, output))
      return refusal(output.path, "was removed or modified, or is no longer kept");
    for (const entries of [[output], entriesOf(reader, output)]) {
      for (const { inode, path } of entries) {
        await rest();
        const node = inodeOf(reader, inode);
        const fault = faultOf(node, output.inode);
        if (fault !== undefined)
          return refusal(inode === output.inode ? path : pathBelow(output.path, path), fault);
        const isUnpersisted = node?.kind === "file" && !isPersisted(node);
        if (isUnpersisted && unpersisted.length < maxUnpersisted) unpersisted.push(inode);
      }
    }
  }
  return { obstacle: undefined, unpersisted };
}
