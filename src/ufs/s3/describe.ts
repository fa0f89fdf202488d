/** Describes objects that the credentials can list, but perhaps not read. */
import { httpStatusOf } from "../errors.ts";
import { toMetadata } from "../object-store/keys.ts";
import type { Head } from "../object-store/responses.ts";
import type { ObjectStore } from "../object-store/store.ts";

/**
 * Fetches an object's metadata with HEAD. If that is refused (403, or 400 for SSE-C encryption),
 * falls back to a listing. A listing has no owner or mode, so only the superuser gets access.
 */
export async function describeObject(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<Head | undefined> {
  try {
    return await store.head(key, operation);
  } catch (thrown) {
    if (![400, 403].includes(httpStatusOf((thrown as Error).cause) ?? 0)) throw thrown;
    const [listed] = (await store.list({ prefix: key, limit: 1 }, operation)).keys;
    if (listed?.key !== key) throw thrown;
    const { etag: ETag, size: ContentLength, modified: LastModified, pinnedVersion } = listed;
    const Metadata = toMetadata({ mode: key.endsWith("/") ? 0o700 : 0o600, uid: 0, gid: 0 });
    return { ETag, ContentLength, LastModified, Metadata, pinnedVersion, lacksMetadata: true };
  }
}
