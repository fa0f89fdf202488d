/** Changes mode, owner and mtime in an object's metadata by copying the object onto itself. */
import { isDeepStrictEqual } from "node:util";
import { requirePermit } from "../errors.ts";
import type { Conditional, UfsAttributes } from "../types.ts";
import { toMetadata } from "./keys.ts";
import {
  announceCopy,
  confirmCopy,
  emptyNote,
  hasContentEtag,
  noteFormer,
  previousFingerprints,
  watchMtime,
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
  control: Conditional,
  operation: string,
): Promise<string | undefined> {
  const { key, head } = seen;
  const changes = toMetadata(attributes, key.endsWith("/") ? "directory" : "file");
  if (isDeepStrictEqual({ ...head.Metadata, ...changes }, head.Metadata)) {
    await confirmCopy(store, seen, control, operation);
    return objectFingerprint(head);
  }
  const readFormer = async () => [
    ...(await previousFingerprints(store, seen, operation)),
    objectFingerprint(head),
  ];
  // Copying an object keeps its ETag only if it was uploaded in one part without KMS. Otherwise,
  // first record the old ETags as aliases, so that readers that know only those keep working.
  const keepsEtag = store.options.updatesInPlace ?? hasContentEtag(store, head);
  const [properties, former] = await Promise.all([
    store.properties.of(seen, operation),
    keepsEtag ? undefined : readFormer(),
  ]);
  const announced = former && (await announceCopy(store, seen, former, control, operation));
  const Metadata = { ...withMtime(head, properties.Metadata), ...changes, ...announced };
  const watch = watchMtime(Metadata, emptyNote, control);
  requirePermit(control, operation);
  const now = await store.copy(
    key,
    key,
    head,
    operation,
    { ...properties, Metadata },
    { ...control, expected: objectFingerprint(head), onWritten: watch.onWritten },
  );
  const { time } = watch;
  if (keepsEtag && now === objectFingerprint(head) && time === undefined) return now;
  const note = { former: former ?? (await readFormer()), now, time, wasAnnounced: !keepsEtag };
  await noteFormer(store, key, note, control, operation);
  return now;
}
