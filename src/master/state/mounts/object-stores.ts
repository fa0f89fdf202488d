/** Recognizes the mounts that write to an object store, which has no real directories. */
import { isObjectStoreUri } from "../../../lib/s3-limits.ts";
import type { Mount } from "../core/model.ts";

export function isObjectStore(mount: Mount | undefined): boolean {
  return mount !== undefined && isObjectStoreUri(writeLayerOf(mount).uri);
}

/** Returns whether a directory's mode and owner are stored in its marker. */
export function storesRightsInMarkers(mount: Mount | undefined): boolean {
  return isObjectStore(mount) && writeLayerOf(mount!).options["attributes"] !== "false";
}

function writeLayerOf(mount: Mount): Pick<Mount, "uri" | "options"> {
  return mount.layers?.find(({ name }) => name === mount.writeLayer) ?? mount;
}
