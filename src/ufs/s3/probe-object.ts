/** Cleans up after trying out requests on a hidden object. */
import type { S3Client } from "@aws-sdk/client-s3";
import { timeoutSignal } from "../../lib/clock.ts";
import type { Sdk } from "./middleware.ts";

const timeoutMs = 2000;

/**
 * Deletes the object that writes with these version ids have made. If the credentials may not delete
 * versions, adds a delete marker instead. Never rejects: the sweeper deletes a leftover.
 */
export async function deleteProbeObject(
  { sdk, client, bucket: Bucket }: { sdk: Sdk; client: S3Client; bucket: string },
  Key: string,
  versionIds: readonly (string | undefined)[],
): Promise<void> {
  const control = { abortSignal: timeoutSignal(timeoutMs) };
  const remove = (VersionId?: string) =>
    client.send(new sdk.DeleteObjectCommand({ Bucket, Key, VersionId }), control).then(
      () => true,
      () => false,
    );
  for (const id of new Set(versionIds)) {
    if (id && (await remove(id))) continue;
    await remove();
    return;
  }
}
