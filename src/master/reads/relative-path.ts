/** Relative paths, against which policy and job patterns are matched. */
import type { InodeId } from "../../lib/ids.ts";
import { primaryLinkOf } from "../state/core/queries.ts";
import type { PointReader } from "../metastore/types.ts";

/** Returns a directory's path relative to an ancestor, with a trailing slash unless it is empty. */
export function pathBetween(reader: PointReader, ancestor: InodeId, directory: InodeId): string {
  let path = "";
  for (let at = directory; at !== ancestor; ) {
    const link = primaryLinkOf(reader, at);
    if (link === undefined) break;
    path = `${link.name}/${path}`;
    at = link.parent;
  }
  return path;
}
