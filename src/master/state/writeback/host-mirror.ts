/** Selects the mounts to which host-links.ts and host-xattrs.ts apply. */
import type { MountId } from "../../../lib/ids.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { PointReader } from "../../metastore/types.ts";
import { clusterOf, mountOf } from "../core/queries.ts";

/** Returns whether hard links and `user` attributes pass between Weir and the mount's UFS. */
export function mirrorsHost(reader: PointReader, mountId: MountId): boolean {
  const { isHostDirectory } = capabilitiesOf(mountOf(reader, mountId));
  return isHostDirectory && (clusterOf(reader)?.version ?? 0) >= 18;
}
