/** Changes mode, owner and mtime in an object's metadata by copying the object onto itself. */
import { isDeepStrictEqual } from "node:util";
import { requirePermit } from "../errors.ts";
import type { OperationControl, UfsAttributes } from "../types.ts";
import { toMetadata } from "./keys.ts";
import {
  announceCopy,
  confirmCopy,
  noteFormer,
  previousFingerprints,
} from "./previous-fingerprints.ts";
import { objectFingerprint, type ObjectHead, withMtime } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

/**
 * Sets the given attributes and preserves all other properties. Returns the new fingerprint; the
 * previous one remains valid as an alias.
 * @throws WeirError `Conflict` or `Stale` if the object was replaced after its HEAD
 */
export async function setObjectAttributes(
  store: ObjectStore,
  seen: ObjectHead,
  attributes: UfsAttributes,
  control: OperationControl,
  operation: string,
): Promise<string | undefined> {
  const { key, head } = seen;
  const changes = toMetadata(attributes);
  if (isDeepStrictEqual({ ...head.Metadata, ...changes }, head.Metadata)) {
    await confirmCopy(store, seen, control, operation);
    return objectFingerprint(head);
  }
  const [properties, noted] = await Promise.all([
    store.properties.of(seen, operation),
    previousFingerprints(store, seen, operation),
  ]);
  const former = [...noted, objectFingerprint(head)];
  // Copying an object keeps its ETag only if it was uploaded in one part without KMS. Otherwise,
  // first record the old ETags as aliases, so that readers that know only those keep working.
  const usesKms = [head.ServerSideEncryption, store.options.sse].some((s) => s?.includes("kms"));
  const keepsEtag =
    store.options.updatesInPlace ?? (/^[0-9a-f]{32}$/.test(objectFingerprint(head)) && !usesKms);
  const announced = keepsEtag ? {} : await announceCopy(store, seen, former, control, operation);
  const Metadata = { ...withMtime(head, properties.Metadata), ...changes, ...announced };
  requirePermit(control, operation);
  const now = await store.copy(
    key,
    key,
    head,
    operation,
    { ...properties, Metadata },
    { ...control, expected: objectFingerprint(head) },
  );
  if (keepsEtag && now === objectFingerprint(head)) return now;
  await noteFormer(store, key, { former, now, wasAnnounced: !keepsEtag }, control, operation);
  return now;
}
