/** Paths below a directory, as patterns of policies and jobs see them. */
import type { InodeId } from "../../lib/ids.ts";
import { firstLinkOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** The path of a directory as seen from one above it, with a slash at its end where it is not that one itself. */
export function pathBetween(reader: PointReader, above: InodeId, directory: InodeId): string {
  let path = "";
  for (let at = directory; at !== above; ) {
    const link = firstLinkOf(reader, at);
    if (link === undefined) break;
    path = `${link.name}/${path}`;
    at = link.parent;
  }
  return path;
}
