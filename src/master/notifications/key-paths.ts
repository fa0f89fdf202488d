/** Finds the paths at which a mount shows the keys of a bucket. Does no I/O. */
import { markPrefix, temporaryPrefix, whiteoutPrefix } from "../../lib/reserved-names.ts";
import { tryParseUfsUri } from "../../lib/ufs-uri.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { ObjectEvent } from "../../rpc/protocol/notifications.ts";
import { nameOf } from "../../ufs/object-store/names.ts";
import type { Mount } from "../state/core/model.ts";

/** Stands for the unknown name that a union's whiteout hides. No file can have this name. */
export const anyName = "\0";

/**
 * Returns a function that maps an object to the paths that it affects, relative to the mount. The
 * last name of a path may be `anyName`, or empty for the marker of a directory.
 */
export function keyPathsOf(mount: Mount): (event: ObjectEvent) => string[] {
  // Only an explicit sync may change a data set.
  const stores = mount.immutable === true ? [] : (mount.layers ?? [mount]);
  const notifying = stores.filter((ufs) => capabilitiesOf(ufs).hasNotifications);
  const roots = notifying.flatMap(({ uri }) => {
    const address = tryParseUfsUri(uri);
    if (typeof address === "string" || !("authority" in address)) return [];
    return { bucket: address.authority, prefix: address.prefix && `${address.prefix}/` };
  });
  return ({ bucket, key }) =>
    roots
      .filter((root) => root.bucket === bucket && key.startsWith(root.prefix))
      .flatMap(({ prefix }) => pathsOf(key.slice(prefix.length), mount.layers !== undefined));
}

function pathsOf(key: string, isUnion: boolean): string[] {
  const parts = key.split("/");
  if (parts.some((part) => part.startsWith(temporaryPrefix))) return [];
  const last = parts.pop()!;
  const above = parts.map((part) => nameOf(part));
  const pathTo = (name: string) => [...above, name].join("/");
  if (last === "") return [above.join("/"), pathTo("")];
  if (!isUnion) return [pathTo(nameOf(last))];
  if (parts.some((part) => part.startsWith(markPrefix))) return [];
  if (last.startsWith(whiteoutPrefix)) return [pathTo(anyName)];
  return last.startsWith(markPrefix) ? [] : [pathTo(nameOf(last))];
}
