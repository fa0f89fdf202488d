/** Access keys and clients for a gateway's S3 API. */
import assert from "node:assert/strict";
import { S3Client, type S3ClientConfig, type S3ServiceException } from "@aws-sdk/client-s3";
import { WeirClient } from "../../src/client/client.ts";
import type { Config } from "../../src/lib/config/config.ts";
import { undefinedOn } from "../../src/lib/errors.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import type { UserRole } from "../../src/security/principal.ts";

export interface TestKey {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
}

/** Creates a key for a user, who is added if necessary. The user's gid equals the uid. */
export async function s3KeyOf(
  { config }: { readonly config: Config },
  user: { name?: string; uid: number; role?: UserRole } = { uid: 0, role: "admin" },
): Promise<TestKey> {
  if (config.security.insecure) return { accessKeyId: "any", secretAccessKey: "any" };
  const { uid, role = "user", name = `${role}-${uid}` } = user;
  const admin = await WeirClient.connect({ config, logger: silentLogger, name: "admin" });
  try {
    const record = { name, role, uid, gid: uid, groups: [] };
    await admin.users.add(record).catch(undefinedOn("AlreadyExists"));
    const { accessKeyId, secretAccessKey } = await admin.users.createS3Key(name);
    return { accessKeyId, secretAccessKey };
  } finally {
    await admin.close();
  }
}

/** Returns a client that does not retry, so that tests see every error. */
export function s3ClientOf(
  gateway: { readonly s3Url: string },
  key: TestKey,
  config: S3ClientConfig = {},
): S3Client {
  return new S3Client({
    endpoint: gateway.s3Url,
    region: "us-east-1",
    credentials: { ...key },
    forcePathStyle: true,
    maxAttempts: 1,
    ...config,
  });
}

/** Omit `code` for a HEAD request, whose errors have no body. */
export function assertS3Error(pending: Promise<unknown>, status: number, code?: string) {
  return assert.rejects(pending, (error: S3ServiceException) => {
    assert.equal(error.$metadata?.httpStatusCode, status, String(error));
    if (code !== undefined) assert.equal(error.name, code, String(error));
    return true;
  });
}
