/** Changes mode, owner and mtime in an object's metadata by copying the object onto itself. */
import { isDeepStrictEqual } from "node:util";
import { needPermit } from "../errors.ts";
import { printOf, withMtime } from "./responses.ts";
import type { Bucket } from "./bucket.ts";
import { announceReplica, formerOf, noteFormer, type Seen } from "./previous-fingerprints.ts";
import { toMetadata } from "./keys.ts";
import type { Going, UfsAttributes } from "../types.ts";

/**
 * Sets the given attributes and keeps everything else. Returns the new fingerprint; the object stays
 * known by its former one too.
 * @throws WeirError `Conflict` or `Stale` when the object was replaced after it was seen
 */
export async function setObjectAttributes(
  bucket: Bucket,
  seen: Seen,
  attributes: UfsAttributes,
  going: Going,
  operation: string,
): Promise<string | undefined> {
  const { key, head } = seen;
  const wanted = toMetadata(attributes);
  if (isDeepStrictEqual({ ...head.Metadata, ...wanted }, head.Metadata)) return printOf(head);
  const [properties, noted] = await Promise.all([
    bucket.properties.of(seen, operation),
    formerOf(bucket, seen, operation),
  ]);
  const former = [...noted, printOf(head)];
  // Only the MD5 of an object uploaded in one piece and without KMS is sure to survive a copy.
  const usesKms = [head.ServerSideEncryption, bucket.options.sse].some((s) => s?.includes("kms"));
  const keepsEtag = /^[0-9a-f]{32}$/.test(printOf(head)) && !usesKms;
  const announced = keepsEtag ? {} : await announceReplica(bucket, seen, former, going, operation);
  const Metadata = { ...withMtime(head, properties.Metadata), ...wanted, ...announced };
  needPermit(going, operation);
  const now = await bucket.copy(
    key,
    key,
    head,
    operation,
    { ...properties, Metadata },
    { ...going, expected: printOf(head) },
  );
  if (keepsEtag && now === printOf(head)) return now;
  await noteFormer(bucket, key, { former, now, wasAnnounced: !keepsEtag }, going, operation);
  return now;
}
