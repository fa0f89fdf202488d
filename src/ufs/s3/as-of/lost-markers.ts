/**
 * Tells a directory that had no marker at a time from one whose marker the bucket has forgotten. The
 * marker holds the rights, so the defaults could open a directory that was private.
 */
import { pageLimit, type ScanControl } from "../../object-store/store.ts";
import { type Connection, listVersions, type Marker, type Version } from "./versions.ts";

export interface Past extends ScanControl {
  readonly connection: Connection;
  readonly isPast: (time: Date | undefined) => boolean;
  readonly isHidden: (key: string) => boolean;
  /** Returns whether the server keeps old versions of markers. Valid after a request. */
  readonly keepsMarkers: () => boolean;
}

/** The form of MinIO's version ids, which identifies it even behind a proxy. */
const uuid = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}$/;

/** Bounds the search in a deleted directory, which would outlast the check of a new mount. */
const maxRequests = 4;

/**
 * For a prefix in which no marker was found, returns whether it may have had one. That is so if:
 * - It got one later. An earlier one may have been replaced in place, or have expired.
 * - The server keeps no versions of markers, and the directory may have been deleted or renamed. An
 *   object that has existed ever since rules that out, because Weir keeps the marker of a directory
 *   with entries if it restricts access.
 *
 * Usually takes one request. @throws WeirError
 */
export async function mayHaveLostMarker(past: Past, prefix: string, operation: string) {
  const { connection, isPast, isHidden } = past;
  let [hasLaterMarker, forgets] = [false, false];
  let last: Version | undefined;
  let deletedKey: string | undefined;
  let after: Marker | undefined;
  for (let requests = 0; requests < maxRequests; requests++) {
    const limit = requests === 0 ? 8 : pageLimit;
    const page = await listVersions(connection, { prefix, after, limit }, operation);
    past.onProgress?.();
    forgets ||= !past.keepsMarkers() || page.versions.some((v) => uuid.test(v.pinnedVersion));
    for (last of page.versions) {
      const { key, modified, isDeleteMarker } = last;
      if (key === prefix) {
        if (isPast(modified)) return !isDeleteMarker;
        hasLaterMarker = true;
      } else if (hasLaterMarker || !forgets) return hasLaterMarker;
      else if (isDeleteMarker) deletedKey = key;
      else if (key !== deletedKey && isPast(modified) && !isHidden(key)) return false;
    }
    // A prefix without any version has nothing to protect.
    if (!page.isTruncated) return last !== undefined;
    after =
      page.versions.length > 0 ? { key: last!.key, versionId: last!.pinnedVersion } : page.next;
    await past.pace?.();
  }
  return true;
}
